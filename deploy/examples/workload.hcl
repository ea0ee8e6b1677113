# Blocks for /etc/caserver/workload.hcl. Copy those of the examples that you use.
# The first start needs the join string: caserver invite -service=web -out=join
join_file = "/etc/caserver/join"
state_dir = "/var/lib/caserver-workload"
socket    = "/run/caserver/workload.sock"

workload "web" { # nginx/server.conf
  directory = "/run/caserver/web"
  exec      = ["systemctl", "reload", "nginx"]
  check     = "127.0.0.1:8443" # a reload can succeed and load nothing
}

workload "shop" { # nginx/client.conf
  directory = "/run/caserver/shop"
  exec      = ["systemctl", "reload", "nginx"]
}

workload "edge" { # haproxy
  directory = "/run/caserver/edge"
  exec      = ["systemctl", "reload", "haproxy"]
}

workload "db" { # postgresql
  user      = "postgres" # PostgreSQL reads its key as this user
  directory = "/run/caserver/db"
  exec      = ["systemctl", "reload", "postgresql"]
}

workload "payments" { # go; the program looks for new files by itself
  user        = "payments"
  directory   = "/run/caserver/payments"
  self_reload = true
}

workload "orders" { # envoy; it takes everything from the socket
  user = "envoy"
}

workload "mqtt" { # mosquitto
  user       = "mosquitto"
  directory  = "/run/caserver/mqtt"
  exec       = ["systemctl", "try-reload-or-restart", "mosquitto"]
  exec_roots = ["systemctl", "try-restart", "mosquitto"]
}

workload "etcd" { # etcd; it reads a new certificate by itself
  user              = "etcd"
  directory         = "/run/caserver/etcd"
  exec_roots        = ["systemctl", "try-restart", "etcd"]
  exec_roots_spread = "3m"
  exec_roots_offset = "0s" # "1m" and "2m" on the other two members, so that they never restart together
}
