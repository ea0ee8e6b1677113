# Server 1 of three. Only node_name differs between the three files. `caserver init` writes such files, with secrets.
datacenter = "dc1"
node_name  = "ca1"
data_dir   = "/var/lib/caserver"

# One secret for all servers, from `caserver keygen`. With deploy/caserver.service leave this line out.
# cluster_secret_file = "/etc/caserver/cluster_secret"

# The first servers of a new cluster, the same on each. Later, `caserver cluster add` changes the list.
peer "ca1" {
  address = "10.0.0.1"
}
peer "ca2" {
  address = "10.0.0.2"
}
peer "ca3" {
  address = "10.0.0.3"
}

# Address for connections from the other servers.
bind_addr = "0.0.0.0"

# The server issues and renews its HTTPS certificate. The API stays on loopback unless you set client_addr.
tls { auto = true }
# client_addr = "0.0.0.0"
# HTTPS beyond this machine also needs ACLs (acl.hcl) or client certificates (verify_incoming, ca_file).

# Automatic backups. Copy them to another machine, and keep the cluster secret in a third place.
# snapshot {
#   dir      = "/var/lib/caserver-backups"
#   interval = "1h"
#   retain   = 48
# }

connect {
  enabled = true

  # Seeds the CA of a new cluster. Change it later with `caserver config set`.
  ca_config {
    leaf_cert_ttl = "72h"

    # Names that clients verify, and that servers use for logins. `caserver init -domain=mesh.internal` sets both.
    leaf_dns_names   = ["{service}.mesh.internal"]
    leaf_common_name = "{service}.mesh.internal"
  }
}
