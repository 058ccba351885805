# The workers: one pod per machine, with one worker per GPU, or one worker without GPUs.
# Scale them at any time: kubectl -n finetune scale statefulset worker --replicas=4
# The next `kubectl apply` sets `replicas` below again.
#
# A StatefulSet, not an Indexed Job: a worker exits with code 0 when its node is drained. A Job would
# count the index as completed and not restart it. After the run the workers wait for another one;
# scale them to 0 to free their nodes.
apiVersion: v1
kind: Service
metadata:
  name: worker
  labels: { app.kubernetes.io/name: worker }
spec:
  clusterIP: None
  # Workers connect to each other to form the group, and become ready after that.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: worker }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
  labels: { app.kubernetes.io/name: worker }
spec:
  serviceName: worker
  replicas: 2
  podManagementPolicy: Parallel
  selector: { matchLabels: { app.kubernetes.io/name: worker } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: worker }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Draining takes up to 20 s: the current step, and the upload of state that no other rank has.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: worker } }
      containers:
        - name: worker
          image: finetune/worker
          args:
            - --coordinator=http://coordinator:7000
            - --token-file=/token/join
            - --data=coordinator
            # A larger data set is refused at the start, because kubelet would evict the pod once `cache` is full.
            - --download-limit=10240
            - --nproc-per-node=auto
            - --advertise=$(POD_IP)
            # A worker waits for the coordinator for a day instead of failing. After a run, and when the
            # coordinator is stopped, it waits in its process: kubelet delays a container that exits.
            - --connect-timeout=86400
            - --stay
            - --log-format=json
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          # The launcher writes the state of its workers into the file every second, unless one hangs.
          startupProbe:
            exec: { command: [/usr/bin/test, -e, /tmp/health] }
            periodSeconds: 2
            failureThreshold: 60
          # Not more often: each starts a process, for which training threads wait.
          livenessProbe:
            exec: { command: [/bin/sh, -c, "[ -n \"$(find /tmp/health -newermt '30 seconds ago')\" ]"] }
            periodSeconds: 30
            timeoutSeconds: 5
            failureThreshold: 3
          # It is ready while it belongs to a run. That includes a worker that retains its state while
          # the coordinator restarts, so that it counts in the disruption budget.
          readinessProbe:
            exec: { command: [/bin/grep, -qxE, "preparing|training|reconnecting", /tmp/health] }
            periodSeconds: 10
          resources:
            requests: { cpu: "2", memory: 3Gi, ephemeral-storage: 4Gi }
            limits: { cpu: "4", memory: 6Gi, ephemeral-storage: 17Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: token, mountPath: /token, readOnly: true }
            - { name: cache, mountPath: /cache }
            - { name: shm, mountPath: /dev/shm }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: token
          secret: { secretName: join-token, defaultMode: 0440 }
        # The downloaded images and up to 5 GiB of cached features, as long as the pod stays on its node.
        - name: cache
          emptyDir: { sizeLimit: 16Gi }
        # NCCL and Gloo have shared buffers there; the default of 64 MB is too small. It counts as
        # memory of the container.
        - name: shm
          emptyDir: { medium: Memory, sizeLimit: 1Gi }
        - name: tmp
          emptyDir: { medium: Memory, sizeLimit: 16Mi }
---
# A drain evicts one worker at a time, and at once those that belong to no run. The coordinator needs
# no budget: moving it only pauses the run.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: worker
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: { matchLabels: { app.kubernetes.io/name: worker } }
