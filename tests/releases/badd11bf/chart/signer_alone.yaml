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
  signer.json: "{\"ca_file\":\"/etc/caserver/https/ca.crt\",\"log_json\":true,\"metrics_addr\":\"0.0.0.0:8510\",\"secret\":{\"jobs/batch-tls\":{\"service\":\"batch\"},\"shop/web-tls\":{\"check\":[\"web:443\"],\"service\":\"web\"}},\"servers\":[\"https://ca1.example.com:8501\"],\"token_file\":\"/etc/caserver/token/token\"}"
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
# Source: caserver/templates/signer.yaml
# The signer creates its Lease and the Secrets itself. If the chart owned them, an upgrade would erase the keys.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: caserver-signer
  namespace: "caserver"
spec:
  replicas: 2
  selector:
    matchLabels:
      app: caserver-signer
  template:
    metadata:
      labels:
        app: caserver-signer
      annotations:
        checksum/settings: "8ec1390758bff9dcc6aa840bdcc6317061bbbfc0a5a75983406b9414b514245f"
    spec:      
      imagePullSecrets: [{"name":"pull"}]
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
          resources: {"limits":{"memory":"256Mi"},"requests":{"cpu":"10m","memory":"96Mi"}}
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
            secretName: "own-ca"
            items:
              - key: ca.crt
                path: ca.crt
        - name: token
          secret:
            secretName: "own-token"
            defaultMode: 0440
