{{- if not .Values.maintenance }}
# Helm succeeds only once the cluster accepts the Secret, and the backups are stored.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "raftkv.metadata" (list . "check") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 21600
  ttlSecondsAfterFinished: 3600
  template:
    {{- $command := list "python" "-m" "raftkv.cli.kubernetes" "check" "--keep" (toJson .Values.s3.keep) "--archive" (toJson .Values.s3.archive) }}
    {{- include "raftkv.toolPod" (dict "root" . "component" "check" "users" (list "backup" "gateway" "app" "default") "isJob" true "command" $command) | nindent 4 }}
{{- end }}
