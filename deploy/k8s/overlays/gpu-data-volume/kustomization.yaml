# The GPU overlay for a large data set. All pods read the images from your PersistentVolumeClaim `images`,
# which must allow ReadOnlyMany or ReadWriteMany: kubectl apply -k deploy/k8s/overlays/gpu-data-volume
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../gpu]
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/volumes/-
        value: { name: images, persistentVolumeClaim: { claimName: images, readOnly: true } }
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: { name: images, mountPath: /images, readOnly: true }
  - target: { kind: StatefulSet, name: coordinator }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: --data=/images }
  # Without a --data of its own, a worker reads the coordinator's path.
  - target: { kind: StatefulSet, name: worker }
    patch: |
      - { op: test, path: /spec/template/spec/containers/0/args/2, value: --data=coordinator }
      - { op: remove, path: /spec/template/spec/containers/0/args/2 }
