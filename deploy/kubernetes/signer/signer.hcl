# Configuration of the signer for pod certificates.
servers    = ["https://caserver:8501"]
ca_file    = "/etc/caserver/https/ca.crt"
token_file = "/etc/caserver/token/token"

# For the probes and for Prometheus
metrics_addr = "0.0.0.0:8510"
log_json     = true

# The service of each NAMESPACE/ACCOUNT. Other pods get nothing. The token must allow these services, too.
service "web" {
  accounts = ["shop/web"]
}
service "shop" {
  accounts = ["shop/shop"]
}
