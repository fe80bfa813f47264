apiVersion: v1
kind: Namespace
metadata:
  name: dtask
  labels:
    pod-security.kubernetes.io/enforce: restricted
