# kubectl apply -k cluster-configs/kubernetes. Guide: docs/reference/kubernetes.md#without-helm.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - config.yaml
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - backup.yaml
# Where you pushed the image.
images:
  - name: raftkv
    newName: raftkv
    newTag: local
# Uncomment to work on the volumes while no node runs.
# patches: [{path: maintenance.yaml}]
