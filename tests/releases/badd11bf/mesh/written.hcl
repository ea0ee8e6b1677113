ca {
  leaf_cert_ttl      = "48h"
  csr_max_per_second = 70
}

service "db" {
  dns_names    = ["db.example.org", "shared.example.org"]
  ip_addresses = ["192.0.2.1"]
  ttl          = "2h"
  key_type     = "ec"
  shared       = true
}

policy "monitoring" {
  description = "Prometheus in Zürich"
  datacenters = ["dc1"]
  rules       = <<-EOF
    operator = "read"
  EOF
}

auth_method "pipeline" {
  display_name   = "Pipeline"
  description    = "Deploys the shop"
  max_token_ttl  = "30m"
  token_locality = "local"
  config {
    BoundIssuer             = "https://ci.example.org"
    bound_audiences         = ["caserver"]
    jwt_validation_pub_keys = ["-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEXurDoNma4t/lT4kd78zi0gk3WjG9\nPeV95O0dHrhdng5HNL78wZDTGU/S+i5qTV89Sle8TG5znMpWxrof8TOUfg==\n-----END PUBLIC KEY-----\n"]
    claim_mappings          = { owner_id = "owner", environment = "environment" }
  }
  binding_rule {
    description = "Our repositories"
    selector    = "value.owner == 4711"
    bind_name   = "deploy-$${value.environment}"
  }
}

jwt_issuer {
  enabled         = true
  url             = "https://id.example.org"
  ttl             = "10m"
  algorithm       = "RS256"
  rotation_period = "240h"
}
