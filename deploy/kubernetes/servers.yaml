# Three servers. Each one has a volume and a name of its own.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caserver
spec:
  # Another number also needs add-peer or remove-peer; see `caserver help container-changes`.
  replicas: 3
  serviceName: caserver-peers
  # The first election waits for all servers, so they start together. Later changes replace one pod at a time,
  # even while another one is down: check that all are ready first; see `caserver help container-changes`.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without a partition, Kubernetes would give a deleted pod the former settings during a rollout.
    rollingUpdate:
      partition: 0
  minReadySeconds: 10
  selector:
    matchLabels:
      app: caserver
  template:
    metadata:
      labels:
        app: caserver
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Prefer different zones. With a second spread constraint, the scheduler would ignore both for nodes without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app: caserver
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: caserver
      containers:
        - name: server
          image: caserver
          args: [agent, -config-dir=/etc/caserver/conf.d]
          env:
            - name: CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT
              valueFrom:
                secretKeyRef: {name: caserver-management, key: management.token}
            # This optional ConfigMap overrides join_existing in servers.hcl. It takes effect without a rollout.
            - name: CASERVER_JOIN_EXISTING
              valueFrom:
                configMapKeyRef: {name: caserver-initialized, key: join_existing, optional: true}
          ports:
            - name: https
              containerPort: 8501
            - name: raft
              containerPort: 8300
            - name: forward
              containerPort: 8303
          startupProbe:
            httpGet: &live
              scheme: HTTPS
              port: https
              path: /v1/status/live
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: *live
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              scheme: HTTPS
              port: https
              path: /v1/status/ready
            periodSeconds: 5
            timeoutSeconds: 5
          # For 1,000 services; see `caserver help sizing`. A leader with a processor limit could lose elections.
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/caserver
            - name: config
              mountPath: /etc/caserver/conf.d
            - name: cluster
              mountPath: /etc/caserver/cluster
            - name: restore
              mountPath: /etc/caserver/restore
      volumes:
        - name: config
          configMap:
            name: caserver-servers
        - name: cluster
          secret:
            secretName: caserver-cluster
            defaultMode: 0440
        # Only for `caserver help restore`.
        - name: restore
          secret:
            secretName: caserver-backup
            optional: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
# Names of the pods, for the servers among themselves.
apiVersion: v1
kind: Service
metadata:
  name: caserver-peers
spec:
  clusterIP: None
  # They must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: caserver
  ports:
    - name: raft
      port: 8300
    - name: forward
      port: 8303
---
# For clients: any server that is ready.
apiVersion: v1
kind: Service
metadata:
  name: caserver
spec:
  selector:
    app: caserver
  ports:
    - name: https
      port: 8501
---
# The cluster works as long as most servers run.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver
---
# Everybody may use the API; only servers may connect to the ports for servers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: caserver
spec:
  podSelector:
    matchLabels:
      app: caserver
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: https
    - from:
        - podSelector:
            matchLabels:
              app: caserver
      ports:
        - port: raft
        - port: forward
