# Mounts the backups for an hour, to list or copy them. Not part of the kustomization.
apiVersion: v1
kind: Pod
metadata:
  name: raftkv-backup-reader
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: reader
      image: python:3.15-slim
      workingDir: /var/backups/raftkv
      command: [sleep, "3600"]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
        readOnlyRootFilesystem: true
      volumeMounts:
        - {name: backups, mountPath: /var/backups/raftkv, readOnly: true}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: raftkv-backups}
