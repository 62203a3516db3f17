{{/* Names and labels. A template that takes a list gets the root first. */}}

{{/* It is part of the members' addresses, which the log stores. */}}
{{- define "raftkv.name" -}}
{{ .Release.Name }}{{ if not (contains "raftkv" .Release.Name) }}-raftkv{{ end }}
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
app.kubernetes.io/name: raftkv
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with last . }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* Takes the suffix of the name, which is also the component; "" for the nodes. */}}
{{- define "raftkv.metadata" -}}
name: {{ include "raftkv.name" (first .) }}{{ with last . }}-{{ . }}{{ end }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "raftkv.labels" (list (first .) (last . | default "node")) | nindent 2 }}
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
