{{- $scheme := ternary ", scheme: HTTPS" "" (default false .Values.tls.enabled) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ include "raftkv.name" . }}-peers
  # Must agree with RAFTKV_MEMBERS. Scaling does not change the members.
  replicas: {{ .Values.nodes }}
  # No pod is ready before a leader is elected, and the first election needs all of them.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "raftkv.labels" (list . "node") | nindent 6 }}
  template:
    {{- include "raftkv.pod" (list . "node") | nindent 4 }}
      terminationGracePeriodSeconds: {{ ternary 1 30 .Values.maintenance }}
      {{- include "raftkv.nodeAffinity" . | nindent 6 }}
      {{- include "raftkv.nodeSpread" . | nindent 6 }}
      {{- if not .Values.maintenance }}
      {{- include "raftkv.prepare" . | nindent 6 }}
      {{- end }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          env:
            {{- include "raftkv.nodeVariables" . | nindent 12 }}
          ports:
            - {name: client, containerPort: 7001}
            - {name: peer, containerPort: 7101}
            - {name: admin, containerPort: 7201}
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          args: [start, --config, /etc/raftkv/config/node.toml]
          lifecycle:
            # Lets the Service stop sending new clients before the node stops.
            preStop:
              exec: {command: [sleep, "3"]}
          # /livez needs no leader, and passes during a recovery that makes progress.
          startupProbe:
            httpGet: {path: /livez, port: admin{{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          # Five minutes: a node answers nothing while it executes a long command.
          livenessProbe:
            httpGet: {path: /livez, port: admin{{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 31
          {{- end }}
          readinessProbe:
            httpGet: {path: /readyz, port: admin{{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            # Outlasts an election.
            failureThreshold: 4
            # A node that has just started needs a second to learn how far behind it is.
            successThreshold: 3
          # No processor limit: a throttled leader misses its heartbeats.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "raftkv.nodeMounts" . | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ include "raftkv.name" . }}}
        - name: secrets
          # 288 is mode 0440. A node refuses the default, 0644.
          secret: {secretName: {{ include "raftkv.secret" . }}, defaultMode: 288}
        {{- include "raftkv.furtherVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- include "raftkv.fixedValues" . | nindent 8 }}
      spec:
        {{- include "raftkv.claim" . | nindent 8 }}
