ca {
  provider = "consul"
  leaf_cert_ttl = "48h"
  intermediate_cert_ttl = "8760h"
  root_cert_ttl = "876000h"
  rotation_period = "2160h"
  auto_rotate = false
  private_key_type = "ec"
  private_key_bits = 256
  leaf_key_type = "ec"
  csr_max_per_second = 70
  csr_max_concurrent = 0
  leaf_dns_names = []
  leaf_common_name = ""
}

service "db" {
  dns_names = ["db.example.org", "shared.example.org"]
  ip_addresses = ["192.0.2.1"]
  ttl = "2h"
  key_type = "ec"
}

jwt_issuer {
  url = "https://id.example.org"
  ttl = "10m"
  algorithm = "RS256"
  rotation_period = "240h"
}

auth_method "pipeline" {
  display_name = "Pipeline"
  description = "Deploys the shop"
  max_token_ttl = "30m"
  config {
    bound_audiences = ["caserver"]
    bound_issuer = "https://ci.example.org"
    claim_mappings {
      environment = "environment"
      owner_id = "owner"
    }
    jwt_validation_pub_keys = [
      "-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEXurDoNma4t/lT4kd78zi0gk3WjG9\nPeV95O0dHrhdng5HNL78wZDTGU/S+i5qTV89Sle8TG5znMpWxrof8TOUfg==\n-----END PUBLIC KEY-----\n",
    ]
  }
  binding_rule {
    description = "Our repositories"
    selector = "value.owner == 4711"
    bind_name = "deploy-$${value.environment}"
  }
}

policy "api" {
  rules = <<-EOF
    service "api" { policy = "write" }
  EOF
}

policy "monitoring" {
  description = "Prometheus in Zürich"
  datacenters = ["dc1"]
  rules = <<-EOF
    operator = "read"
  EOF
}

policy "web" {
  rules = <<-EOF
    service "web" { policy = "write" }
  EOF
}
