# Configuration of every server. Each one has the name of its pod.
data_dir            = "/var/lib/caserver/data"
cluster_secret_file = "/etc/caserver/cluster/cluster_secret"

# Names that stay when a pod moves. There are as many blocks as replicas in servers.yaml.
peer "caserver-0" {
  address = "caserver-0.caserver-peers"
}
peer "caserver-1" {
  address = "caserver-1.caserver-peers"
}
peer "caserver-2" {
  address = "caserver-2.caserver-peers"
}
bind_addr = "0.0.0.0"

# Set it to true when the cluster runs: a server with an empty volume then joins the others, and never begins a new CA.
join_existing = false

# Clients use HTTPS. HTTP answers only inside the pod, for `kubectl exec` and `kubectl port-forward`.
addresses {
  http  = "127.0.0.1"
  https = "0.0.0.0"
}
tls {
  auto  = true
  names = ["caserver", "caserver.caserver.svc"]
}

# The first token comes from CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT, or with Compose from its hash.
acl {
  enabled        = true
  default_policy = "deny"
}

audit {
  file = "stdout"
}

snapshot {
  dir = "/var/lib/caserver/backups"
}

log_json = true

connect {
  enabled = true
}
