# `caserver help chart` explains these values. The chart creates no Secret: `caserver init -kubernetes` writes them.

# Only for `condition: caserver.enabled` in a parent chart.
enabled: true

global: {}
  # commonLabels: {team: security} # for all objects and pods
  # commonAnnotations: {owner: security@example.com}
  # openshift: true # OpenShift then assigns the user and group IDs

image:
  repository: "" # required, such as registry.example.com/caserver
  tag: "" # the default is the version of the chart
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

servers:
  enabled: true
  # Another number also needs `caserver cluster add` or `caserver cluster remove`.
  replicas: 3
  # Set it to true once the servers are ready. A server with an empty volume then joins the others, and never begins a new CA.
  joinExisting: false
  # Only during `caserver help restore`: a volume with the file backup.snap, such as {secret: {secretName: caserver-backup}}.
  restoreFrom: {}
  # An upgrade replaces only the pods from this number on; see `caserver help chart`.
  updatePartition: 0
  # Kubernetes allows no later change of these two values.
  storage:
    size: 1Gi
    className: "" # the default class
  # Further settings of `caserver help configuration`, such as {tls: {names: [ca.example.com]}}.
  settings: {}
  # For 1,000 services; see `caserver help sizing`. A leader with a processor limit could lose elections.
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 1Gi
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  # For Vault, an HSM or backups. These three lists are as in a pod.
  volumes: []
  volumeMounts: []
  extraEnv: []
  serviceAccount:
    create: false
    name: "" # the default is caserver with create, and otherwise the default account of the namespace
    annotations: {}
  # The servers never call Kubernetes. Only a login to Vault may need the token.
  automountServiceAccountToken: false

# The signer runs if it has a Secret to keep, or a rule for pod certificates.
signer:
  replicas: 2
  # Such as {shop/web-tls: {service: web, check: ["web:8443"]}}; see `caserver help secrets`.
  secrets: {}
  # With a rule here, the signer gets rights in the whole cluster; see `caserver help pods`.
  podCertificates:
    services: {} # such as {web: {accounts: [shop/web]}}
    namespaces: {} # such as {team: {prefix: team-}}
    signerName: caserver.internal/mesh
  # Only with servers.enabled=false: the addresses of your servers, such as ["https://ca1.example.com:8501"].
  servers: []
  # The Secret whose key ca.crt is the HTTPS CA of the servers. With "", the signer trusts the CAs of the system.
  caSecret: caserver-https
  # The Secret whose key token is the token of the signer.
  tokenSecret: caserver-signer
  # With an auth method, the signer logs in with the JWT of its service account, and needs no tokenSecret.
  login:
    authMethod: ""
    audience: caserver
  # Further settings: secret_delay, refresh_after, cluster_name, trust_domain, log_level and log_json.
  settings: {}
  # 1,000 Secrets need up to 150 MB, or 170 MB with checks.
  resources:
    requests:
      cpu: 10m
      memory: 96Mi
    limits:
      memory: 256Mi
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
