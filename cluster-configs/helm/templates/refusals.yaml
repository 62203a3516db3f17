{{- /* Renders nothing. Refuses what the schema cannot. */}}
{{- $name := include "raftkv.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,43}$" $name) }}
{{- fail (printf "The name %s must begin with a letter, and have no dot and at most 44 characters." $name) }}
{{- end }}

{{- /* The subcharts of a release share the dictionary .Release. */}}
{{- $owners := .Release.RaftkvOwners | default dict }}
{{- range list $name (include "raftkv.labels" (list . "")) }}
{{- if ne (get $owners . | default $.Template.BasePath) $.Template.BasePath }}
{{- fail (printf "Two subcharts would make one cluster, %s. Give the new one a nameOverride of its own, other than raftkv. See docs/reference/kubernetes.md#as-a-subchart" $name) }}
{{- end }}
{{- $_ := set $.Release "RaftkvOwners" (set $owners . $.Template.BasePath) }}
{{- end }}

{{- /*
After a change of name, Helm would start new nodes with empty volumes. The ConfigMap marks the
cluster, because the StatefulSet is absent while the volumes grow.
*/}}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items }}
{{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $isCluster := contains "peer_secret_file" (dig "data" "node.toml" "" .) }}
{{- $chart := dig "annotations" "raftkv/chart" $.Chart.Name .metadata }}
{{- if and $isOfRelease $isCluster (eq $chart $.Chart.Name) }}
{{- fail (printf "The cluster %s cannot be renamed to %s. See docs/reference/kubernetes.md#as-a-subchart" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- $founded := include "raftkv.foundedNodes" . }}
{{- if and $founded (ne $founded (toString .Values.nodes)) }}
{{- fail (printf "This cluster was founded with nodes=%s, which cannot change. See docs/howto/containers.md#update" $founded) }}
{{- end }}

{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if ne (contains "client_tls" (dig "data" "node.toml" "" .)) (default false $.Values.tls.enabled) }}
{{- fail "tls.enabled cannot change in a rolling update. If you meant to change it, see docs/reference/kubernetes.md#stop-all-nodes" }}
{{- end }}
{{- $keyFile := include "raftkv.givenSetting" (list $ "security" "data_key_file") }}
{{- /* The chart of 0.6.0 has this setting in a variable, which the preflight cannot see. */}}
{{- $variables := dig "spec" "template" "" (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) | toJson }}
{{- if and (contains `_DATA_KEY_FILE","value":"/` $variables) (not $keyFile) }}
{{- fail "config.security.data_key_file cannot be removed, because the nodes could not read their data. To turn encryption off, see docs/security.md#data-on-the-disk" }}
{{- end }}
{{- end }}
{{- range list $name (print $name "-admin") }}
{{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" $.Release.Namespace .) }}
{{- if ne (include "raftkv.bytes" .spec.resources.requests.storage) (include "raftkv.bytes" $.Values.storage.size) }}
{{- fail (printf "Helm alone cannot change storage.size from %s. See docs/howto/containers.md#grow-the-volumes" .spec.resources.requests.storage) }}
{{- end }}
{{- if ne (.spec.storageClassName | default "") ($.Values.storage.className | default "") }}
{{- fail "storage.className cannot change in a rolling update. If the cluster has never started and all its claims are Pending, uninstall, delete them, and install again. Otherwise see docs/reference/kubernetes.md#stop-all-nodes" }}
{{- end }}
{{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (hasKey (first .spec.template.spec.containers) "command") $.Values.maintenance }}
{{- fail "maintenance cannot change in a rolling update. See docs/reference/kubernetes.md#stop-all-nodes" }}
{{- end }}
{{- /* The first pod is replaced last, so it still has the user that owns the data. */}}
{{- $user := dig "runAsUser" 0 (include "raftkv.podIds" $ | fromYaml) | int64 }}
{{- $isChosen := or $user (dig "securityContext" "runAsUser" 0 .spec.template.spec) }}
{{- $dataUser := dig "spec" "securityContext" "runAsUser" 0 (lookup "v1" "Pod" $.Release.Namespace (print $name "-0")) | int64 }}
{{- if and (dig "status" "readyReplicas" 0 .) $isChosen $dataUser (ne $user $dataUser) }}
{{- fail (printf "podSecurityContext.runAsUser cannot change, because the data belongs to the user %d. See docs/reference/kubernetes.md#other-platforms" $dataUser) }}
{{- end }}
{{- $url := dig "data" "S3_URL" "" (lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-s3")) }}
{{- if and $.Values.restore.from (dig "status" "readyReplicas" 0 .) (ne $url (trimSuffix "/" $.Values.s3.url)) }}
{{- fail "Remove restore.from to change the s3.url of a running cluster. To restore, see docs/howto/containers.md#restore-everything" }}
{{- end }}
{{- end }}
{{- if and (or .Values.tls.issuerRef .Values.tls.secrets) (not .Values.tls.enabled) }}
{{- fail "tls.issuerRef and tls.secrets need tls.enabled=true." }}
{{- end }}
{{- /* A release of 0.7.0 may have no TLS without saying so. An upgrade may also add this subchart. */}}
{{- $isNew := or .Release.IsInstall (and (include "raftkv.isLive" .) (not (lookup "v1" "ConfigMap" .Release.Namespace $name))) }}
{{- if and $isNew (not (kindIs "bool" .Values.tls.enabled)) }}
{{- fail "Set tls.enabled to true, or to false if passwords and data may cross the network in plain text. A cluster that already runs without TLS needs false. See docs/howto/containers.md#install-with-tls-and-s3" }}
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
