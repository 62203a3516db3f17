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

{{- define "raftkv.nodeSettings" }}
- {name: CONFIG_CHECKSUM, value: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum | quote }}}
{{- $settings := dict "security_users_file" "/run/raftkv/users.acl" }}
{{- if .Values.tls.enabled }}
{{- $own := "/etc/raftkv/tls/$(RAFTKV_NODE_ID)" }}
{{- $settings = merge $settings (dict
      "cacert" (print $own "/ca.crt") "tls_ca_file" (print $own "/ca.crt")
      "tls_cert_file" (print $own "/tls.crt") "tls_key_file" (print $own "/tls.key")
      "tls_peers" "required" "tls_admin" "required") }}
{{- end }}
{{- if .Values.s3.url }}
{{- $_ := set $settings "backup_age_seconds_max" "26h" }}
{{- if .Values.s3.archive }}
{{- $_ := set $settings "backup_archive_lag_seconds_max" "5min" }}
{{- end }}
{{- end }}
{{- range $section, $table := .Values.config }}
{{- range $key, $value := $table }}
{{- $text := kindIs "string" $value | ternary $value (toJson $value | trimAll "[]") }}
{{- $_ := set $settings (printf "%s_%s" $section $key) $text }}
{{- end }}
{{- end }}
{{- range $key, $text := $settings }}
- {name: RAFTKV_{{ upper $key }}, value: {{ quote $text }}}
{{- end }}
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

{{- define "raftkv.furtherVolumes" -}}
- {name: users, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- if .Values.tls.enabled }}
# A StatefulSet cannot give each pod another Secret.
- name: tls
  projected:
    defaultMode: 288
    sources:
      {{- range $number := until (int .Values.nodes) }}
      - secret:
          name: {{ include "raftkv.tlsSecret" (list $ $number) }}
          items:
            {{- range list "tls.crt" "tls.key" "ca.crt" }}
            - {key: {{ . }}, path: {{ include "raftkv.name" $ }}-{{ $number }}/{{ . }}}
            {{- end }}
      {{- end }}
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
annotations: {raftkv/nodes: {{ quote .Values.nodes }}, raftkv/tls: {{ quote .Values.tls.enabled }}}
{{- end }}
