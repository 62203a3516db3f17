# Written from the Helm chart by `python -m tests.tools.manifests`.
# Draining a machine evicts a pod only while all the others are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
