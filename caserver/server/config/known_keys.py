"""Every setting of a server, with its scope, meaning and default. The other modules of this room read and check the values."""

from __future__ import annotations

from msgspec.structs import astuple

from caserver.common.settings.log_settings import LOG_SETTINGS
from caserver.common.settings.sources import Keys
from caserver.common.text.setting import Shape, defaults_of, keys_of
from caserver.server.config.device_timeouts import KEY_TIMEOUT, LOGIN_TIMEOUT, SIGN_TIMEOUT
from caserver.server.config.former_keys import RENAMED
from caserver.server.config.scopes import Local, Shared, Stored, shared_keys

CLUSTER_SETTINGS = (
    Local(
        "node_name",
        "The name of this server. In a cluster, one of the `peer` blocks must have this name.",
        otherwise="the host name",
    ),
    Shared(
        "datacenter",
        "The name of the datacenter. It is a part of the SPIFFE ID in every leaf. Without this setting, a server keeps "
        "the datacenter of its last start, or takes that of the backup from which it starts.",
        default="dc1",
    ),
    Local(
        "data_dir",
        "The directory in which this server stores its data. Each server needs its own directory. With `-dev`, the "
        "data stays in memory.",
        otherwise="required",
    ),
    Stored(
        "peer",
        "One block for each server of the cluster, including this server. A block has the `address` of the server, "
        "and may set `server_port` and `forward_port`. See [peer blocks](configuration.md#peer-blocks).",
        otherwise="a single server",
        shape=Shape.OPEN_TABLE,
    ),
    Local(
        "join_existing",
        "If `data_dir` is empty, the server joins the running cluster that the `peer` blocks name. Without this "
        "setting, it tries to form a new cluster.",
        default=False,
    ),
    Stored(
        "cluster_secret",
        "The secret that all servers share. `caserver keygen` creates such a secret. While you [change the "
        "secret](../guides/change-secret.md), this is a list of secrets.",
        otherwise="generated for a single server",
        shape=Shape.LIST,
    ),
    Stored(
        "cluster_secret_file",
        "A file that contains the cluster secret, instead of `cluster_secret`. Several secrets need one line each.",
    ),
    Local(
        "cluster_secret_seal.seal_with",
        "A command that reads the cluster secret from standard input, and prints it "
        "[sealed](../guides/sealed-secret.md). It runs without a shell, and only a file can set it.",
    ),
    Local(
        "cluster_secret_seal.open_with",
        "A command that reads the output of `seal_with` from standard input, and prints the cluster secret. The same "
        "rules apply.",
    ),
    Local("cluster_secret_seal.timeout", "How long one run of these commands may take, up to `5m`.", default=20.0),
    Local(
        "cluster_secret_seal.check_interval",
        "How often a running server checks that its next start would open the secret. The minimum is `1s`.",
        default=600.0,
    ),
    Local(
        "bind_addr",
        "The address on which this server listens for the other servers. `::` means all IPv6 and IPv4 addresses.",
        otherwise="the address in this server's `peer` block",
    ),
    Local(
        "advertise_addr",
        "The address that a single server reports to clients as its own, for example in `caserver members`. A server "
        "with `peer` blocks ignores this setting.",
        otherwise="`bind_addr`",
    ),
    Local(
        "ports.server",
        "The port on which the servers replicate their data. In a cluster, set `server_port` in the `peer` blocks "
        "instead.",
        default=8300,
    ),
    Local(
        "ports.forward",
        "The port on which the servers forward requests to each other. In a cluster, set `forward_port` in the `peer` "
        "blocks instead.",
        default=8303,
    ),
    Shared(
        "performance.raft_multiplier",
        "Sets the election timeout, and may be 1 to 10. A server starts an election if the leader is silent for 0.3 "
        "to 0.6 seconds times this number.",
        default=3,
    ),
    Local(
        "performance.rpc_hold_timeout",
        "How long a request waits while the cluster has no leader. After this time the request fails.",
        default=7.0,
    ),
    Local(
        "snapshot.dir",
        "The directory into which this server writes [automatic backups](snapshots.md#automatic-backups).",
        otherwise="no automatic backups",
    ),
    Local(
        "snapshot.interval",
        "The time between two automatic backups while nothing changes. The minimum is `1s`.",
        default=3600.0,
    ),
    Local("snapshot.retain", "How many of its automatic backups this server keeps, from 1 to 10000.", default=48),
    *(Local(*astuple(each)) for each in LOG_SETTINGS),
)
HTTP_SETTINGS = (
    Local(
        "client_addr",
        "The addresses on which the API listens, separated by spaces. Each is an IP address, or `unix:///path` for a "
        "Unix socket.",
        default="127.0.0.1",
    ),
    Local("addresses.http", "Replaces `client_addr` for plain HTTP.", otherwise="`client_addr`"),
    Shared(
        "addresses.https",
        "Replaces `client_addr` for HTTPS. `:: 0.0.0.0` means all IPv4 addresses, and all IPv6 addresses if the "
        "machine has IPv6.",
        otherwise="`client_addr`",
    ),
    Local("ports.http", "The port for plain HTTP. -1 turns plain HTTP off.", default=8500),
    Shared(
        "ports.https",
        "The port for HTTPS. -1 turns HTTPS off. HTTPS also needs `tls.auto` or `cert_file`.",
        default=8501,
    ),
    Local(
        "unix_sockets.mode",
        "The file permissions of the API's Unix sockets, such as `0660`.",
        otherwise="set by the umask of the server",
    ),
    Local("unix_sockets.user", "The user that owns the API's Unix sockets.", otherwise="the user of the server"),
    Local("unix_sockets.group", "The group that owns the API's Unix sockets.", otherwise="the group of the server"),
    Shared(
        "tls.auto",
        "Turns HTTPS on, with a [certificate that the server issues for "
        "itself](configuration.md#certificates-of-https).",
        default=False,
    ),
    Local(
        "tls.names",
        "More DNS names and IP addresses for the certificate of `tls.auto`, such as the name of a load balancer.",
        shape=Shape.LIST,
    ),
    Local("cert_file", "A PEM file with your own HTTPS certificate and its chain. Use it instead of `tls.auto`."),
    Local("key_file", "A PEM file with the private key for `cert_file`."),
    Local(
        "ca_file",
        "A PEM file with the CAs whose client certificates the server accepts. Every certificate in the file is "
        "trusted, even without its root.",
    ),
    Local("ca_path", "A directory of PEM files with the CAs whose client certificates the server accepts."),
    Local(
        "verify_incoming",
        "Requires a client certificate from every HTTPS client (mTLS). It needs `ca_file` or `ca_path`.",
        default=False,
    ),
    Local("verify_incoming_https", "Another name for `verify_incoming`.", default=False),
    Local("tls_min_version", "The oldest TLS version that HTTPS accepts: `tls12` or `tls13`.", default="tls12"),
    Local(
        "tls_cipher_suites",
        "The cipher suites for TLS 1.2, by their IANA names, which begin with `TLS_ECDHE_`. The server "
        "ignores unsafe suites, and logs a warning.",
        otherwise="all safe suites",
    ),
    Local(
        "tls_prefer_server_cipher_suites",
        "Chooses the cipher suite by the server's order of preference, instead of the client's order.",
        default=False,
    ),
    Local(
        "http_config.allow_insecure_http",
        "Lets other machines fetch private keys and make changes over plain HTTP. Anyone who can read the network "
        "traffic then sees these keys.",
        default=False,
    ),
    Local(
        "http_config.allow_unauthenticated_https",
        "Lets the server start although other machines need neither a token nor a client certificate for HTTPS. Every "
        "client can then fetch the private key of any service.",
        default=False,
    ),
    Local(
        "http_config.allowed_hosts",
        "More host names under which browsers may call this server. In `*.example.com`, the star stands for one part "
        "of a name, without dots.",
        shape=Shape.LIST,
    ),
    Local(
        "http_config.block_endpoints",
        "A list of path prefixes. The server refuses each request whose path begins with one of them, with the status "
        "403.",
        shape=Shape.DENY_LIST,
    ),
    Local(
        "http_config.allow_write_http_from",
        "The networks from which clients may make changes, such as `10.0.0.0/8`. Clients in other networks may only "
        "read, so include the networks of all hosts: a login and a request to sign are writes.",
        otherwise="all networks",
        shape=Shape.LIST,
    ),
    Local("http_config.response_headers", "HTTP headers that the server adds to every answer.", shape=Shape.OPEN_TABLE),
    Local("ui_config.enabled", "Serves the web page (the UI) at `/ui/`.", default=True),
    Local(
        "limits.http_max_conns_per_client",
        "How many [connections](configuration.md#connections) one client may have open. 0 means no limit.",
        default=200,
    ),
    Local(
        "limits.http_max_blocked_queries",
        "How many [blocking queries](api.md#wait-for-a-change) may wait on this server at the same time. Further "
        "queries get the status 503.",
        default=5000,
    ),
    Local(
        "limits.http_unauthenticated_per_second",
        "How many requests without a valid token the server handles each second while ACLs are on. "
        "Further requests wait. 0 means no limit. The former name `http_strangers_per_second` still works.",
        default=100,
    ),
    Local("limits.leaf_cache_max", "How many leaves this server keeps in its cache.", default=10_000),
)
CA_SETTINGS = (
    Stored(
        "connect.enabled",
        "Lets this server create the CA when it leads. Once the cluster has a CA, the setting has no effect.",
        otherwise="`false`; with `-dev`, `true`",
    ),
    Stored(
        "connect.ca_provider",
        "Where a new CA keeps its keys: `consul` (in the cluster itself), `pkcs11` (in an HSM) or `vault`. The "
        "setting does not change an existing CA.",
        otherwise="`consul`",
    ),
    Stored(
        "connect.ca_config",
        "The first [configuration of a new CA](providers.md), such as lifetimes and key type. Once the CA exists, "
        "the setting only allows a change to the [files for Vault](../guides/vault.md#use-a-token-file) that it names.",
        shape=Shape.OPEN_TABLE,
    ),
    Local(
        "connect.file_dir",
        "The directory with the files that the configuration for Vault may name, such as a token file. Without this "
        "setting, that configuration can name no files.",
    ),
    Local(
        "connect.pkcs11.module",
        "The absolute path of the PKCS#11 library with which this server reaches its [HSM](pkcs11.md#each-server).",
    ),
    Local("connect.pkcs11.token", "The label of the PKCS#11 token, which is the part of the HSM that holds the keys."),
    Local("connect.pkcs11.pin_file", "The absolute path of a file that contains the user PIN of the PKCS#11 token."),
    Local(
        "connect.pkcs11.sign_timeout",
        "How long the HSM may take for one signature. The maximum is `30s`. See [slow "
        "devices](pkcs11.md#slow-devices).",
        default=SIGN_TIMEOUT,
    ),
    Local(
        "connect.pkcs11.login_timeout",
        "How long the HSM may take for a login, or to find or destroy a key. The maximum is `60s`.",
        default=LOGIN_TIMEOUT,
    ),
    Local(
        "connect.pkcs11.key_timeout",
        "How long the HSM may take to generate a key. The maximum is `90s`.",
        default=KEY_TIMEOUT,
    ),
    Shared(
        "connect.authorize_default",
        "The answer when a proxy asks `/v1/agent/connect/authorize` whether one service may connect to another: "
        "`allow` or `deny`.",
        otherwise="the default policy of the ACLs",
    ),
    Shared(
        "default_intention_policy",
        "Another name for `connect.authorize_default`, which newer versions of Consul use.",
        spelling_of="connect.authorize_default",
    ),
    Stored(
        "acl.enabled",
        "Turns [access control](access-control.md) (ACLs) on in a new cluster. In an existing cluster, run `caserver "
        "acl enable` instead.",
        default=False,
    ),
    Stored(
        "acl.default_policy",
        "Whether a new cluster allows or denies a request for which no ACL rule exists: `allow` or `deny`.",
        default="allow",
    ),
    Local(
        "acl.down_policy",
        "How the server checks tokens while it has no leader. With `extend-cache`, it uses its own copy of the "
        "tokens. With `deny`, it refuses the requests.",
        default="extend-cache",
    ),
    Shared(
        "acl.tokens.initial_management",
        "A UUID that becomes the first management token. A management token allows every request.",
    ),
    Shared(
        "acl.tokens.initial_management_sha256",
        "The SHA-256 hash of the first management token, in hex. Use it instead of `initial_management` to keep the "
        "token itself off the server.",
        spelling_of="acl.tokens.initial_management",
    ),
    Shared("acl.tokens.master", "An older name for `initial_management`.", spelling_of="acl.tokens.initial_management"),
    Local(
        "acl.tokens.agent",
        "Has no effect, because servers need no token. It is accepted so that files written for Consul load.",
    ),
    Shared(
        "audit.file",
        "The absolute path of the file for the [audit trail](security.md#audit-trail), or `stdout`.",
        otherwise="no audit trail",
    ),
    Shared(
        "audit.required",
        "Hands out a leaf only after its line in the audit trail was written. If the audit trail cannot be written, "
        "clients get no new leaves.",
        default=False,
    ),
)
SETTINGS = (*CLUSTER_SETTINGS, *HTTP_SETTINGS, *CA_SETTINGS)

SHARED_KEYS = shared_keys(SETTINGS)
DEFAULTS = defaults_of(SETTINGS)
KEYS = Keys(
    scalars=keys_of(SETTINGS, Shape.VALUE, Shape.LIST, Shape.DENY_LIST),
    lists=keys_of(SETTINGS, Shape.LIST, Shape.DENY_LIST),
    open_tables=keys_of(SETTINGS, Shape.OPEN_TABLE),
    renamed=RENAMED,
    deny_lists=keys_of(SETTINGS, Shape.DENY_LIST),
)
