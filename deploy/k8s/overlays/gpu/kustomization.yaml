# One pod per machine, with all its NVIDIA GPUs: kubectl apply -k deploy/k8s/overlays/gpu
# The nodes need the NVIDIA device plugin. Set the number of GPUs of a node in worker.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
# With the Prometheus operator:
# components: [../../components/service-monitor]
images:
  - { name: finetune/coordinator, newTag: 0.1.0 }
  - { name: finetune/worker, newName: finetune/worker-cuda, newTag: 0.1.0 }
patches:
  - target: { kind: StatefulSet, name: worker }
    path: worker.yaml
  # A worker that does not find its GPU fails instead of training on its CPU.
  - target: { kind: StatefulSet, name: coordinator }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --device=cuda
