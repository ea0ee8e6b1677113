# The workload agent of one host: caserver workload -config-file=/etc/caserver/workload.hcl
servers = ["http://10.0.0.1:8500", "http://10.0.0.2:8500", "http://10.0.0.3:8500"]
# With HTTPS:
# ca_file = "/etc/caserver/https-ca.pem"
# With ACLs, after `caserver acl join-token create -service=web -service=payments`:
# join {
#   token_file = "/etc/caserver/join-token"
#   key_file   = "/var/lib/caserver-workload/host.key"
# }

# Lets the agent continue with its CA and its certificates after a reboot. It holds private keys.
state_file = "/var/lib/caserver-workload/state"

# SPIFFE Workload API and Envoy's SDS: each user gets the services that name it.
socket       = "/run/caserver/workload.sock"
metrics_addr = "127.0.0.1:8510"

# Files, and a command after each change
workload "web" {
  directory = "/run/caserver/web"
  exec      = ["systemctl", "reload", "nginx"]
}

# Everything from the socket, for processes of this user
workload "payments" {
  user = "www-data"
}
