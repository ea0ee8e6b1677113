# A single server with a Unix socket for clients on this machine, and HTTPS for others once you add certificates:
# caserver server -config-file=configs/socket.hcl
# CASERVER_HTTP_ADDR=unix:///var/lib/caserver/http.sock caserver roots
data_dir = "/var/lib/caserver"

addresses {
  http  = "127.0.0.1 unix:///var/lib/caserver/http.sock"
  https = "0.0.0.0"
}

unix_sockets {
  mode  = "0660"
  group = "root"
}

# cert_file              = "/etc/caserver/tls/server.pem"
# key_file               = "/etc/caserver/tls/server-key.pem"
# ca_file                = "/etc/caserver/tls/clients-ca.pem"
# verify_incoming        = true
# After you replace these files, run `caserver reload`.

connect {
  enabled = true
}
