# Two services that talk mTLS. Their identities come from the workload agent on their node.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 20001
        # Only this group may use the identities.
        supplementalGroups: [10001]
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: web
          image: caserver
          env:
            - name: SPIFFE_ENDPOINT_SOCKET
              value: unix:///run/caserver/web/workload.sock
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: identity
              mountPath: /run/caserver/web
              readOnly: true
      volumes:
        - name: identity
          hostPath:
            path: /run/caserver/web
            type: Directory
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
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      labels:
        app: shop
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 20002
        supplementalGroups: [10001]
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: caserver
          env:
            - name: SPIFFE_ENDPOINT_SOCKET
              value: unix:///run/caserver/shop/workload.sock
          command: [python, -c]
          args:
            - |
              import http.client, signal, sys, time
              from caserver.client import Identity
              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              tls = Identity("shop").context(peers=["web"])
              while True:
                  connection = http.client.HTTPSConnection("web", 8443, context=tls, timeout=5)
                  try:
                      connection.request("GET", "/")
                      print("web answers", connection.getresponse().status, flush=True)
                  except OSError as error:
                      print("web does not answer:", error, flush=True)
                  connection.close()
                  time.sleep(5)
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: identity
              mountPath: /run/caserver/shop
              readOnly: true
      volumes:
        - name: identity
          hostPath:
            path: /run/caserver/shop
            type: Directory
