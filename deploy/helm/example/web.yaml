# The service web: nginx with the Secret web-tls. It admits only the service shop.
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
  namespace: shop
data:
  nginx.conf: |
    pid /tmp/nginx.pid;
    events {}
    http {
        access_log off;
        client_body_temp_path /tmp/body;
        proxy_temp_path       /tmp/proxy;
        fastcgi_temp_path     /tmp/fastcgi;
        uwsgi_temp_path       /tmp/uwsgi;
        scgi_temp_path        /tmp/scgi;

        server {
            listen 8443 ssl;

            ssl_certificate         /tls/tls.crt;
            ssl_certificate_key     /tls/tls.key;
            ssl_client_certificate  /tls/ca.crt;
            ssl_trusted_certificate /tls/ca.crt;
            ssl_verify_client on;
            ssl_verify_depth 10; # the default of 1 is too low for intermediates and rotations

            # A resumed session skips the verification, so it could admit a revoked client.
            ssl_session_tickets off;
            ssl_session_cache   off;

            if ($ssl_client_s_dn != "CN=shop.mesh.internal") {
                return 403;
            }
            return 200 "hello\n";
        }
    }
  # The kubelet replaces all files of a Secret at once, by changing the link ..data.
  start.sh: |
    loaded=$(readlink /tls/..data)
    while sleep 2; do
        present=$(readlink /tls/..data)
        if [ "$present" != "$loaded" ] && nginx -e stderr -c /config/nginx.conf -s reload; then
            loaded=$present
        fi
    done &
    exec nginx -e stderr -c /config/nginx.conf -g 'daemon off; error_log stderr;'
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: shop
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
        fsGroup: 20001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: web
          image: docker.io/library/nginx:stable
          command: [sh, /config/start.sh]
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
          resources:
            requests: {cpu: 50m, memory: 16Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            # Without subPath, because Kubernetes never updates such files.
            - name: tls
              mountPath: /tls
            - name: config
              mountPath: /config
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tls
          secret:
            secretName: web-tls
            defaultMode: 0440
        - name: config
          configMap:
            name: web
        - name: tmp
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: shop
spec:
  selector:
    app: web
  ports:
    - port: 8443
