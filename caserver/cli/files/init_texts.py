"""The names and templates of the files that ``init`` writes."""

ENV = "admin.env"
CA = "https-ca.pem"
TOKEN = "management.token"  # noqa: S105 - the name of a file
NEXT = "next.secret"  # `secret change` adds these two
FORMER = "former.secrets"

AGENT = """\
# Server {name}. `caserver help configuration` explains all settings.
node_name           = "{name}"
datacenter          = "{config.datacenter}"
data_dir            = "${{dir}}/data"
cluster_secret_file = "${{dir}}/cluster_secret"
{sealing}
# The first servers of a new cluster. Later they are only first contacts: the cluster keeps the list of its servers.
{peers}

# Other servers connect to bind_addr, and clients to HTTPS. "0.0.0.0" is all of IPv4. "::" is all of IPv6; for
# bind_addr, it includes IPv4.
bind_addr = "{listen[0]}"
addresses {{ https = "{https}", http = "{local}" }}
ports     {{ https = {config.ports.https}, http = {http} }}

# The server issues and renews its HTTPS certificate. Add the names of a load balancer.
tls {{ auto = true, names = {names} }}

# Requests need a token. The first one is in management.token; servers get only its hash.
acl {{
  enabled        = true
  default_policy = "deny"{tokens}
}}

{connect}
audit   {{ file = "${{dir}}/audit.log" }}

# Hourly backups. Copy them to another machine, and keep the cluster secret in a third place.
snapshot {{ dir = "${{dir}}/backups" }}
"""
CONNECT = """\
# ca_config counts only at the first start. Later, use `caserver config set`.
connect {{
  enabled = true
  ca_config {{
{settings}
  }}
}}
"""
FOLLOW = """
# The paths follow a move of this folder. That needs bash or zsh; for another shell, correct them above.
caserver_env=${{BASH_SOURCE:-${{ZSH_VERSION:+$0}}}}
if [ -n "$caserver_env" ] && caserver_env=$(dirname -- "$(realpath -- "$caserver_env")"); then
  if [ -f "$caserver_env/{ca}" ]; then export CONSUL_CACERT="$caserver_env/{ca}"; fi
  if [ -f "$caserver_env/{token}" ]; then export CONSUL_HTTP_TOKEN_FILE="$caserver_env/{token}"; fi
fi
unset caserver_env
"""
JOIN = "\n\n# With an empty data_dir, join the running cluster instead of beginning one.\njoin_existing = true"
