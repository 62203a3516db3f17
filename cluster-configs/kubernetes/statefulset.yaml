# Written from the Helm chart by `python -m tests.tools.manifests`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
spec:
  serviceName: raftkv-peers
  # Must agree with RAFTKV_MEMBERS. Scaling does not change the members.
  replicas: 3
  # No pod is ready before a leader is elected, and the first election needs all of them.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftkv
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        runAsGroup: 10001
        runAsUser: 10001
        # Otherwise every start makes the data files accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: raftkv
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: raftkv
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: raftkv
          image: raftkv
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: RAFTKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DOMAIN
              value: raftkv-peers.$(NAMESPACE).svc
            - name: RAFTKV_MEMBERS
              value: |
                [
                {id = "raftkv-0", client = "raftkv-0.$(DOMAIN):7001", peer = "raftkv-0.$(DOMAIN):7101"},
                {id = "raftkv-1", client = "raftkv-1.$(DOMAIN):7001", peer = "raftkv-1.$(DOMAIN):7101"},
                {id = "raftkv-2", client = "raftkv-2.$(DOMAIN):7001", peer = "raftkv-2.$(DOMAIN):7101"},
                ]
            # For `kubectl exec raftkv-0 -- raftkv status`.
            - name: RAFTKV_NODES
              value: $(RAFTKV_NODE_ID).$(DOMAIN):7001
            - name: RAFTKV_PASSWORD_FILE
              value: /etc/raftkv/secrets/password
          ports:
            - {name: client, containerPort: 7001}
            - {name: peer, containerPort: 7101}
            - {name: admin, containerPort: 7201}
          args: [start, --config, /etc/raftkv/config/node.toml]
          lifecycle:
            # Lets the Service stop sending new clients before the node stops.
            preStop:
              exec: {command: [sleep, "3"]}
          # /livez needs no leader, and passes during a recovery that makes progress.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          # Five minutes: a node answers nothing while it executes a long command.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 31
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            # Outlasts an election.
            failureThreshold: 4
            # A node that has just started needs a second to learn how far behind it is.
            successThreshold: 3
          # No processor limit: a throttled leader misses its heartbeats.
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: config, mountPath: /etc/raftkv/config, readOnly: true}
            - {name: secrets, mountPath: /etc/raftkv/secrets, readOnly: true}
      volumes:
        - name: config
          configMap: {name: raftkv}
        - name: secrets
          # 288 is mode 0440. A node refuses the default, 0644.
          secret: {secretName: raftkv, defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
