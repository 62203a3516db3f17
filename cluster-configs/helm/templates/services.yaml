# Gives each pod the name under which the cluster knows it.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (list . "peers") | nindent 2 }}
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.labels" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 7001, targetPort: client}
    - {name: peer, port: 7101, targetPort: peer}
    - {name: admin, port: 7201, targetPort: admin}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (list . "") | nindent 2 }}
spec:
  selector:
    {{- include "raftkv.labels" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 7001, targetPort: client}
