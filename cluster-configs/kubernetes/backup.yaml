# Use a storage class that does not share its fate with the nodes' volumes.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftkv-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raftkv-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: raftkv-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: raftkv
              workingDir: /var/backups/raftkv
              # Stops at the first failure, so only a good backup counts as fresh, and displaces an
              # old one. Only a failure to record it does not keep old ones from being deleted.
              command:
                - sh
                - -ec
                - |
                  test "$KEEP" -ge 1
                  rm -f .raftkv-*.partial
                  keys=/etc/raftkv/secrets/backup.keys
                  raftkv backup create unverified --force --no-record --deadline 60 --key-file $keys
                  raftkv backup verify unverified --replay --key-file $keys
                  new="raftkv-`date -u +%Y%m%dT%H%M%SZ`.backup"
                  mv unverified "$new"
                  sync .
                  status=0
                  raftkv backup record "$new" --deadline 60 --key-file $keys || status=1
                  raftkv backup prune . --keep "$KEEP" --key-file $keys
                  exit $status
              env:
                # How many backups to keep of each cluster.
                - {name: KEEP, value: "14"}
                - {name: RAFTKV_NODES, value: "raftkv:7001"}
                - {name: RAFTKV_PASSWORD_FILE, value: /etc/raftkv/secrets/password}
              # `verify --replay` loads the data.
              resources:
                requests: {cpu: 500m, memory: 2Gi}
                limits: {memory: 2Gi}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
                readOnlyRootFilesystem: true
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: backups, mountPath: /var/backups/raftkv}
                - {name: secrets, mountPath: /etc/raftkv/secrets, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: raftkv-backups}
            - name: secrets
              secret:
                secretName: raftkv
                # Mode 0440.
                defaultMode: 288
                items:
                  - {key: password, path: password}
                  - {key: backup.keys, path: backup.keys}
