# One server with ACLs. Write the same acl block into the file of every server of a cluster.
datacenter = "dc1"
node_name  = "single"
data_dir   = "/var/lib/caserver"

acl {
  enabled        = true
  default_policy = "deny"
  down_policy    = "extend-cache"

  # These settings turn ACLs on in a new cluster. Later use `caserver acl enable` and `caserver acl disable`.
  # Create the first management token with
  #   caserver acl bootstrap -token-file=/var/lib/caserver/acl-bootstrap-secret -out=management.token
  # or take a UUID from uuidgen, and set its hash here: printf %s "$TOKEN" | sha256sum
  # tokens {
  #   initial_management_sha256 = "..."
  # }
}

# The audit trail: which caller received which certificate, and all changes. Each server writes its own file.
audit {
  file = "/var/log/caserver/audit.log"
}

connect {
  enabled = true
}
