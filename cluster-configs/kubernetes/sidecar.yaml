# An example of an application with a resuming gateway in its pod, for Kubernetes 1.29 or later.
# Guide: docs/reference/kubernetes.md#without-helm.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: worker
    spec:
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      # As an init container that keeps running, it starts before the application and stops after it.
      initContainers:
        - name: gateway
          image: raftkv:local
          restartPolicy: Always
          command: [raftkv, gateway, --listen, "127.0.0.1:6379", --metrics, "0.0.0.0:7279"]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: DOMAIN, value: "raftkv-peers.$(NAMESPACE).svc"}
            # The pods, not the Service: each address must always lead to the same node.
            - name: RAFTKV_NODES
              value: raftkv-0.$(DOMAIN):7001,raftkv-1.$(DOMAIN):7001,raftkv-2.$(DOMAIN):7001
            - {name: RAFTKV_USER, value: gateway}
            - {name: RAFTKV_PASSWORD_FILE, value: /etc/raftkv/secrets/password}
          # Prometheus finds it by this name; see docs/reference/kubernetes.md#sidecars-without-the-chart.
          ports:
            - {name: gateway-metrics, containerPort: 7279}
          startupProbe:
            httpGet: {path: /readyz, port: 7279}
            periodSeconds: 1
            failureThreshold: 300
          # No readiness probe: an election would take every pod of the application out of service.
          livenessProbe:
            httpGet: {path: /livez, port: 7279}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            # Without subPath, so that the gateway sees a changed password.
            - {name: gateway-login, mountPath: /etc/raftkv/secrets, readOnly: true}
      containers:
        - name: worker
          image: your-application
          env:
            # redis://app:APP_PASSWORD@127.0.0.1:6379
            - name: REDIS_URL
              valueFrom:
                secretKeyRef: {name: worker, key: redis-url}
      volumes:
        - name: gateway-login
          secret:
            secretName: raftkv-gateway
            # Mode 0440.
            defaultMode: 288
