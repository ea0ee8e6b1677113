# The service web with a workload agent of its own. The service account of the pod decides about its identity.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: web-workload
data:
  workload.hcl: |
    servers = ["https://caserver.caserver.svc:8501"]
    ca_file = "/etc/caserver/https/ca.crt"
    # The leaves end with the pod, so the servers need not wait for them after a rotation.
    ephemeral = true
    login {
      auth_method       = "kubernetes"
      bearer_token_file = "/var/run/secrets/caserver/token"
    }
    workload "web" {
      socket = "/run/caserver/workload.sock"
    }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      serviceAccountName: web
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: workload
          image: caserver
          restartPolicy: Always
          # Two pods can have one name, and the end of one must not count for the other.
          args: [workload, -config-file=/etc/caserver/conf.d, "-holder=$(POD_NAME).$(POD_UID)"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
          securityContext: &restricted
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
      containers:
        - name: web
          image: caserver
          env:
            - name: SPIFFE_ENDPOINT_SOCKET
              value: unix:///run/caserver/workload.sock
          workingDir: /srv
          command: [python, -c]
          args:
            - |
              import signal, sys
              from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
              from caserver.client import Identity
              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              server = ThreadingHTTPServer(("", 8443), SimpleHTTPRequestHandler)
              tls = Identity("web").context(peers=["shop"])
              server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
              server.serve_forever()
          ports:
            - containerPort: 8443
          securityContext: *restricted
          volumeMounts:
            - name: run
              mountPath: /run/caserver
              readOnly: true
      volumes:
        - name: run
          emptyDir:
            medium: Memory
        - name: config
          configMap:
            name: web-workload
        - name: https
          configMap:
            name: caserver-ca
        - name: token
          projected:
            sources:
              - serviceAccountToken:
                  audience: caserver
                  expirationSeconds: 600
                  path: token
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app: web
  ports:
    - port: 8443
