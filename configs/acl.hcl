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
  # or set it here to a UUID from uuidgen, better as CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT in the environment.
  # tokens {
  #   initial_management = "..."
  # }
}

# The audit trail: which caller received which certificate, and all changes. Each server writes its own file.
audit {
  file = "/var/log/caserver/audit.log"
}

connect {
  enabled = true
}
