# A patch that turns the pods into maintenance pods: the same image, volumes and variables, but no
# node. Guide: docs/reference/kubernetes.md#without-helm.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
spec:
  template:
    spec:
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: raftkv
          command: [sleep]
          args: [infinity]
          # The readiness probe stays, and keeps clients away.
          startupProbe: null
          livenessProbe: null
          lifecycle: null
