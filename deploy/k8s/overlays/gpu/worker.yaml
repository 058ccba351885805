# The additions to the base for a pod with GPUs.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
spec:
  template:
    spec:
      # On k3s and RKE2, where a pod gets no driver without it:
      # runtimeClassName: nvidia
      tolerations:
        - { key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }
      containers:
        - name: worker
          # For nodes with 8 GPUs. Give the pod all GPUs of a node, because NCCL uses NVLink only within
          # a pod, and scale the CPUs and the memory with them.
          resources:
            requests: { cpu: "32", memory: 64Gi }
            limits: { cpu: "64", memory: 128Gi, nvidia.com/gpu: 8 }
      volumes:
        # An upper limit: only the buffers that NCCL creates take memory.
        - name: shm
          emptyDir: { medium: Memory, sizeLimit: 16Gi }
