# Configuration of the workload agent in compose.yaml
# The join string names the servers and their CA, and is valid once. Afterwards the agent logs in with its own key.
join_file = "/var/lib/caserver/join"
state_dir = "/var/lib/caserver/agent"

metrics_addr = "127.0.0.1:8510"

workload "web" {
  socket = "/run/caserver/web/workload.sock"
}
workload "shop" {
  socket = "/run/caserver/shop/workload.sock"
}
