# One coordinator with a persistent volume, so that it resumes its run on any node. To see the page
# of the run: kubectl -n finetune port-forward coordinator-0 9095
apiVersion: v1
kind: Service
metadata:
  name: coordinator
  labels: { app.kubernetes.io/name: coordinator }
spec:
  # Not headless: DNS answers are cached, often for 30 s, and workers would look for a new pod at the
  # address of the former one.
  #
  # It becomes ready after its workers have joined, so they must reach it before.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: coordinator }
  ports:
    - { name: grpc, port: 7000, targetPort: grpc }
    - { name: metrics, port: 9095, targetPort: metrics }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coordinator
  labels: { app.kubernetes.io/name: coordinator }
spec:
  serviceName: coordinator
  replicas: 1
  # With the default, a change is not rolled out while the pod is not ready, as when it waits for
  # workers.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app.kubernetes.io/name: coordinator } }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  volumeClaimTemplates:
    - metadata: { name: runs }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: coordinator }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9095"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # 20 s for the last checkpoint, 15 s for the last scrape, and the shutdown of the workers.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: coordinator
          image: finetune/coordinator
          # A StatefulSet restarts a container after each exit; a completed run sleeps instead.
          command: [/usr/bin/tini, --, /opt/finetune/bin/until-ended, /opt/finetune/bin/coordinator]
          args:
            - --no-spawn
            - --listen=0.0.0.0:7000
            - --metrics-listen=0.0.0.0:9095
            - --token-file=/token/join
            - --run-dir=/runs/main
            - --resume-if-exists
            # It starts with the first worker and admits all others: only the StatefulSet of the
            # workers says how many there are.
            - --workers=1
            - --max-workers=32
            # Attaching the volume to another node takes time.
            - --hold-timeout=600
            - --log-format=json
          ports:
            - { name: grpc, containerPort: 7000 }
            - { name: metrics, containerPort: 9095 }
          # It answers once it has opened the run, which includes listing the data set.
          startupProbe:
            exec: &alive { command: [/bin/sh, -c, "[ -e /tmp/ended ] || exec coordinator health"] }
            periodSeconds: 5
            failureThreshold: 60
          # Not by HTTP: after a completed run no server is left, which is not a failure.
          livenessProbe:
            exec: *alive
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # It is ready when it trains or could train at once, and after a completed run: that is
          # what it was started for.
          readinessProbe:
            exec: { command: [/bin/sh, -c, "[ -e /tmp/ended ] || exec coordinator health --ready"] }
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { cpu: "2", memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: runs, mountPath: /runs }
            - { name: token, mountPath: /token, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: token
          secret: { secretName: join-token, defaultMode: 0440 }
        - name: tmp
          emptyDir: { medium: Memory, sizeLimit: 16Mi }
