{{- if .Values.s3.url }}
{{- $run := list "python" "-m" "raftkv.cli.kubernetes" }}
{{- $at := .Values.restore.at }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftkv.metadata" (list . "s3") | nindent 2 }}
data:
  {{- include "raftkv.s3Variables" . | nindent 2 }}
  RESTORE_FROM: {{ .Values.restore.from | default "" | trimSuffix "/" | quote }}
  RESTORE_AT: {{ if kindIs "invalid" $at }}""{{ else }}{{ kindIs "string" $at | ternary $at (int64 $at) | quote }}{{ end }}
  RESTORE_OLD_USERS: {{ .Values.restore.oldUsers | default false | quote }}
  RESTORE_UNENCRYPTED: {{ .Values.restore.allowUnencrypted | default false | quote }}
---
# Waits for `kubectl exec`, with the login of `default`. Its volume keeps the undo backups.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "raftkv.metadata" (list . "admin") | nindent 2 }}
spec:
  serviceName: {{ include "raftkv.name" . }}-admin
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "raftkv.labels" (list . "admin") | nindent 6 }}
  template:
    {{- include "raftkv.toolPod" (dict "root" . "component" "admin" "users" (list "default") "hasClaim" true "command" (list "sleep" "infinity")) | nindent 4 }}
      terminationGracePeriodSeconds: 1
  volumeClaimTemplates:
    - metadata:
        name: undo
      spec:
        {{- include "raftkv.claim" . | nindent 8 }}

{{- $jobs := dict "backup" (concat $run (list "backup" "--keep" (toJson .Values.s3.keep))) }}
{{- if .Values.s3.archive }}
{{- $_ := set $jobs "verify" (splitList " " "raftkv --deadline 60 backup verify $(S3_URL)/archive --replay --key-file $(KEY_FILE)") }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "raftkv.metadata" (list . "archive") | nindent 2 }}
spec:
  # An archive has one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "raftkv.labels" (list . "archive") | nindent 6 }}
  template:
    {{- $command := concat $run (list "archive" "--period" .Values.s3.period) }}
    {{- include "raftkv.toolPod" (dict "root" . "component" "archive" "users" (list "backup") "command" $command) | nindent 4 }}
{{- end }}

{{- range $component, $command := $jobs }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "raftkv.metadata" (list $ $component) | nindent 2 }}
spec:
  schedule: {{ quote $.Values.s3.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Each attempt that fails its check would leave a backup that counts among those to keep.
      backoffLimit: 1
      activeDeadlineSeconds: 72000
      template:
        {{- include "raftkv.toolPod" (dict "root" $ "component" $component "users" (list "backup") "isJob" true "command" $command) | nindent 8 }}
{{- end }}
{{- end }}
