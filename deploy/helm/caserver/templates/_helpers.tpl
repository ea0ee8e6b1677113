{{- define "caserver.image" -}}
{{- $repository := required "image.repository is missing; give the name of your image, such as registry.example.com/caserver" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | toJson }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The pull secrets and the scheduling of a pod. The argument is a list: the top context, and .Values.servers or .Values.signer. */}}
{{- define "caserver.placement" -}}
{{- $pullSecrets := list }}
{{- range $name := (first .).Values.image.pullSecrets }}
{{- $pullSecrets = append $pullSecrets (dict "name" $name) }}
{{- end }}
{{- $fields := pick (last .) "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- range $field, $value := set $fields "imagePullSecrets" $pullSecrets }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Placement that prefers different nodes and zones. The argument is a list: the top context, the label `app`, and .Values.servers or .Values.signer.
The zone is no second spread constraint: the scheduler would then ignore both constraints for nodes without a zone.
*/}}
{{- define "caserver.spreadPlacement" -}}
{{- $selector := dict "matchLabels" (dict "app" (index . 1)) }}
{{- $zones := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector) }}
{{- $affinity := deepCopy ((last .).affinity | default dict) }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $preferred := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $affinity "podAntiAffinity" (set $apart $preferred (append (get $apart $preferred | default list) $zones)) }}
{{- include "caserver.placement" (list (first .) (set (omit (last .) "affinity") "affinity" $affinity)) }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {{ toJson $selector }}
{{- end }}

{{/* The members of a pod's securityContext that all pods share. OpenShift assigns the IDs itself, and refuses others. */}}
{{- define "caserver.user" -}}
{{- /* A parent chart shares `global`: Vault's chart has a boolean here, and Consul's chart a map. */}}
{{- $openshift := (.Values.global).openshift }}
{{- if kindIs "map" $openshift }}
{{- $openshift = $openshift.enabled }}
{{- end -}}
runAsNonRoot: true
{{- if not $openshift }}
runAsUser: 10001
runAsGroup: 10001
fsGroup: 10001
{{- end }}
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{/* The service account of the servers; empty for the default account of the namespace. */}}
{{- define "caserver.serviceAccount" -}}
{{- $account := .Values.servers.serviceAccount | default dict }}
{{- $account.name | default ($account.create | default false | ternary "caserver" "") }}
{{- end }}

{{/* Not empty if there is a rule for pod certificates. */}}
{{- define "caserver.hasPodRules" -}}
{{- if or .Values.signer.podCertificates.services .Values.signer.podCertificates.namespaces }}yes{{ end }}
{{- end }}

{{/* Not empty if the signer has work. */}}
{{- define "caserver.hasSigner" -}}
{{- if or .Values.signer.secrets (include "caserver.hasPodRules" .) }}yes{{ end }}
{{- end }}

{{/* The configuration of every server. Each one has the name of its pod. The addresses cover IPv4, and IPv6 if the kernel has it. */}}
{{- define "caserver.serverSettings" -}}
{{- $peers := dict }}
{{- range $number := until (int .Values.servers.replicas) }}
{{- $_ := set $peers (printf "caserver-%d" $number) (dict "address" (printf "caserver-%d.caserver-peers" $number)) }}
{{- end }}
{{- $settings := dict
  "data_dir" "/var/lib/caserver/data"
  "cluster_secret_file" "/etc/caserver/cluster/cluster_secret"
  "peer" $peers
  "bind_addr" "::"
  "addresses" (dict "http" "127.0.0.1" "https" ":: 0.0.0.0")
  "tls" (dict "auto" true)
  "acl" (dict "enabled" true "default_policy" "deny")
  "audit" (dict "file" "stdout")
  "snapshot" (dict "dir" "/var/lib/caserver/backups")
  "log_json" true
  "connect" (dict "enabled" true) }}
{{- $settings = mergeOverwrite $settings (deepCopy .Values.servers.settings) }}
{{- $names := list "caserver" (printf "caserver.%s.svc" .Release.Namespace) }}
{{- $_ := set $settings.tls "names" (concat $names ($settings.tls.names | default list) | uniq) }}
{{- toPrettyJson $settings }}
{{- end }}

{{/* To the resolver of glibc, the host "*" means all addresses of IPv4 and IPv6. "[::]" would exclude IPv4. */}}
{{- define "caserver.signerSettings" -}}
{{- $signer := .Values.signer }}
{{- $settings := dict "servers" ($signer.servers | default (list "https://caserver:8501")) "metrics_addr" "*:8510" "log_json" true }}
{{- if $signer.caSecret }}
{{- $_ := set $settings "ca_file" "/etc/caserver/https/ca.crt" }}
{{- end }}
{{- if $signer.login.authMethod }}
{{- $_ := set $settings "login" (dict "auth_method" $signer.login.authMethod "bearer_token_file" "/etc/caserver/token/token") }}
{{- else }}
{{- $_ := set $settings "token_file" "/etc/caserver/token/token" }}
{{- end }}
{{- range $block, $bodies := dict "secret" $signer.secrets "service" $signer.podCertificates.services "namespace" $signer.podCertificates.namespaces }}
{{- if $bodies }}
{{- $_ := set $settings $block $bodies }}
{{- end }}
{{- end }}
{{- if include "caserver.hasPodRules" . }}
{{- $_ := set $settings "signer_name" $signer.podCertificates.signerName }}
{{- end }}
{{- toJson (mergeOverwrite $settings $signer.settings) }}
{{- end }}
