{{- /*
With a cluster, `lookup` always returns a list object. So only `helm template` omits the Job, and its output has no rollback.
`kubectl apply` would run the Job at once, and would fail at the next upgrade, because a Job cannot change.
*/}}
{{- if and .Values.servers.enabled (lookup "v1" "Service" .Release.Namespace "") }}
{{- $hook := dict
  "helm.sh/hook" "pre-rollback"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $metadata := dict "name" "caserver-refuse-fewer-servers" "namespace" .Release.Namespace "annotations" $hook }}
# A rollback renders no template. This Job stops a rollback to fewer servers, which could cost the cluster its majority.
apiVersion: batch/v1
kind: Job
metadata: {{ include "caserver.metadata" (list . "rollback-check" $metadata) }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{ include "caserver.podMetadata" (list . "rollback-check" (dict) (dict)) }}
    spec:
      {{- /* With the anti-affinity of the servers, the Job would find no node beside them. */}}
      {{- $placement := set (deepCopy .Values.servers) "affinity" (pick (.Values.servers.affinity | default dict) "nodeAffinity") }}
      {{- include "caserver.placement" (list . $placement) | indent 6 }}
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        {{- include "caserver.user" . | nindent 8 }}
      containers:
        - name: check
          {{- include "caserver.image" . | nindent 10 }}
          command: [sh, -c]
          args:
            - |
              getent hosts caserver-{{ .Values.servers.replicas }}.caserver-peers >/dev/null || exit 0
              echo 'This revision lacks the server caserver-{{ .Values.servers.replicas }}, which runs now.' \
                'Run `helm rollback` without a revision to end this attempt.' \
                'Then upgrade with the former values and the present servers.replicas; see `caserver help chart`.'
              exit 1
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 32Mi}
{{- end }}
