# Draining a machine evicts a pod only while all the others are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raftkv.labels" (list . "node") | nindent 6 }}
