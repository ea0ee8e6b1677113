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

{{/* Not empty if there is a rule for pod certificates. */}}
{{- define "caserver.hasPodRules" -}}
{{- if or .Values.signer.podCertificates.services .Values.signer.podCertificates.namespaces }}yes{{ end }}
{{- end }}

{{/* Not empty if the signer has work. */}}
{{- define "caserver.hasSigner" -}}
{{- if or .Values.signer.secrets (include "caserver.hasPodRules" .) }}yes{{ end }}
{{- end }}

{{/* The configuration of every server. Each one has the name of its pod. */}}
{{- define "caserver.serverSettings" -}}
{{- $peers := dict }}
{{- range $number := until (int .Values.servers.replicas) }}
{{- $_ := set $peers (printf "caserver-%d" $number) (dict "address" (printf "caserver-%d.caserver-peers" $number)) }}
{{- end }}
{{- $settings := dict
  "data_dir" "/var/lib/caserver/data"
  "cluster_secret_file" "/etc/caserver/cluster/cluster_secret"
  "peer" $peers
  "bind_addr" "0.0.0.0"
  "addresses" (dict "http" "127.0.0.1" "https" "0.0.0.0")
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

{{- define "caserver.signerSettings" -}}
{{- $signer := .Values.signer }}
{{- $settings := dict "servers" ($signer.servers | default (list "https://caserver:8501")) "metrics_addr" "0.0.0.0:8510" "log_json" true }}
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
