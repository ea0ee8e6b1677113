# The service shop with a workload agent of its own. The service account of the pod decides about its identity.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-workload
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
    workload "shop" {
      socket = "/run/caserver/workload.sock"
    }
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
        - name: shop
          image: caserver
          env:
            - name: SPIFFE_ENDPOINT_SOCKET
              value: unix:///run/caserver/workload.sock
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
            name: shop-workload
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
