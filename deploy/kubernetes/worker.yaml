apiVersion: apps/v1
kind: Deployment
metadata:
  name: dtask-worker
  labels:
    app.kubernetes.io/name: dtask
spec:
  replicas: 2
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: dtask
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels: *labels
    spec:
      # Longer than DTASK_DRAIN_TIMEOUT, so that the worker can requeue unfinished attempts.
      terminationGracePeriodSeconds: 330
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: dtask-worker:0.5.0
          args: [work, --allow-exec]
          env:
            - name: DTASK_ACCESS
              value: /etc/dtask/worker.access
            # On SIGTERM, the worker takes no new attempts and gives running ones this long.
            - name: DTASK_DRAIN_TIMEOUT
              value: 5m
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: access, mountPath: /etc/dtask, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        # Only a running cluster can issue a token, so the pods wait until you create this Secret.
        - name: access
          secret:
            secretName: dtask-worker
            # 0440: owned by root and readable by fsGroup.
            defaultMode: 288
        - name: tmp
          emptyDir: {}
