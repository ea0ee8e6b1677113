{{- /* Binds a role to the signer. The argument is a list: the top context, and the kind and the metadata of the role. */}}
{{- define "caserver.binding" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 1 }}Binding
metadata: {{ include "caserver.metadata" (list (first .) "signer" (last .)) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ index . 1 }}
  name: {{ (last .).name }}
subjects:
  - kind: ServiceAccount
    name: caserver-signer
    namespace: {{ (first .).Release.Namespace | toJson }}
{{- end }}

{{- /* Outside its namespace, a role has that namespace in its name, so that two releases can serve one cluster. */}}
{{- $name := printf "caserver-signer-%s" .Release.Namespace }}

{{- if include "caserver.hasSigner" . }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ include "caserver.named" (list . "signer" "caserver-signer") }}
{{- end }}

{{- if .Values.signer.secrets }}
{{- $metadata := dict "name" "caserver-signer" "namespace" .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ include "caserver.metadata" (list $ "signer" $metadata) }}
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
    resourceNames: [{{ toJson .Release.Namespace }}]
    verbs: [get]
---
{{ include "caserver.binding" (list . "Role" $metadata) }}
{{- end }}

{{- /* By namespace: the names of its Secrets, and whether a check needs its Services. */}}
{{- $secrets := dict }}
{{- $checked := dict }}
{{- range $secret, $body := .Values.signer.secrets }}
{{- $_ := set $secrets (dir $secret) (append (get $secrets (dir $secret) | default list) (base $secret)) }}
{{- range $check := $body.check }}
{{- /* The signer of 0.5.0 also watches the Services beside a Secret whose checks are all in other namespaces. */}}
{{- $_ := set $checked (dir $secret) true }}
{{- if contains "/" $check }}
{{- $_ := set $checked (dir $check) true }}
{{- end }}
{{- end }}
{{- end }}

{{- range $namespace := keys $secrets $checked | uniq | sortAlpha }}
{{- $metadata := dict "name" $name "namespace" $namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ include "caserver.metadata" (list $ "signer" $metadata) }}
rules:
  # See whether a pod can load its Secret.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  {{- with get $secrets $namespace }}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [list, watch, create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson . }}
    verbs: [get, patch]
  {{- end }}
  {{- if hasKey $checked $namespace }}
  - apiGroups: [""]
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  {{- end }}
---
{{ include "caserver.binding" (list $ "Role" $metadata) }}
{{- end }}

{{- if include "caserver.hasPodRules" . }}
{{- $signerName := .Values.signer.podCertificates.signerName }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ include "caserver.metadata" (list . "signer" (dict "name" $name)) }}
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
    resourceNames: [{{ toJson $signerName }}]
    verbs: [sign, attest]
  # Publish the roots. Kubernetes cannot limit `create` to a name.
  - apiGroups: [certificates.k8s.io]
    resources: [clustertrustbundles]
    resourceNames: [{{ printf "%s:roots" (replace "/" ":" $signerName) | toJson }}]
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
{{ include "caserver.binding" (list . "ClusterRole" (dict "name" $name)) }}
{{- end }}
