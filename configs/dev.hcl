# A single server on this machine that keeps its data: caserver server -config-file=configs/dev.hcl
# (`caserver server -dev` needs no file and keeps nothing.)
datacenter = "dc1"
node_name  = "dev"
data_dir   = ".dev/data"

connect {
  enabled = true
}
