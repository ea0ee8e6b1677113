---
# Source: caserver/templates/servers.yaml
# Everybody may use the API; only servers may connect to the ports for servers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: caserver
  namespace: "caserver"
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

---
# Source: caserver/templates/servers.yaml
# The cluster works as long as most servers run.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caserver
  namespace: "caserver"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver
---
# Source: caserver/templates/signer.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caserver-signer
  namespace: "caserver"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver-signer

---
# Source: caserver/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: caserver-signer
  namespace: "caserver"
---
# Source: caserver/templates/signer.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: caserver-signer
  namespace: "caserver"
data:
  signer.json: "{\"ca_file\":\"/etc/caserver/https/ca.crt\",\"cluster_name\":\"eu\",\"log_json\":false,\"log_level\":\"debug\",\"login\":{\"auth_method\":\"kubernetes\",\"bearer_token_file\":\"/etc/caserver/token/token\"},\"metrics_addr\":\"0.0.0.0:8510\",\"namespace\":{\"team\":{\"prefix\":\"team-\"}},\"refresh_after\":\"2h\",\"secret\":{\"jobs/batch-tls\":{\"service\":\"batch\"},\"shop/web-tls\":{\"check\":[\"web:443\"],\"service\":\"web\"}},\"secret_delay\":\"3m\",\"servers\":[\"https://caserver:8501\"],\"service\":{\"db\":{\"accounts\":[\"shop/db\"]}},\"signer_name\":\"example.com/mesh\",\"trust_domain\":\"eu.example\"}"
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: caserver-signer-caserver
rules:
  # Answer the requests of kubelets, but only those for this signer.
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests]
    verbs: [list, watch]
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests/status]
    verbs: [update]
  - apiGroups: [certificates.k8s.io]
    resources: [signers]
    resourceNames: ["example.com/mesh"]
    verbs: [sign, attest]
  # Publish the roots. Kubernetes cannot limit `create` to a name.
  - apiGroups: [certificates.k8s.io]
    resources: [clustertrustbundles]
    resourceNames: ["example.com:mesh:roots"]
    verbs: [get, update]
  - apiGroups: [certificates.k8s.io]
    resources: [clustertrustbundles]
    verbs: [create]
  # See which pods are gone, and tell a pod why it waits.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # The UID of this namespace tells one Kubernetes cluster from another.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system]
    verbs: [get]
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {"name":"caserver-signer-caserver"}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: caserver-signer-caserver
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: "caserver"

---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {"name":"caserver-signer","namespace":"caserver"}
rules:
  # Elect the replica that keeps the Secrets. Kubernetes cannot limit `create` to a name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [caserver-signer]
    verbs: [get, update]
  # The UID of this namespace tells one Kubernetes cluster from another.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: ["caserver"]
    verbs: [get]
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {"name":"caserver-signer-caserver","namespace":"jobs"}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [list, watch, create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: ["batch-tls"]
    verbs: [get, patch]
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {"name":"caserver-signer-caserver","namespace":"shop"}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [list, watch, create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: ["web-tls"]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods, services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {"name":"caserver-signer","namespace":"caserver"}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: caserver-signer
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: "caserver"
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {"name":"caserver-signer-caserver","namespace":"jobs"}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: caserver-signer-caserver
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: "caserver"
---
# Source: caserver/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {"name":"caserver-signer-caserver","namespace":"shop"}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: caserver-signer-caserver
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: "caserver"
---
# Source: caserver/templates/servers.yaml
# Names of the pods, for the servers among themselves.
apiVersion: v1
kind: Service
metadata:
  name: caserver-peers
  namespace: "caserver"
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
# Source: caserver/templates/servers.yaml
# For clients: any server that is ready.
apiVersion: v1
kind: Service
metadata:
  name: caserver
  namespace: "caserver"
spec:
  selector:
    app: caserver
  ports:
    - name: https
      port: 8501
---
# Source: caserver/templates/signer.yaml
# The signer creates its Lease and the Secrets itself. If the chart owned them, an upgrade would erase the keys.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: caserver-signer
  namespace: "caserver"
spec:
  replicas: 3
  selector:
    matchLabels:
      app: caserver-signer
  template:
    metadata:
      labels:
        app: caserver-signer
      annotations:
        checksum/settings: "4ac82c281fa9c659686c6ff8832af37b3e17043e97c7e17170c5043f6268a8c9"
    spec:      
      affinity: {"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"topologyKey":"zone"}]}}
      imagePullSecrets: [{"name":"pull"}]
      nodeSelector: {"pool":"ca"}
      priorityClassName: "high"
      tolerations: [{"key":"dedicated","operator":"Exists"}]
      serviceAccountName: caserver-signer
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: caserver-signer
      containers:
        - name: signer
          image: "registry.example.com/caserver:own"
          imagePullPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          args: [signer, -config-file=/etc/caserver/conf.d]
          ports:
            - name: metrics
              containerPort: 8510
          livenessProbe:
            httpGet: {port: metrics, path: /metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {port: metrics, path: /ready}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {"limits":{"memory":"3Gi"},"requests":{"cpu":"1","memory":"2Gi"}}
          volumeMounts:
            - name: config
              mountPath: /etc/caserver/conf.d
            - name: https
              mountPath: /etc/caserver/https
            - name: token
              mountPath: /etc/caserver/token
      volumes:
        - name: config
          configMap:
            name: caserver-signer
        - name: https
          secret:
            secretName: "caserver-https"
            items:
              - key: ca.crt
                path: ca.crt
        - name: token
          projected:
            sources:
              - serviceAccountToken:
                  audience: "mesh"
                  expirationSeconds: 600
                  path: token
---
# Source: caserver/templates/servers.yaml
# Kubernetes keeps the volumes when this object is deleted.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caserver
  namespace: "caserver"
spec:
  replicas: 5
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
        caserver.internal/settings: "{\n  \"acl\": {\n    \"default_policy\": \"deny\",\n    \"enabled\": true\n  },\n  \"addresses\": {\n    \"http\": \"127.0.0.1\",\n    \"https\": \"0.0.0.0\"\n  },\n  \"audit\": {\n    \"file\": \"stdout\"\n  },\n  \"bind_addr\": \"0.0.0.0\",\n  \"cluster_secret_file\": \"/etc/caserver/cluster/cluster_secret\",\n  \"connect\": {\n    \"enabled\": true\n  },\n  \"data_dir\": \"/var/lib/caserver/data\",\n  \"datacenter\": \"eu\",\n  \"log_json\": false,\n  \"log_level\": \"debug\",\n  \"peer\": {\n    \"caserver-0\": {\n      \"address\": \"caserver-0.caserver-peers\"\n    },\n    \"caserver-1\": {\n      \"address\": \"caserver-1.caserver-peers\"\n    },\n    \"caserver-2\": {\n      \"address\": \"caserver-2.caserver-peers\"\n    },\n    \"caserver-3\": {\n      \"address\": \"caserver-3.caserver-peers\"\n    },\n    \"caserver-4\": {\n      \"address\": \"caserver-4.caserver-peers\"\n    }\n  },\n  \"performance\": {\n    \"raft_multiplier\": 5,\n    \"rpc_hold_timeout\": \"9s\"\n  },\n  \"snapshot\": {\n    \"dir\": \"/var/lib/caserver/backups\"\n  },\n  \"tls\": {\n    \"auto\": true,\n    \"names\": [\n      \"caserver\",\n      \"caserver.caserver.svc\",\n      \"ca.example.com\"\n    ]\n  }\n}"
    spec:      
      affinity: {"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"topologyKey":"zone"}]}}
      imagePullSecrets: [{"name":"pull"}]
      nodeSelector: {"pool":"ca"}
      priorityClassName: "high"
      tolerations: [{"key":"dedicated","operator":"Exists"}]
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
          image: "registry.example.com/caserver:own"
          imagePullPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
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
          resources: {"limits":{"memory":"3Gi"},"requests":{"cpu":"1","memory":"2Gi"}}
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
        storageClassName: "fast"
        resources:
          requests:
            storage: "2Gi"
---
# Source: caserver/templates/hooks.yaml
# A rollback renders no template. This Job stops a rollback to fewer servers, which could cost the cluster its majority.
apiVersion: batch/v1
kind: Job
metadata:
  name: caserver-refuse-fewer-servers
  namespace: "caserver"
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    spec:      
      imagePullSecrets: [{"name":"pull"}]
      nodeSelector: {"pool":"ca"}
      priorityClassName: "high"
      tolerations: [{"key":"dedicated","operator":"Exists"}]
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: check
          image: "registry.example.com/caserver:own"
          imagePullPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          command: [sh, -c]
          args:
            - |
              getent hosts caserver-5.caserver-peers >/dev/null || exit 0
              echo 'This revision lacks the server caserver-5, which runs now.' \
                'Run `helm rollback` without a revision to end this attempt.' \
                'Then upgrade with the former values and the present servers.replicas; see `caserver help chart`.'
              exit 1
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 32Mi}

