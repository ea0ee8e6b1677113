{{- if include "caserver.hasSigner" . }}
{{- $signer := .Values.signer }}
{{- $settings := include "caserver.signerSettings" . }}
apiVersion: v1
kind: ConfigMap
metadata: {{ include "caserver.named" (list . "signer" "caserver-signer") }}
data:
  signer.json: {{ toJson $settings }}
---
# The signer creates its Lease and the Secrets itself. If the chart owned them, an upgrade would erase the keys.
apiVersion: apps/v1
kind: Deployment
metadata: {{ include "caserver.named" (list . "signer" "caserver-signer") }}
spec:
  replicas: {{ $signer.replicas }}
  selector:
    matchLabels:
      app: caserver-signer
  template:
    {{- $own := dict "labels" (dict "app" "caserver-signer") "annotations" (dict "checksum/settings" (sha256sum $settings)) }}
    metadata: {{ include "caserver.podMetadata" (list . "signer" $signer $own) }}
    spec:
      {{- include "caserver.spreadPlacement" (list . "caserver-signer" $signer) | indent 6 }}
      serviceAccountName: caserver-signer
      securityContext:
        {{- include "caserver.user" . | nindent 8 }}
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
metadata: {{ include "caserver.named" (list . "signer" "caserver-signer") }}
spec:
  maxUnavailable: 1
  # Otherwise signers that are all unready, as with a wrong token, would block each drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: caserver-signer
{{- end }}
