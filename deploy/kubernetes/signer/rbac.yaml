# What the signer may do in Kubernetes. With another signer_name in signer.hcl, change both names below.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: caserver-signer
  namespace: caserver
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: caserver-signer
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
    resourceNames: [caserver.internal/mesh]
    verbs: [sign, attest]
  # Publish the roots. Kubernetes cannot limit `create` to a name.
  - apiGroups: [certificates.k8s.io]
    resources: [clustertrustbundles]
    resourceNames: ["caserver.internal:mesh:roots"]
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: caserver-signer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: caserver-signer
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: caserver
