{{- if .Values.servers.enabled }}
{{- $account := include "caserver.serviceAccount" . }}
{{- if (.Values.servers.serviceAccount).create }}
{{- $metadata := dict "name" $account "namespace" .Release.Namespace "annotations" .Values.servers.serviceAccount.annotations }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ include "caserver.metadata" (list . "server" $metadata) }}
---
{{- end }}
# Kubernetes keeps the volumes when this object is deleted.
apiVersion: apps/v1
kind: StatefulSet
metadata: {{ include "caserver.named" (list . "server" "caserver") }}
spec:
  replicas: {{ .Values.servers.replicas }}
  serviceName: caserver-peers
  # The first election waits for all servers, so they start together. Later changes replace one pod at a time,
  # even while another one is down: check that all are ready first; see `caserver help chart`.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without a partition, Kubernetes would give a deleted pod the former settings during a rollout. A restore needs all pods.
    rollingUpdate:
      partition: {{ empty .Values.servers.restoreFrom | ternary .Values.servers.updatePartition 0 | default 0 }}
  minReadySeconds: 10
  selector:
    matchLabels:
      app: caserver
  template:
    # The settings are an annotation. With a ConfigMap, a wrong setting would also stop each former server that restarts.
    {{- $own := dict "labels" (dict "app" "caserver") "annotations" (dict "caserver.internal/settings" (include "caserver.serverSettings" .)) }}
    metadata: {{ include "caserver.podMetadata" (list . "server" .Values.servers $own) }}
    spec:
      {{- include "caserver.spreadPlacement" (list . "caserver" .Values.servers) | indent 6 }}
      {{- with $account }}
      serviceAccountName: {{ toJson . }}
      {{- end }}
      automountServiceAccountToken: {{ .Values.servers.automountServiceAccountToken | default false }}
      securityContext:
        {{- include "caserver.user" . | nindent 8 }}
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: server
          {{- include "caserver.image" . | nindent 10 }}
          args:
            - agent
            - -config-dir=/etc/caserver/conf.d
            {{- if .Values.servers.restoreFrom }}
            - -restore=/etc/caserver/restore/backup.snap
            {{- end }}
          env:
            {{- if or .Values.servers.joinExisting .Values.servers.restoreFrom }}
            - name: CASERVER_JOIN_EXISTING
              value: "true"
            {{- else }}
            # Only a new CA needs the first management token. The guide deletes its Secret afterwards.
            - name: CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT
              valueFrom:
                secretKeyRef: {name: caserver-management, key: management.token, optional: true}
            # The chart of 0.5.0 has created this ConfigMap. Unlike a value, it takes effect without a rollout.
            - name: CASERVER_JOIN_EXISTING
              valueFrom:
                configMapKeyRef: {name: caserver-initialized, key: join_existing, optional: true}
            {{- end }}
            {{- range .Values.servers.extraEnv }}
            - {{ toJson . }}
            {{- end }}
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
            {{- if .Values.servers.restoreFrom }}
            - name: restore
              mountPath: /etc/caserver/restore
              readOnly: true
            {{- end }}
            {{- range .Values.servers.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- with .Values.servers.restoreFrom }}
        {{- /* A server with data needs no backup, so it must also start after the Secret was deleted. */}}
        - {{ merge (dict "name" "restore") . (hasKey . "secret" | ternary (dict "secret" (dict "optional" true)) (dict)) | toJson }}
        {{- end }}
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
        {{- range .Values.servers.volumes }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes refuses every change here, even a further label.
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
metadata: {{ include "caserver.named" (list . "server" "caserver-peers") }}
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
metadata: {{ include "caserver.named" (list . "server" "caserver") }}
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
metadata: {{ include "caserver.named" (list . "server" "caserver") }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver
---
# Everybody may use the API; only servers may connect to the ports for servers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ include "caserver.named" (list . "server" "caserver") }}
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
