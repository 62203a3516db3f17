{{- /*
Checks the new values before Helm changes anything. A rollback is checked too, because the previous
revision may be one that has failed. A password in the Secret must not stop it, so it has its own Job.
*/}}
{{- $isSubchart := include "raftkv.isSubchart" . }}
{{- $isRunning := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftkv.name" .) }}
{{- $run := list "python" "-m" "raftkv.cli.kubernetes" "preflight" (print "--image-at-least=" .Chart.AppVersion) }}
{{- $mayComeLater := or $isSubchart (not (include "raftkv.isLive" .)) }}
{{- if or .Values.tls.issuerRef (and $mayComeLater (not $isRunning)) }}
{{- $run = append $run "--certificates-may-follow" }}
{{- end }}

{{- /* A parent chart may create these only after the hooks. */}}
{{- $values := deepCopy .Values }}
{{- if $mayComeLater }}
{{- $spec := omit ($values.podSpec | default dict) "priorityClassName" }}
{{- with $spec.serviceAccountName }}
{{- if not (lookup "v1" "ServiceAccount" $.Release.Namespace .) }}
{{- $_ := unset $spec "serviceAccountName" }}
{{- end }}
{{- end }}
{{- $_ := set $values "podSpec" $spec }}
{{- end }}
{{- $podRoot := dict "Values" $values "Release" .Release "Chart" .Chart }}

{{- range $component, $hooks := dict "preflight" "pre-install,pre-upgrade" "rollback" "pre-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "raftkv.metadata" (list $ $component) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    # After the Secret with the passwords, and before those with the URLs.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "raftkv.pod" (list $podRoot $component) | nindent 4 }}
      restartPolicy: Never
      {{- include "raftkv.nodeSpread" $ | nindent 6 }}
      containers:
        - name: preflight
          {{- include "raftkv.container" $ | nindent 10 }}
          command: {{ eq $component "rollback" | ternary (append $run "--rollback") $run | toJson }}
          env:
            {{- include "raftkv.nodeVariables" $ | nindent 12 }}
            # The ConfigMap still has the old file. Kubernetes turns `$$` into `$`.
            - name: CONFIG_FILE_TEXT
              value: {{ include "raftkv.configFile" $ | replace "$" "$$" | toJson }}
            - {name: CONFIG_FILE_IN_USE, value: /etc/raftkv/config/node.toml}
          {{- include "raftkv.toolResources" $ | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/raftkv/config, readOnly: true}
            - {name: secrets, mountPath: /etc/raftkv/secrets, readOnly: true}
            {{- if $.Values.tls.enabled }}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            {{- end }}
      # Optional, so that the pod starts and names what is missing.
      volumes:
        - name: config
          configMap: {name: {{ include "raftkv.name" $ }}, optional: true}
        - name: secrets
          secret: {secretName: {{ include "raftkv.secret" $ }}, defaultMode: 288, optional: true}
        {{- if $.Values.tls.enabled }}
        {{- include "raftkv.tlsVolume" (list $ true) | nindent 8 }}
        {{- end }}
{{- end }}
