{{- $name := include "raftkv.name" . }}
{{- $cluster := printf "%s/%s" .Release.Namespace $name }}
{{- if .Values.metrics.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "raftkv.monitoringMetadata" (list . "") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "raftkv.labels" (list . "") | nindent 6 }}
  endpoints:
    # Only the headless Service has this port, and it also lists nodes that are not ready.
    - port: admin
      interval: 15s
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "raftkv.tlsSecret" (list . 0) }}, key: ca.crt}
      {{- end }}
      # As the rules and the dashboard need them.
      relabelings:
        - {action: replace, targetLabel: job, replacement: raftkv}
        - {action: replace, targetLabel: raftkv_cluster, replacement: {{ quote $cluster }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
    {{- if .Values.gateway.enabled }}
    - port: metrics
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: raftkv-gateway}
        - {action: replace, targetLabel: raftkv_cluster, replacement: {{ quote $cluster }}}
        - {action: replace, targetLabel: raftkv_kind, replacement: deployment}
    {{- end }}
---
{{- $port := include "raftkv.sidecarMetricsPort" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "raftkv.monitoringMetadata" (list . "sidecars") | nindent 2 }}
spec:
  selector:
    matchLabels: { {{- $name }}-client: "true"}
  podMetricsEndpoints:
    # A sidecar declares no port, so its target begins as the address of its pod.
    - interval: 15s
      relabelings:
        - action: keep
          sourceLabels: [__meta_kubernetes_pod_container_name]
          regex: raftkv-gateway{{ include "raftkv.sidecarSuffix" . }}
        - {action: drop, sourceLabels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed}
        - action: replace
          targetLabel: __address__
          sourceLabels: [__meta_kubernetes_pod_ip]
          replacement: "${1}:{{ $port }}"
        - action: replace
          targetLabel: __address__
          sourceLabels: [__meta_kubernetes_pod_ip]
          regex: "(.*:.*)"
          replacement: "[${1}]:{{ $port }}"
        - {action: replace, targetLabel: job, replacement: raftkv-gateway}
        - {action: replace, targetLabel: raftkv_cluster, replacement: {{ quote $cluster }}}
        - {action: replace, targetLabel: raftkv_kind, replacement: sidecar}
{{- end }}
{{- if .Values.metrics.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "raftkv.monitoringMetadata" (list . "") | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- $hasRules := or .Values.metrics.rules (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PrometheusRule") }}
{{- if and .Values.metrics.serviceMonitor $hasRules }}
---
# A pod without an address is no target, so the alerts must be told how many pods to expect.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "raftkv.monitoringMetadata" (list . "size") | nindent 2 }}
spec:
  groups:
    - name: {{ $name }}-size
      rules:
        - record: raftkv:nodes:expected
          expr: vector({{ .Values.nodes }})
          labels: {raftkv_cluster: {{ quote $cluster }}}
        {{- if .Values.gateway.enabled }}
        - record: raftkv:gateways:expected
          expr: vector({{ .Values.gateway.replicas }})
          labels: {raftkv_cluster: {{ quote $cluster }}}
        {{- end }}
{{- end }}
