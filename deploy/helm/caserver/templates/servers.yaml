{{- if .Values.servers.enabled }}
# Kubernetes keeps the volumes when this object is deleted.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caserver
  namespace: {{ .Release.Namespace | toJson }}
spec:
  replicas: {{ .Values.servers.replicas }}
  serviceName: caserver-peers
  # The first election waits for all servers, so they start together. Later changes replace one pod at a time,
  # even while another one is down: check that all are ready first; see `caserver help chart`.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 10
  selector:
    matchLabels:
      app: caserver
  template:
    metadata:
      labels:
        app: caserver
      annotations:
        # With a ConfigMap, a wrong setting would also stop each former server that restarts.
        caserver.internal/settings: {{ include "caserver.serverSettings" . | toJson }}
    spec:
      {{- include "caserver.placement" (list . .Values.servers) | indent 6 }}
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: caserver
      containers:
        - name: server
          {{- include "caserver.image" . | nindent 10 }}
          args: [agent, -config-dir=/etc/caserver/conf.d]
          env:
            - name: CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT
              valueFrom:
                secretKeyRef: {name: caserver-management, key: management.token}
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
            httpGet: {scheme: HTTPS, port: https, path: /v1/status/live}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v1/status/live}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v1/status/ready}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.servers.resources }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/caserver
            - name: config
              mountPath: /etc/caserver/conf.d
            - name: cluster
              mountPath: /etc/caserver/cluster
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: servers.json
                fieldRef:
                  fieldPath: metadata.annotations['caserver.internal/settings']
        - name: cluster
          secret:
            secretName: caserver-cluster
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.servers.storage.className }}
        storageClassName: {{ toJson . }}
        {{- end }}
        resources:
          requests:
            storage: {{ toJson .Values.servers.storage.size }}
---
# Names of the pods, for the servers among themselves.
apiVersion: v1
kind: Service
metadata:
  name: caserver-peers
  namespace: {{ .Release.Namespace | toJson }}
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
  namespace: {{ .Release.Namespace | toJson }}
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
  namespace: {{ .Release.Namespace | toJson }}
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
  namespace: {{ .Release.Namespace | toJson }}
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
{{- end }}
