# A joined host in the node, outside Kubernetes. nginx serves as db, and curl calls as shop.
join_file = "/trial/host.join"
state_dir = "/trial/host"

workload "db" {
  directory = "/run/host/db"
  exec      = ["sh", "-c", "nginx -c /opt/scripts/nginx.conf -s reload || nginx -c /opt/scripts/nginx.conf"]
}
workload "shop" {
  directory = "/run/host/shop"
}
