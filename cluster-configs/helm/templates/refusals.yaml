{{- /* Renders nothing. Refuses what the schema cannot. */}}
{{- $name := include "raftkv.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,43}$" $name) }}
{{- fail (printf "The name %s must begin with a letter, and have no dot and at most 44 characters." $name) }}
{{- end }}

{{- $founded := include "raftkv.foundedNodes" . }}
{{- if and $founded (ne $founded (toString .Values.nodes)) }}
{{- fail (printf "This cluster was founded with nodes=%s, which cannot change. See docs/howto/containers.md#update" $founded) }}
{{- end }}

{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if ne (contains "client_tls" (dig "data" "node.toml" "" .)) $.Values.tls.enabled }}
{{- fail "tls.enabled cannot change in a rolling update. If you meant to change it, see docs/reference/kubernetes.md#stop-all-nodes" }}
{{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (hasKey (first .spec.template.spec.containers) "command") $.Values.maintenance }}
{{- fail "maintenance cannot change in a rolling update. See docs/reference/kubernetes.md#stop-all-nodes" }}
{{- end }}
{{- $url := dig "data" "S3_URL" "" (lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-s3")) }}
{{- if and $.Values.restore.from (dig "status" "readyReplicas" 0 .) (ne $url (trimSuffix "/" $.Values.s3.url)) }}
{{- fail "Remove restore.from to change the s3.url of a running cluster. To restore, see docs/howto/containers.md#restore-everything" }}
{{- end }}
{{- end }}
{{- if and (or .Values.tls.issuerRef .Values.tls.secrets) (not .Values.tls.enabled) }}
{{- fail "tls.issuerRef and tls.secrets need tls.enabled=true." }}
{{- end }}

{{- with .Values.restore.from }}
{{- if or (not $.Values.s3.url) (hasPrefix (print (trimSuffix "/" $.Values.s3.url) "/") (print . "/")) }}
{{- fail "restore.from needs a new s3.url, because a restored cluster cannot continue the old backups. See docs/howto/containers.md#restore-everything" }}
{{- end }}
{{- else }}
{{- if .Values.restore.at }}
{{- fail "restore.at needs restore.from." }}
{{- end }}
{{- end }}
