# The service shop with a pod certificate. signer/signer.hcl gives this service to its account.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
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
      serviceAccountName: shop
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: caserver
          command: [python, -c]
          args:
            - |
              import http.client, signal, sys, time
              from caserver.client import Identity
              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              tls = Identity("shop", directory="/run/caserver").context(peers=["web"])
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
