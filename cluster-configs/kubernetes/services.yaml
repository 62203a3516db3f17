# Written from the Helm chart by `python -m tests.tools.manifests`.
# Gives each pod the name under which the cluster knows it.
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: client, port: 7001, targetPort: client}
    - {name: peer, port: 7101, targetPort: peer}
    - {name: admin, port: 7201, targetPort: admin}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: raftkv
spec:
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: client, port: 7001, targetPort: client}
