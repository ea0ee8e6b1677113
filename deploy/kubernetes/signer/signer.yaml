# The signer. It answers the kubelets' requests for pod certificates, and publishes the roots.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: caserver-signer
spec:
  # Both answer; they need no election.
  replicas: 2
  selector:
    matchLabels:
      app: caserver-signer
  template:
    metadata:
      labels:
        app: caserver-signer
    spec:
      serviceAccountName: caserver-signer
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # Prefer different zones. With a second spread constraint, the scheduler would ignore both for nodes without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app: caserver-signer
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: caserver-signer
      containers:
        - name: signer
          image: caserver
          args: [signer, -config-file=/etc/caserver/conf.d]
          ports:
            - name: metrics
              containerPort: 8510
          livenessProbe:
            httpGet:
              port: metrics
              path: /metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              port: metrics
              path: /ready
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 10m
              memory: 96Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/caserver/conf.d
            - name: https
              mountPath: /etc/caserver/https
            - name: token
              mountPath: /etc/caserver/token
      volumes:
        - name: config
          configMap:
            name: caserver-signer
        - name: https
          secret:
            secretName: caserver-https
            items:
              - key: ca.crt
                path: ca.crt
        - name: token
          secret:
            secretName: caserver-signer
            defaultMode: 0440
---
# No pod starts without a signer.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caserver-signer
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: caserver-signer
