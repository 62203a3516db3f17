# A patch for the Deployment of an application.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftkv.metadata" (list . "sidecar") | nindent 2 }}
data:
  patch: |
    {{- include "raftkv.sidecar" . | nindent 4 }}
