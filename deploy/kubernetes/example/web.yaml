# The service web with a pod certificate. signer/signer.hcl gives this service to its account.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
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
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: web
          image: caserver
          workingDir: /srv
          command: [python, -c]
          args:
            - |
              import signal, sys
              from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
              from caserver.client import Identity
              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              server = ThreadingHTTPServer(("", 8443), SimpleHTTPRequestHandler)
              tls = Identity("web", directory="/run/caserver").context(peers=["shop"])
              server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
              server.serve_forever()
          ports:
            - containerPort: 8443
          # In a rollout, calls come only after the start, and go on for a moment after the end has begun.
          startupProbe:
            tcpSocket: {port: 8443}
            periodSeconds: 1
            failureThreshold: 60
          lifecycle:
            preStop:
              exec: {command: [sleep, "3"]}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: leaf
              mountPath: /run/caserver/leaf
            - name: roots
              mountPath: /run/caserver/roots
      # Two volumes, because a denied request stops all updates of its volume.
      volumes:
        - name: leaf
          projected:
            sources:
              - podCertificate:
                  signerName: caserver.internal/mesh
                  keyType: ECDSAP256
                  credentialBundlePath: combined.pem
        - name: roots
          projected:
            sources:
              - clusterTrustBundle:
                  signerName: caserver.internal/mesh
                  labelSelector: {}
                  path: roots.pem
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
