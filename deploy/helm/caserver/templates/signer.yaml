{{- if include "caserver.hasSigner" . }}
{{- $signer := .Values.signer }}
{{- $settings := include "caserver.signerSettings" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: caserver-signer
  namespace: {{ .Release.Namespace | toJson }}
data:
  signer.json: {{ toJson $settings }}
---
# The signer creates its Lease and the Secrets itself. If the chart owned them, an upgrade would erase the keys.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: caserver-signer
  namespace: {{ .Release.Namespace | toJson }}
spec:
  replicas: {{ $signer.replicas }}
  selector:
    matchLabels:
      app: caserver-signer
  template:
    metadata:
      labels:
        app: caserver-signer
      annotations:
        checksum/settings: {{ sha256sum $settings | toJson }}
    spec:
      {{- include "caserver.placement" (list . $signer) | indent 6 }}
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
          {{- include "caserver.image" . | nindent 10 }}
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
          resources: {{ toJson $signer.resources }}
          volumeMounts:
            - name: config
              mountPath: /etc/caserver/conf.d
            {{- if $signer.caSecret }}
            - name: https
              mountPath: /etc/caserver/https
            {{- end }}
            - name: token
              mountPath: /etc/caserver/token
      volumes:
        - name: config
          configMap:
            name: caserver-signer
        {{- if $signer.caSecret }}
        - name: https
          secret:
            secretName: {{ toJson $signer.caSecret }}
            items:
              - key: ca.crt
                path: ca.crt
        {{- end }}
        - name: token
          {{- if $signer.login.authMethod }}
          projected:
            sources:
              - serviceAccountToken:
                  audience: {{ toJson $signer.login.audience }}
                  expirationSeconds: 600
                  path: token
          {{- else }}
          secret:
            secretName: {{ toJson $signer.tokenSecret }}
            defaultMode: 0440
          {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caserver-signer
  namespace: {{ .Release.Namespace | toJson }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver-signer
{{- end }}
