{{- if .Values.gateway.enabled }}
{{- $gateway := list . "gateway" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "raftkv.metadata" $gateway | nindent 2 }}
spec:
  replicas: {{ .Values.gateway.replicas }}
  selector:
    matchLabels:
      {{- include "raftkv.labels" $gateway | nindent 6 }}
  template:
    {{- include "raftkv.pod" $gateway | nindent 4 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "raftkv.labels" $gateway | nindent 14 }}
      containers:
        - name: gateway
          {{- include "raftkv.container" . | nindent 10 }}
          args:
            - gateway
            - --listen=*:6379
            - --metrics=*:7279
            {{- if .Values.tls.enabled }}
            - --listen-cert=/etc/raftkv/tls/tls.crt
            - --listen-key=/etc/raftkv/tls/tls.key
            {{- end }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: metrics, containerPort: 7279}
          # Outlasts the 30 s for which a new client would wait for a leader.
          readinessProbe:
            httpGet: {path: /readyz, port: 7279}
            periodSeconds: 2
            failureThreshold: 20
          lifecycle:
            preStop:
              exec: {command: [sleep, "3"]}
          {{- include "raftkv.gateway" (list . 7279 "raftkv-login") | nindent 10 }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            {{- end }}
      volumes:
        {{- include "raftkv.loginVolume" $gateway | nindent 8 }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "raftkv.tlsSecret" $gateway }}, defaultMode: 288}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" $gateway | nindent 2 }}
spec:
  selector:
    {{- include "raftkv.labels" $gateway | nindent 4 }}
  ports:
    - {name: client, port: 6379, targetPort: client}
    - {name: metrics, port: 7279, targetPort: metrics}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "raftkv.metadata" $gateway | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raftkv.labels" $gateway | nindent 6 }}
{{- end }}
