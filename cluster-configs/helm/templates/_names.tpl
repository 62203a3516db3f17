{{/* Names and labels. A template that takes a list gets the root first. */}}

{{/* It is part of the members' addresses, which the log stores. */}}
{{- define "raftkv.name" -}}
{{- if .Values.nameOverride -}}
{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- else -}}
{{ .Release.Name }}{{ if not (contains "raftkv" .Release.Name) }}-raftkv{{ end }}
{{- end }}
{{- end }}

{{- define "raftkv.isSubchart" -}}
{{ if contains "/charts/" .Template.BasePath }}true{{ end }}
{{- end }}

{{/* Whether Helm can read the cluster. A cluster answers with a list, even if that is empty. */}}
{{- define "raftkv.isLive" -}}
{{ if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* With --reuse-values, Helm leaves out the defaults that the earlier chart did not have. */}}
{{- define "raftkv.sidecarPort" -}}
{{ dig "port" 6379 (.Values.sidecar | default dict) }}
{{- end }}

{{- define "raftkv.sidecarMetricsPort" -}}
{{ include "raftkv.sidecarPort" . | int | add 900 }}
{{- end }}

{{/* A patch replaces the container and the volume that have the same names. */}}
{{- define "raftkv.sidecarSuffix" -}}
{{- $port := include "raftkv.sidecarPort" . | int -}}
{{ if ne $port 6379 }}-{{ $port }}{{ end }}
{{- end }}

{{- define "raftkv.secret" -}}
{{ .Values.existingSecret | default (include "raftkv.name" .) }}
{{- end }}

{{/* Takes the number of a node, or "gateway". */}}
{{- define "raftkv.tlsSecret" -}}
{{- $owner := printf "%s-%v" (include "raftkv.name" (first .)) (last .) -}}
{{ get (first .).Values.tls.secrets $owner | default (printf "%s-tls" $owner) }}
{{- end }}

{{/* The pods, not the Service: each address must always lead to the same node. */}}
{{- define "raftkv.addresses" -}}
{{- $name := include "raftkv.name" . -}}
{{- range until (int .Values.nodes) -}}
{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}-peers.{{ $.Release.Namespace }}.svc:7001
{{- end }}
{{- end }}

{{/* Takes a component, or "" for all. Without a version, which would restart pods for nothing. */}}
{{- define "raftkv.labels" -}}
app.kubernetes.io/name: {{ (first .).Values.nameOverride | default "raftkv" | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with last . }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* Takes a component. The labels of an object; selectors have only `raftkv.labels`. */}}
{{- define "raftkv.objectLabels" -}}
{{ include "raftkv.labels" . }}
{{- with (first .).Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Takes the suffix of the name, which is also the component; "" for the nodes. */}}
{{- define "raftkv.metadata" -}}
name: {{ include "raftkv.name" (first .) }}{{ with last . }}-{{ . }}{{ end }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "raftkv.objectLabels" (list (first .) (last . | default "node")) | nindent 2 }}
{{- end }}

{{/* The metadata of an object for Prometheus. Takes the suffix of the name. */}}
{{- define "raftkv.monitoringMetadata" -}}
{{- $metadata := include "raftkv.metadata" . | fromYaml }}
{{- range $key, $value := (first .).Values.metrics.labels }}
{{- $_ := set $metadata.labels $key $value }}
{{- end }}
{{- toYaml $metadata }}
{{- end }}

{{/* Takes a quantity of storage, such as 1.5Gi. */}}
{{- define "raftkv.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "m" 1e-3 }}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | ceil | int64 }}
{{- end }}

{{/* The node count of the release's volumes; empty if there are none, or no cluster is at hand. */}}
{{- define "raftkv.foundedNodes" -}}
{{- $pattern := printf "^data-%s-[0-9]$" (include "raftkv.name" .) }}
{{- $nodes := "" }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (regexMatch $pattern .metadata.name) (not .metadata.deletionTimestamp) }}
{{- $nodes = dig "annotations" "raftkv/nodes" (toString $.Values.nodes) .metadata }}
{{- end }}
{{- end }}
{{- $nodes }}
{{- end }}
