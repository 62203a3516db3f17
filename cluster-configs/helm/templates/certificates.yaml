{{- if .Values.tls.issuerRef }}
{{- $name := include "raftkv.name" . }}
{{- $domain := printf "%s.svc" .Release.Namespace }}
{{- $owners := until (int .Values.nodes) | toStrings }}
{{- range ternary (append $owners "gateway") $owners .Values.gateway.enabled }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "raftkv.objectLabels" (list $ "") | nindent 4 }}
spec:
  secretName: {{ include "raftkv.tlsSecret" (list $ .) }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $name }}-{{ . }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  {{- if eq . "gateway" }}
  dnsNames: [{{ $name }}-gateway.{{ $domain }}, {{ $name }}-gateway]
  usages: [digital signature, server auth]
  {{- else }}
  dnsNames: [{{ $name }}-{{ . }}.{{ $name }}-peers.{{ $domain }}, {{ $name }}.{{ $domain }}]
  uris: ["raftkv://{{ $.Release.Namespace }}/{{ $name }}-{{ . }}"]
  usages: [digital signature, server auth, client auth]
  {{- end }}
{{- end }}
{{- end }}
