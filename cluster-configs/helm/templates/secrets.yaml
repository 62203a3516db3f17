{{- $name := include "raftkv.name" . }}
{{- $secret := include "raftkv.secret" . }}
{{- $keys := list "peer.secret" "password" "app-password" "gateway-password" "backup-password" }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $secret }}
{{- $data := $found.data | default dict }}
{{- $isLive := include "raftkv.isLive" . }}

{{- if $found }}
{{- range $keys }}
{{- if not (get $data .) }}
{{- fail (printf "The Secret %s lacks the key %s." $secret .) }}
{{- end }}
{{- end }}
{{- else if .Values.existingSecret }}
{{- /* A parent chart may create it in this same operation. */}}
{{- if and $isLive (not (include "raftkv.isSubchart" .)) }}
{{- fail (printf "existingSecret: the namespace %s has no Secret %s." .Release.Namespace $secret) }}
{{- end }}
{{- else if include "raftkv.foundedNodes" . }}
{{- fail (printf "The volumes of %s exist, but the Secret %s with their passwords does not. See docs/reference/kubernetes.md#secrets" $name $secret) }}
{{- else }}
{{- range $keys }}
{{- $_ := set $data . (randAlphaNum 48 | b64enc) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
{{- if $isLive }}
    # A hook is no part of the release, so no upgrade, rollback or uninstall touches it.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-2"
{{- else }}
# The next rendering has other passwords, which Kubernetes then refuses. Use existingSecret.
immutable: true
{{- end }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}

{{- /* Another Secret changes no user, and a rollback would leave its password in the URLs. */}}
{{- range dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if eq .name "secrets" }}
{{- $used := .secret.secretName }}
{{- range $key, $value := (lookup "v1" "Secret" $.Release.Namespace $used).data }}
{{- if and (has $key $keys) (ne $value (get $data $key)) }}
{{- fail (printf "%s in the Secret %s must equal that in %s, which the cluster uses. See docs/reference/kubernetes.md#secrets" $key $secret $used) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- with get $data "app-password" }}
{{- /* As a node reads the file: its first line that is neither blank nor a comment. */}}
{{- $text := b64dec . | trimPrefix "\ufeff" }}
{{- $password := regexFind "(?m)^[ \t]*[^#\\s][^\r\n]*" $text | default (trimAll "\r\n" $text) }}
{{- if contains "\x00" $password }}
{{- fail (printf "app-password in the Secret %s must be UTF-8." $secret) }}
{{- end }}
{{- $login := urlquery $password | replace "+" "%20" | printf "app:%s" }}
{{- $urls := dict "url" (printf "redis://%s@127.0.0.1:%d" $login (include "raftkv.sidecarPort" $ | int)) }}
{{- if $.Values.gateway.enabled }}
{{- $scheme := ternary "rediss" "redis" (default false $.Values.tls.enabled) }}
{{- $_ := printf "%s://%s@%s-gateway.%s.svc:6379" $scheme $login $name $.Release.Namespace | set $urls "gateway-url" }}
{{- end }}
{{- range $suffix, $url := $urls }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "raftkv.metadata" (list $ $suffix) | nindent 2 }}
  {{- if $isLive }}
  # Written from the password in use, so a rollback cannot bring back an old one.
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
  {{- else }}
immutable: true
  {{- end }}
data:
  REDIS_URL: {{ b64enc $url }}
{{- end }}
{{- end }}
