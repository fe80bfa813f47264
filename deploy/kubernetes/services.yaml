# Gives each scheduler a stable name, which the other nodes and the workers connect to.
apiVersion: v1
kind: Service
metadata:
  name: dtask
  labels:
    app.kubernetes.io/name: dtask
spec:
  clusterIP: None
  # A node is ready only after an election, and the election needs these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dtask
    app.kubernetes.io/component: scheduler
  ports:
    - { name: grpc, port: 7100, targetPort: grpc }
    - { name: https, port: 7180, targetPort: https }
---
# Routes clients and the web UI to the schedulers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: dtask-api
  labels:
    app.kubernetes.io/name: dtask
spec:
  selector:
    app.kubernetes.io/name: dtask
    app.kubernetes.io/component: scheduler
  ports:
    - { name: grpc, port: 7100, targetPort: grpc }
    - { name: https, port: 7180, targetPort: https }
