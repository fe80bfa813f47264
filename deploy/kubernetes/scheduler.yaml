apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dtask
  labels:
    app.kubernetes.io/name: dtask
spec:
  serviceName: dtask
  # DTASK_PEER below must list every replica.
  replicas: 3
  # No node is ready until all founding nodes have met, so they must start together.
  podManagementPolicy: Parallel
  # The controller's own rolling update would stop a pod even while another is down, because it
  # ignores the disruption budget. update.sh replaces the pods instead.
  updateStrategy:
    type: OnDelete
    # Clears the default that an existing StatefulSet has, which OnDelete does not allow.
    rollingUpdate: null
  # update.sh continues once a new pod has stayed ready for this long.
  minReadySeconds: 15
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: dtask
      app.kubernetes.io/component: scheduler
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      # Service links define variables such as DTASK_API_PORT, in the prefix of DTask's options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: *labels
      containers:
        - name: scheduler
          image: dtask:0.5.0
          args: [serve]
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DTASK_ID_FROM_POD
              value: $(POD)
            - name: DTASK_PEER
              value: "1=dtask-0.dtask.$(NAMESPACE).svc:7100,\
                2=dtask-1.dtask.$(NAMESPACE).svc:7100,\
                3=dtask-2.dtask.$(NAMESPACE).svc:7100"
            - name: DTASK_AUTO_REPLACE
              value: "true"
            - name: DTASK_DATA
              value: /var/lib/dtask
            - name: DTASK_GRPC
              value: 0.0.0.0:7100
            - name: DTASK_HTTP
              value: 0.0.0.0:7180
            - name: DTASK_ADVERTISE_HTTP
              value: $(POD).dtask.$(NAMESPACE).svc:7180
            - name: DTASK_HTTP_NAME
              value: dtask-api,dtask-api.$(NAMESPACE),dtask-api.$(NAMESPACE).svc,dtask-api.$(NAMESPACE).svc.cluster.local
            - name: DTASK_CLUSTER_KEY
              value: /etc/dtask/cluster.key
            - name: DTASK_HISTORY_FILE
              value: /etc/dtask/history.url
          ports:
            - { name: grpc, containerPort: 7100 }
            - { name: https, containerPort: 7180 }
          # A node listens only after it has read its log, or has been admitted to the cluster.
          startupProbe:
            httpGet: { scheme: HTTPS, port: https, path: /healthz }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Liveness must not depend on a quorum, because restarting a node cannot restore one.
          livenessProbe:
            httpGet: { scheme: HTTPS, port: https, path: /healthz }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The disruption budget counts ready pods, so ready must mean that the node votes. /readyz
          # passes for a learner, and fails on every pod once the history backlog is full.
          readinessProbe:
            httpGet: { scheme: HTTPS, port: https, path: /voterz }
            periodSeconds: 5
            timeoutSeconds: 6
            failureThreshold: 2
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            # A node refuses new tasks at 40% of this limit. CPU throttling would cause elections.
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/dtask }
            - { name: secrets, mountPath: /etc/dtask, readOnly: true }
      volumes:
        - name: secrets
          secret:
            secretName: dtask-scheduler
            # 0440: owned by root and readable by fsGroup.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dtask
  labels:
    app.kubernetes.io/name: dtask
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dtask
      app.kubernetes.io/component: scheduler
