{{/* The nodes' config file. Helm 3 never removes a variable that a failed upgrade has added. */}}

{{/* cluster-configs/kubernetes/config.yaml has the same settings, with their reasons. */}}
{{- define "raftkv.chartSettings" -}}
node: {data_dir: /var/lib/raftkv/data}
{{- /* Variables replace these with `*`. */}}
listen:
  client{{ if .Values.tls.enabled }}_tls{{ end }}: 0.0.0.0:7001
  peer: 0.0.0.0:7101
  admin: 0.0.0.0:7201
writes: {on_follower: proxy}
timing: {heartbeat_ms: 100, election_timeout_ms: [1000, 2000], leader_wait_ms: 3000}
limits: {maxmemory: {{ quote .Values.maxmemory }}}
security:
  peer_secret_file: /etc/raftkv/secrets/peer.secret
  password_file: /etc/raftkv/secrets/password
log: {format: json}
{{- if .Values.s3.url }}
backup:
  age_seconds_max: 26h
  {{- if .Values.s3.archive }}
  archive_lag_seconds_max: 5min
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a section and a key. The value that `config` gives it, or nothing. */}}
{{- define "raftkv.givenSetting" -}}
{{ dig (index . 1) (last .) "" ((first .).Values.config | default dict) | default "" }}
{{- end }}

{{- define "raftkv.tomlKey" -}}
{{ regexMatch "^[A-Za-z0-9_]+$" . | ternary . (toJson .) }}
{{- end }}

{{/* A table's lines. Switches and pairs may be texts, as in variables: "yes", or "500,900". */}}
{{- define "raftkv.tomlLines" -}}
{{- $switches := list "durable_pubsub" "memory_guard" "warn_if_none" "protected_mode" "keep" }}
{{- $booleans := dict "true" true "yes" true "1" true "false" false "no" false "0" false }}
{{- range $key, $value := . }}
{{- if has $key $switches }}
{{- $value = dig (toString $value | lower) $value $booleans }}
{{- else if and (eq $key "election_timeout_ms") (kindIs "string" $value) }}
{{- $value = regexSplit " *, *" (trimAll "[] " $value) -1 }}
{{- end }}
{{ include "raftkv.tomlKey" $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{- define "raftkv.configFile" -}}
{{- $sections := include "raftkv.chartSettings" . | fromYaml }}
{{- $config := .Values.config | default dict }}
{{- range $section, $table := omit $config "caches" }}
{{- $merged := get $sections $section | default dict }}
{{- range $key, $value := $table }}
{{- if not (or (kindIs "invalid" $value) (contains "$(" (toString $value))) }}
{{- $_ := set $merged $key $value }}
{{- end }}
{{- end }}
{{- $_ := set $sections $section $merged }}
{{- end -}}
# Variables of the StatefulSet add node.id, the members and TLS, and replace the listen addresses.
{{- range $section, $table := $sections }}

[{{ include "raftkv.tomlKey" $section }}]
{{- include "raftkv.tomlLines" $table }}
{{- end }}
{{- range $config.caches }}

[[caches]]
{{- include "raftkv.tomlLines" . }}
{{- end }}
{{- end }}
