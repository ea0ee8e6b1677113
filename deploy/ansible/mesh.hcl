# What site.yml gives to `caserver apply`. Hosts are in the inventory instead.
ca {
  leaf_cert_ttl = "24h"
}

service "web" {
  dns_names = ["www.example.org"]
}

policy "monitoring" {
  description = "Reads metrics and health"
  rules       = "operator = \"read\""
}
