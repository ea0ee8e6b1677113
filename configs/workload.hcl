# The workload agent of one host: caserver workload -config-file=/etc/caserver/workload.hcl

# The join string names the servers and the CA of their HTTPS certificates. Only the first start needs it:
#   caserver invite -service=web -service=payments -out=join
join_file = "/etc/caserver/join"

# Lets the agent continue with its servers and its certificates after a reboot. It holds private keys.
state_dir = "/var/lib/caserver-workload"

# SPIFFE Workload API and Envoy's SDS: each user gets the services that name it.
socket       = "/run/caserver/workload.sock"
metrics_addr = "127.0.0.1:8510"

# Files, a command after each change, and an address that shows whether the program has loaded them
workload "web" {
  directory = "/run/caserver/web"
  exec      = ["systemctl", "reload", "nginx"]
  check     = "127.0.0.1:8443"
}

# Everything from the socket, for processes of this user
workload "payments" {
  user = "www-data"
}
