{{- /* Values that would do harm. `lookup` finds nothing without a cluster, as in `helm template`. */}}
{{- $namespace := .Release.Namespace }}

{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled is false, but only a parent chart reads that value; add `condition: caserver.enabled` to its dependency, or remove the value" }}
{{- end }}

{{- if .Values.servers.enabled }}
{{- if .Values.signer.servers }}
{{- fail "signer.servers names other servers, but the chart would start its own; set servers.enabled=false, or remove signer.servers" }}
{{- end }}
{{- if and (lookup "v1" "ServiceAccount" $namespace "default") (not (lookup "v1" "Secret" $namespace "caserver-cluster")) }}
{{- fail (printf "the namespace %s has no Secret caserver-cluster; run `kubectl create -f` with the file kubernetes.yaml of `caserver init -kubernetes`. Servers that have data need their original file" $namespace) }}
{{- end }}
{{- range .Values.servers.volumes }}
{{- if has .name (list "data" "config" "cluster" "restore") }}
{{- fail (printf "servers.volumes: the chart has its own volume %s; choose another name" .name) }}
{{- end }}
{{- end }}
{{- range .Values.servers.extraEnv }}
{{- if hasPrefix "CASERVER_" .name }}
{{- fail (printf "servers.extraEnv: %s would override the settings of the chart; use servers.settings" .name) }}
{{- end }}
{{- end }}
{{- if eq (include "caserver.serviceAccount" .) "caserver-signer" }}
{{- fail "servers.serviceAccount.name is caserver-signer, the account of the signer; choose another name" }}
{{- end }}
{{- $replicas := int .Values.servers.replicas }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-caserver-%d" $replicas) }}
{{- if and $claim (not $claim.metadata.deletionTimestamp) }}
{{- fail (printf "servers.replicas is %d, but the server caserver-%d has a volume, and the cluster could lose its majority; first remove the further servers and their volumes, as `caserver help chart` shows" $replicas $replicas) }}
{{- end }}
{{- else if not .Values.signer.servers }}
{{- fail "servers.enabled is false, so the signer needs the addresses of your servers; set signer.servers" }}
{{- else if not (include "caserver.hasSigner" .) }}
{{- fail "there is nothing to install; set signer.secrets or signer.podCertificates" }}
{{- end }}

{{- range $part := list "servers" "signer" }}
{{- if hasKey ((get $.Values $part).podLabels | default dict) "app" }}
{{- fail (printf "%s.podLabels has the label app, by which the chart selects its pods; choose another label" $part) }}
{{- end }}
{{- end }}

{{- $seen := dict }}
{{- $homes := dict }}
{{- range $secret, $block := .Values.signer.secrets }}
{{- $served := dir $secret }}
{{- $home := get $homes $block.service | default $served }}
{{- $_ := set $homes $block.service $home }}
{{- if ne $home $served }}
{{- fail (printf "signer.secrets: the service of %s also has a Secret in the namespace %s; give each namespace services of its own" $secret $home) }}
{{- end }}
{{- if eq $served "kube-system" }}
{{- fail (printf "signer.secrets: %s is in kube-system, where the signer could get the tokens of all controllers; use another namespace" $secret) }}
{{- end }}
{{- if not (hasKey $seen $served) }}
{{- $_ := set $seen $served true }}
{{- if or (and $.Values.servers.enabled (eq $served $namespace)) (lookup "v1" "Secret" $served "caserver-cluster") }}
{{- fail (printf "signer.secrets: %s is in the namespace of the cluster secret, which the signer could then read; use another namespace" $secret) }}
{{- end }}
{{- end }}
{{- end }}
