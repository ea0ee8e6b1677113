{{/* The standard labels, and the user's common labels. The argument is a list: the top context, and the component. */}}
{{- define "caserver.labels" -}}
{{- $top := first . }}
{{- $tag := $top.Values.image.tag | default $top.Chart.AppVersion | splitList "@" | first }}
{{- $labels := dict
  "app.kubernetes.io/name" "caserver"
  "app.kubernetes.io/instance" $top.Release.Name
  "app.kubernetes.io/component" (last .)
  "app.kubernetes.io/version" ($tag | trunc 63 | trimAll "-_.")
  "app.kubernetes.io/managed-by" $top.Release.Service }}
{{- toJson (merge $labels (($top.Values.global).commonLabels | default dict)) }}
{{- end }}

{{/* The metadata of an object. The argument is a list: the top context, the component, and the object's own metadata. */}}
{{- define "caserver.metadata" -}}
{{- $top := first . }}
{{- $metadata := deepCopy (last .) }}
{{- $chart := printf "caserver-%s" $top.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- $_ := set $metadata "labels" (set (include "caserver.labels" (initial .) | fromJson) "helm.sh/chart" $chart) }}
{{- $annotations := merge (dict) ($metadata.annotations | default dict) (($top.Values.global).commonAnnotations | default dict) }}
{{- $_ := unset $metadata "annotations" }}
{{- if $annotations }}
{{- $_ := set $metadata "annotations" $annotations }}
{{- end }}
{{- toJson $metadata }}
{{- end }}

{{/* The metadata of an object in the namespace of the release. The argument is a list: the top context, the component, and the name. */}}
{{- define "caserver.named" -}}
{{- include "caserver.metadata" (append (initial .) (dict "name" (last .) "namespace" (first .).Release.Namespace)) }}
{{- end }}

{{/*
The metadata of a pod. The argument is a list: the top context, the component, .Values.servers or .Values.signer, and the
pod's own metadata. All selectors use only the label `app`, so no value may set that label.
A pod has no label with the version of the chart, because each new chart would then restart it.
*/}}
{{- define "caserver.podMetadata" -}}
{{- $values := index . 2 }}
{{- $own := last . }}
{{- $labels := merge (dict) ($values.podLabels | default dict) (include "caserver.labels" (slice . 0 2) | fromJson) }}
{{- $common := ((first .).Values.global).commonAnnotations | default dict }}
{{- toJson (dict
  "labels" (merge (omit $labels "app") ($own.labels | default dict))
  "annotations" (merge (dict) ($own.annotations | default dict) ($values.podAnnotations | default dict) $common)) }}
{{- end }}
