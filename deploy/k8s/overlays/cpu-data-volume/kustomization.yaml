# The CPU overlay for your own images. The coordinator reads them from your PersistentVolumeClaim `images`, and
# sends them to the workers: kubectl apply -k deploy/k8s/overlays/cpu-data-volume
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../cpu]
patches:
  - target: { kind: StatefulSet, name: coordinator }
    patch: |
      - op: add
        path: /spec/template/spec/volumes/-
        value: { name: images, persistentVolumeClaim: { claimName: images, readOnly: true } }
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: { name: images, mountPath: /images, readOnly: true }
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: --data=/images }
