# Three servers, a workload agent, and two services that talk mTLS. `caserver help containers` explains it.
name: caserver

x-container: &container
  image: caserver
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]

x-server: &server
  <<: *container
  restart: unless-stopped
  entrypoint: [sh, -ec]
  command:
    - |
      # Servers get only the hash of the first token. A cluster that has its token needs none.
      if [ -e /run/first-token/sha256 ]; then
        CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT_SHA256="$$(cat /run/first-token/sha256)"
        export CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT_SHA256
      fi
      exec caserver agent -config-dir=/etc/caserver/conf.d
  configs:
    - source: servers
      target: /etc/caserver/conf.d/servers.hcl
  secrets:
    - source: cluster_secret
      target: /etc/caserver/cluster/cluster_secret

x-admin: &admin
  <<: *container
  environment:
    CONSUL_HTTP_ADDR: https://caserver:8501
    CONSUL_CACERT: /secrets/https-ca.pem
    CONSUL_HTTP_TOKEN_FILE: /secrets/management.token
  volumes:
    - ./secrets:/secrets

x-service: &service
  <<: *container
  restart: unless-stopped
  stop_signal: SIGINT
  # That of the image is for servers.
  healthcheck:
    disable: true

services:
  # docker compose run --build --rm secrets: builds the image, and creates the secrets unless they exist.
  secrets:
    image: caserver
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    profiles: [tools]
    user: "0"
    working_dir: /secrets
    entrypoint: [sh, -ec]
    command:
      - |
        if [ ! -e cluster_secret ]; then
          [ -e ca/cluster_secret ] || caserver init -out=. ca=ca > /dev/null
          mv ca/cluster_secret .
          rm -r ca admin.env # kubernetes/servers.hcl configures the servers
        fi
        mkdir -p first-token
        if [ -s management.token ]; then
          tr -d '\r\n' < management.token | sha256sum | cut -c-64 > first-token/sha256
        fi
        chown -R 10001 .
    volumes:
      - ./secrets:/secrets

  # docker compose run --rm admin status: any command, with the management token.
  admin:
    <<: *admin
    profiles: [tools]

  caserver-0:
    <<: *server
    hostname: caserver-0
    networks:
      default:
        aliases: [caserver, caserver-0.caserver-peers]
    volumes:
      - data-0:/var/lib/caserver
      - ./secrets/first-token:/run/first-token:ro
  caserver-1:
    <<: *server
    hostname: caserver-1
    networks:
      default:
        aliases: [caserver, caserver-1.caserver-peers]
    volumes:
      - data-1:/var/lib/caserver
      - ./secrets/first-token:/run/first-token:ro
  caserver-2:
    <<: *server
    hostname: caserver-2
    networks:
      default:
        aliases: [caserver, caserver-2.caserver-peers]
    volumes:
      - data-2:/var/lib/caserver
      - ./secrets/first-token:/run/first-token:ro

  # Keeps the CA for `admin` current, and creates a join string unless the workload agent has joined.
  join-token:
    <<: *admin
    depends_on:
      caserver-0: &healthy
        condition: service_healthy
      caserver-1: *healthy
      caserver-2: *healthy
    working_dir: /var/lib/caserver
    entrypoint: [sh, -ec]
    command:
      - |
        caserver operator keyring https-ca -out=/secrets/https-ca.pem
        [ -e agent/joined.json ] || caserver acl join-token create -service=web -service=shop -server=caserver:8501 -out=join
    volumes:
      - ./secrets:/secrets
      - workload:/var/lib/caserver

  workload:
    <<: *container
    restart: unless-stopped
    depends_on:
      join-token:
        condition: service_completed_successfully
    command: [workload, -config-file=/etc/caserver/workload.hcl]
    configs:
      - source: workload
        target: /etc/caserver/workload.hcl
    volumes:
      - workload:/var/lib/caserver
      - web:/run/caserver/web
      - shop:/run/caserver/shop
    healthcheck:
      # One string, because Podman splits the items of a list at spaces.
      test: python -c "from urllib.request import urlopen; urlopen('http://127.0.0.1:8510/ready')"
      interval: 5s
      start_period: 60s

  web:
    <<: *service
    depends_on:
      workload:
        condition: service_healthy
    environment:
      SPIFFE_ENDPOINT_SOCKET: unix:///run/caserver/web/workload.sock
    volumes:
      - web:/run/caserver/web
    working_dir: /srv
    entrypoint: [python, -c]
    command:
      - |
        from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
        from caserver.client import Identity
        server = ThreadingHTTPServer(("", 8443), SimpleHTTPRequestHandler)
        tls = Identity("web").context(peers=["shop"])
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.serve_forever()

  shop:
    <<: *service
    depends_on:
      - web
    environment:
      SPIFFE_ENDPOINT_SOCKET: unix:///run/caserver/shop/workload.sock
    volumes:
      - shop:/run/caserver/shop
    entrypoint: [python, -c]
    command:
      - |
        import http.client, time
        from caserver.client import Identity
        tls = Identity("shop").context(peers=["web"])
        while True:
            connection = http.client.HTTPSConnection("web", 8443, context=tls)
            connection.request("GET", "/")
            print("web answers", connection.getresponse().status, flush=True)
            connection.close()
            time.sleep(5)

volumes:
  data-0:
  data-1:
  data-2:
  workload:
  # Sockets of the services, in memory. Only the containers that mount one get the identity behind it.
  web: &socket
    driver_opts:
      type: tmpfs
      device: tmpfs
      o: uid=10001,gid=10001,mode=0755
  shop: *socket

configs:
  servers:
    file: kubernetes/servers.hcl
  workload:
    file: compose.hcl

secrets:
  cluster_secret:
    file: secrets/cluster_secret
