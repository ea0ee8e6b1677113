# Configuration of the workload agent on every node.
servers = ["https://caserver.caserver.svc:8501"]
ca_file = "/etc/caserver/https/ca.crt"

# The service account of the agent takes the place of a stored token.
login {
  auth_method       = "kubernetes"
  bearer_token_file = "/var/run/secrets/caserver/token"
}

# For the probes and for Prometheus
metrics_addr = "0.0.0.0:8510"
log_json     = true

# A pod that mounts /run/caserver/web and has the group 10001 gets the identity of web, as files and by the socket.
# The example programs read new files by themselves. Remove self_reload for a program that does not.
workload "web" {
  directory   = "/run/caserver/web"
  socket      = "/run/caserver/web/workload.sock"
  group       = "10001"
  key_mode    = "0640"
  self_reload = true
}
workload "shop" {
  directory   = "/run/caserver/shop"
  socket      = "/run/caserver/shop/workload.sock"
  group       = "10001"
  key_mode    = "0640"
  self_reload = true
}
