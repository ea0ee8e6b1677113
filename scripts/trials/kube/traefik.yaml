# Traefik mounts no Secret: it reads its leaf and the CAs of its clients from the API server.
apiVersion: v1
kind: Namespace
metadata:
  name: ingress
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: ingress}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: traefik, namespace: ingress}
rules:
  - {apiGroups: [""], resources: [secrets, services, configmaps], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io, traefik.io], resources: ["*"], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: traefik, namespace: ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: ingress}]
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: mesh, namespace: ingress}
spec:
  clientAuth: {secretNames: [edge-tls], clientAuthType: RequireAndVerifyClientCert}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: edge, namespace: ingress}
spec:
  routes:
    - {kind: Rule, match: Host(`traefik.ingress.svc`), services: [{kind: TraefikService, name: ping@internal}]}
  tls: {secretName: edge-tls, options: {name: mesh}}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: ingress}
spec:
  selector: {app: traefik}
  ports: [{name: websecure, port: 443, targetPort: tls}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: ingress}
spec:
  selector:
    matchLabels: {app: traefik}
  template:
    metadata:
      labels: {app: traefik}
    spec:
      serviceAccountName: traefik
      securityContext: {runAsNonRoot: true, runAsUser: 20003, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: traefik
          image: docker.io/library/traefik:v3
          args:
            - --entrypoints.websecure.address=:8443
            - --ping.manualrouting
            - --providers.kubernetescrd.namespaces=ingress
            - --providers.kubernetescrd.disableclusterscoperesources
            - --global.checknewversion=false
          ports: [{name: tls, containerPort: 8443}]
          resources: {requests: {cpu: 50m}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
