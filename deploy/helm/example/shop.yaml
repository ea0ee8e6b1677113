# The service shop: curl with the Secret shop-tls. It calls web every five seconds.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  namespace: shop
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
        fsGroup: 20002
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: docker.io/library/nginx:stable # it has curl
          command: [sh, -c]
          args:
            - |
              trap exit TERM QUIT
              cd /tmp
              while sleep 5; do
                  # A copy from one version of the Secret, so that leaf and key belong together.
                  cp -f /tls/"$(readlink /tls/..data)"/* . || continue
                  curl -sS -m 5 -o /dev/null -w 'web answers %{http_code}\n' \
                      --cacert ca.crt --cert tls.crt --key tls.key https://web.shop.svc:8443
              done
          resources:
            requests: {cpu: 50m, memory: 16Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tls
              mountPath: /tls
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tls
          secret:
            secretName: shop-tls
            defaultMode: 0440
        - name: tmp
          emptyDir:
            medium: Memory
