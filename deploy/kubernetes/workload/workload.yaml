# The workload agent. It gives the services on its node their identities, in directories below /run/caserver.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: caserver-workload
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: caserver-workload
spec:
  selector:
    matchLabels:
      app: caserver-workload
  template:
    metadata:
      labels:
        app: caserver-workload
    spec:
      serviceAccountName: caserver-workload
      # The agent gets a token that only caserver accepts, none for Kubernetes.
      automountServiceAccountToken: false
      tolerations:
        - operator: Exists
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # The directory on the node belongs to root at first.
        - name: owner
          image: caserver
          command: [chown, "10001:10001", /run/caserver]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: false
            runAsUser: 0
            capabilities:
              drop: [ALL]
              add: [CHOWN]
          volumeMounts:
            - name: run
              mountPath: /run/caserver
      containers:
        - name: workload
          image: caserver
          # With the name of the node, a new pod takes the place of the former one in the list of holders.
          args: [workload, -config-file=/etc/caserver/conf.d, -holder=$(NODE_NAME)]
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          ports:
            - name: metrics
              containerPort: 8510
          livenessProbe:
            httpGet:
              port: metrics
              path: /metrics
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              port: metrics
              path: /ready
            periodSeconds: 5
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
            limits:
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: run
              mountPath: /run/caserver
            - name: config
              mountPath: /etc/caserver/conf.d
            - name: https
              mountPath: /etc/caserver/https
            - name: token
              mountPath: /var/run/secrets/caserver
      volumes:
        - name: run
          hostPath:
            path: /run/caserver
            type: DirectoryOrCreate
        - name: config
          configMap:
            name: caserver-workload
        - name: https
          secret:
            secretName: caserver-https
            items:
              - key: ca.crt
                path: ca.crt
        - name: token
          projected:
            sources:
              - serviceAccountToken:
                  audience: caserver
                  expirationSeconds: 600
                  path: token
