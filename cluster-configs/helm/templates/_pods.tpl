{{/* The parts that several pods share. */}}

{{- define "raftkv.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "raftkv.container" -}}
{{ include "raftkv.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  readOnlyRootFilesystem: true
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The user and the groups of all pods; none if the platform assigns them. */}}
{{- define "raftkv.podIds" -}}
{{- $context := .Values.podSecurityContext | default dict }}
{{- dig "enabled" true $context | ternary (omit $context "enabled") dict | toYaml }}
{{- end }}

{{/* Takes a component. The caller continues the spec. */}}
{{- define "raftkv.pod" -}}
{{- $values := (first .).Values -}}
metadata:
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    {{- with mergeOverwrite dict ($values.commonLabels | default dict) ($values.podLabels | default dict) }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with $values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    {{- with include "raftkv.podIds" (first .) | fromYaml }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    # Otherwise every start makes the data files accessible to the group.
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  {{- with $values.podSpec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if ne (last .) "node" }}
  {{- with pick ($values.affinity | default dict) "nodeAffinity" }}
  affinity: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- with $values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
{{- end }}

{{- define "raftkv.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.storage.size }}}
{{- end }}

{{- define "raftkv.passwordKey" -}}
{{ if ne . "default" }}{{ . }}-{{ end }}password
{{- end }}

{{/* Takes a user. The variables with which commands log in. */}}
{{- define "raftkv.login" -}}
- {name: RAFTKV_NODES, value: {{ include "raftkv.addresses" (first .) | quote }}}
- {name: RAFTKV_USER, value: {{ last . }}}
- {name: RAFTKV_PASSWORD_FILE, value: /etc/raftkv/secrets/{{ include "raftkv.passwordKey" (last .) }}}
{{- if (first .).Values.tls.enabled }}
- {name: RAFTKV_CACERT, value: /etc/raftkv/secrets/ca.crt}
{{- end }}
{{- end }}

{{/* Takes users. A volume with their passwords and the CA, for one container of any user. */}}
{{- define "raftkv.loginVolume" -}}
- name: raftkv-login
  projected:
    sources:
      - secret:
          name: {{ include "raftkv.secret" (first .) }}
          items:
            {{- range rest . }}
            - {key: {{ include "raftkv.passwordKey" . }}, path: {{ include "raftkv.passwordKey" . }}}
            {{- end }}
      {{- if (first .).Values.tls.enabled }}
      - secret:
          name: {{ include "raftkv.tlsSecret" (list (first .) 0) }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}

{{- define "raftkv.s3Variables" -}}
{{- with .Values.s3 -}}
S3_URL: {{ trimSuffix "/" .url | quote }}
KEY_FILE: /etc/raftkv/s3/backup.keys
CACHE_DIRECTORY: /var/cache/raftkv
TMPDIR: /var/cache/raftkv
{{- with .endpoint }}
AWS_ENDPOINT_URL_S3: {{ quote . }}
{{- end }}
{{- with .region }}
AWS_DEFAULT_REGION: {{ quote . }}
{{- end }}
{{- if .privateCA }}
AWS_CA_BUNDLE: /etc/raftkv/s3/ca.crt
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.s3Credentials" -}}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ . }}
  valueFrom:
    secretKeyRef: {name: {{ $.Values.s3.secret }}, key: {{ . }}, optional: true}
{{- end }}
{{- end }}

{{/* Optional, because a node with data must start without it. */}}
{{- define "raftkv.s3Volumes" -}}
- name: s3
  secret: {secretName: {{ .Values.s3.secret }}, defaultMode: 288, optional: true}
- {name: cache, emptyDir: {}}
{{- end }}

{{/* The limits are those of a node, because a backup at times loads the data. */}}
{{- define "raftkv.toolResources" -}}
resources:
  requests: {cpu: 10m, memory: 128Mi}
  {{- with .Values.resources.limits }}
  limits: {{ toJson . }}
  {{- end }}
{{- end }}

{{/*
A pod that runs one command. Takes a dict: root, component, command, users (the first logs in),
and isJob or hasClaim.
*/}}
{{- define "raftkv.toolPod" -}}
{{- $values := .root.Values -}}
{{ include "raftkv.pod" (list .root .component) }}
  {{- if .isJob }}
  restartPolicy: Never
  {{- end }}
  containers:
    - name: {{ .component }}
      {{- include "raftkv.container" .root | nindent 6 }}
      command: {{ toJson .command }}
      env:
        {{- include "raftkv.login" (list .root (first .users)) | nindent 8 }}
      {{- if $values.s3.url }}
        {{- include "raftkv.s3Credentials" .root | trim | nindent 8 }}
        - {name: S3_CHECKSUM, value: {{ include "raftkv.s3Variables" .root | adler32sum | quote }}}
      envFrom:
        - configMapRef: {name: {{ include "raftkv.name" .root }}-s3}
      {{- end }}
      {{- include "raftkv.toolResources" .root | nindent 6 }}
      {{- if .hasClaim }}
      workingDir: /var/lib/raftkv
      {{- end }}
      volumeMounts:
        - {name: raftkv-login, mountPath: /etc/raftkv/secrets, readOnly: true}
        {{- if $values.s3.url }}
        - {name: s3, mountPath: /etc/raftkv/s3, readOnly: true}
        - {name: cache, mountPath: /var/cache/raftkv}
        {{- end }}
        {{- if .hasClaim }}
        - {name: undo, mountPath: /var/lib/raftkv}
        {{- end }}
  volumes:
    {{- include "raftkv.loginVolume" (prepend .users .root) | nindent 4 }}
    {{- if $values.s3.url }}
    {{- include "raftkv.s3Volumes" .root | nindent 4 }}
    {{- end }}
{{- end }}

{{/*
What the sidecar and the gateway's Deployment share. Takes the port of the metrics and the name of
the volume with the login. The caller continues the mounts.
*/}}
{{- define "raftkv.gateway" -}}
env:
  {{- include "raftkv.login" (list (first .) "gateway") | nindent 2 }}
  {{- with (first .).Values.gateway.redis }}
  - {name: RAFTKV_REDIS, value: {{ quote . }}}
  {{- end }}
startupProbe:
  httpGet: {path: /readyz, port: {{ index . 1 }}}
  periodSeconds: 1
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: {{ index . 1 }}}
  timeoutSeconds: 5
  failureThreshold: 6
resources: {{ toJson (first .).Values.gateway.resources }}
volumeMounts:
  - {name: {{ last . }}, mountPath: /etc/raftkv/secrets, readOnly: true}
{{- end }}

{{/* Without a readiness probe: an election would take every application pod out of service. */}}
{{- define "raftkv.sidecar" -}}
{{- $port := include "raftkv.sidecarPort" . | int }}
{{- $metrics := include "raftkv.sidecarMetricsPort" . }}
{{- $suffix := include "raftkv.sidecarSuffix" . }}
{{- $volume := print "raftkv-login" $suffix -}}
spec:
  template:
    metadata:
      labels: { {{- include "raftkv.name" . }}-client: "true"}
    spec:
      initContainers:
        - name: raftkv-gateway{{ $suffix }}
          {{- include "raftkv.image" . | nindent 10 }}
          restartPolicy: Always
          args: [gateway, --listen, "127.0.0.1:{{ $port }}", --metrics, "*:{{ $metrics }}"]
          securityContext:
            runAsNonRoot: true
            {{- with dig "runAsUser" "" (include "raftkv.podIds" . | fromYaml) }}
            runAsUser: {{ int64 . }}
            {{- end }}
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
          {{- include "raftkv.gateway" (list . $metrics $volume) | nindent 10 }}
      volumes:
        {{- include "raftkv.loginVolume" (list . "gateway") | replace "- name: raftkv-login" (print "- name: " $volume) | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
{{- end }}
