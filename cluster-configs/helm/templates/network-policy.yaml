{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftkv.labels" (list . "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7101}]
      from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.labels" (list . "node") | nindent 14 }}
    - ports: [{port: 7001}, {port: 7201}]
      from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.labels" (list . "") | nindent 14 }}
    - ports: [{port: 7001}, {port: 6379}]
      from:
        - podSelector:
            matchLabels: { {{- include "raftkv.name" . }}-client: "true"}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- /* An empty `from` would admit everybody. */}}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 7201}, {port: 7279}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
