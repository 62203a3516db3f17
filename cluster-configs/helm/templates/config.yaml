apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
  {{- include "raftkv.owner" . | nindent 2 }}
data:
  node.toml: |
    {{- include "raftkv.configFile" . | nindent 4 }}
