"""The places on a machine that ``install`` writes and ``uninstall`` removes."""

UNITS = "/etc/systemd/system"
SETTINGS = "/etc/caserver"

# A server
CONFIGS = f"{SETTINGS}/conf.d"
AGENT = f"{CONFIGS}/agent.hcl"
SECRET = f"{SETTINGS}/cluster_secret"
ARGS = "/etc/default/caserver"
LOGROTATE = "/etc/logrotate.d/caserver"
DATA = "/var/lib/caserver"
BACKUPS = "/var/lib/caserver-backups"
LOGS = "/var/log/caserver"

# The workload agent
WORKLOAD = f"{SETTINGS}/workload.hcl"
CA_FILE = f"{SETTINGS}/servers-ca.pem"
MACHINE_STRING = f"{SETTINGS}/machine.join"
STATE = "/var/lib/caserver-workload"
RUNTIME = "/run/caserver"
