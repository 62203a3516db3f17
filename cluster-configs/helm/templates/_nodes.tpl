{{/* Parts of the nodes' pods. tests/tools/manifests.py leaves some out of the plain manifests. */}}

{{- define "raftkv.nodeVariables" -}}
{{- $name := include "raftkv.name" . -}}
- name: RAFTKV_NODE_ID
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: DOMAIN
  value: {{ $name }}-peers.$(NAMESPACE).svc
- name: RAFTKV_MEMBERS
  value: |
    [
    {{- range until (int .Values.nodes) }}
    {{- $id := printf "%s-%d" $name . }}
    {id = "{{ $id }}", client = "{{ $id }}.$(DOMAIN):7001", peer = "{{ $id }}.$(DOMAIN):7101"},
    {{- end }}
    ]
# For `kubectl exec {{ $name }}-0 -- raftkv status`.
- name: RAFTKV_NODES
  value: {{ include "raftkv.addresses" . }}
- name: RAFTKV_PASSWORD_FILE
  value: /etc/raftkv/secrets/password
{{- include "raftkv.nodeSettings" . }}
{{- end }}

{{/* Only what the config file cannot hold; see _settings.tpl. */}}
{{- define "raftkv.nodeSettings" }}
- {name: CONFIG_CHECKSUM, value: {{ include "raftkv.configFile" . | sha256sum | quote }}}
{{- $usersFile := include "raftkv.givenSetting" (list . "security" "users_file") }}
{{- $settings := dict
      "security_users_file" ($usersFile | default "/run/raftkv/users.acl")
      (ternary "listen_client_tls" "listen_client" (default false .Values.tls.enabled)) "*:7001"
      "listen_peer" "*:7101" "listen_admin" "*:7201" }}
{{- if .Values.tls.enabled }}
{{- $own := "/etc/raftkv/tls/$(RAFTKV_NODE_ID)" }}
{{- $settings = merge $settings (dict
      "cacert" (print $own "/ca.crt") "tls_ca_file" (print $own "/ca.crt")
      "tls_cert_file" (print $own "/tls.crt") "tls_key_file" (print $own "/tls.key")
      "tls_peers" "required" "tls_admin" "required") }}
{{- end }}
{{- /* Kubernetes expands a reference such as $(RAFTKV_NODE_ID) only in a variable. */}}
{{- range $section, $table := omit (.Values.config | default dict) "caches" }}
{{- range $key, $value := $table }}
{{- if contains "$(" (toString $value) }}
{{- $_ := set $settings (printf "%s_%s" $section $key) $value }}
{{- end }}
{{- end }}
{{- end }}
{{- range $key, $text := $settings }}
- {name: RAFTKV_{{ upper $key }}, value: {{ quote $text }}}
{{- end }}
{{- end }}

{{/* The chart's rule that keeps the nodes apart, and the value `affinity`. */}}
{{- define "raftkv.nodeAffinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $nodes := dict "matchLabels" (include "raftkv.labels" (list . "node") | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes }}
{{- if eq .Values.antiAffinity "preferred" }}
{{- $term = dict "weight" 100 "podAffinityTerm" $term }}
{{- end }}
{{- $key := print .Values.antiAffinity "DuringSchedulingIgnoredDuringExecution" }}
{{- $_ := prepend (get $anti $key | default list) $term | set $anti $key }}
{{- dict "affinity" (set $affinity "podAntiAffinity" $anti) | toYaml }}
{{- end }}

{{/* A constraint without a selector counts the nodes of this cluster. */}}
{{- define "raftkv.nodeSpread" -}}
{{- $nodes := dict "matchLabels" (include "raftkv.labels" (list . "node") | fromYaml) }}
{{- $constraints := list }}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" }}
{{- range .Values.topologySpreadConstraints | default (list $zones) }}
{{- $constraints = append $constraints (set (deepCopy .) "labelSelector" (.labelSelector | default $nodes)) }}
{{- end }}
{{- dict "topologySpreadConstraints" $constraints | toYaml }}
{{- end }}

{{- define "raftkv.nodeMounts" -}}
- {name: data, mountPath: /var/lib/raftkv}
- {name: config, mountPath: /etc/raftkv/config, readOnly: true}
- {name: secrets, mountPath: /etc/raftkv/secrets, readOnly: true}
{{- include "raftkv.furtherMounts" . }}
{{- end }}

{{- define "raftkv.furtherMounts" }}
- {name: users, mountPath: /run/raftkv}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes whether the Secrets are optional. */}}
{{- define "raftkv.tlsVolume" -}}
{{- $root := first . -}}
# A StatefulSet cannot give each pod another Secret.
- name: tls
  projected:
    defaultMode: 288
    sources:
      {{- range $number := until (int $root.Values.nodes) }}
      - secret:
          name: {{ include "raftkv.tlsSecret" (list $root $number) }}
          {{- if last $ }}
          optional: true
          {{- end }}
          items:
            {{- range list "tls.crt" "tls.key" "ca.crt" }}
            - {key: {{ . }}, path: {{ include "raftkv.name" $root }}-{{ $number }}/{{ . }}}
            {{- end }}
      {{- end }}
{{- end }}

{{- define "raftkv.furtherVolumes" -}}
- {name: users, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- if .Values.tls.enabled }}
{{ include "raftkv.tlsVolume" (list . false) }}
{{- end }}
{{- if .Values.s3.url }}
{{ include "raftkv.s3Volumes" . }}
{{- end }}
{{- end }}

{{- define "raftkv.prepare" -}}
initContainers:
  - name: prepare
    {{- include "raftkv.container" . | nindent 4 }}
    command: [python, -m, raftkv.cli.kubernetes, prepare, /etc/raftkv/config/node.toml]
    env:
      {{- include "raftkv.nodeVariables" . | nindent 6 }}
    {{- if .Values.s3.url }}
      {{- include "raftkv.s3Credentials" . | trim | nindent 6 }}
    # Read at each attempt, so an upgrade can correct these values without a rolling update.
    envFrom:
      - configMapRef: {name: {{ include "raftkv.name" . }}-s3}
    {{- end }}
    resources: {{ toJson .Values.resources }}
    volumeMounts:
      {{- include "raftkv.nodeMounts" . | nindent 6 }}
      {{- if .Values.s3.url }}
      - {name: s3, mountPath: /etc/raftkv/s3, readOnly: true}
      - {name: cache, mountPath: /var/cache/raftkv}
      {{- end }}
{{- end }}

{{- define "raftkv.fixedValues" -}}
# Kubernetes refuses a change of these values, also from tools that only render.
annotations: {raftkv/nodes: {{ quote .Values.nodes }}, raftkv/tls: {{ default false .Values.tls.enabled | quote }}}
{{- end }}

{{- define "raftkv.owner" -}}
# The chart's name or alias, by which a later upgrade recognizes this cluster.
annotations: {raftkv/chart: {{ quote .Chart.Name }}}
{{- end }}
