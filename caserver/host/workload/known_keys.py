"""Every setting of the workload agent, with its meaning and its default. ``settings`` reads and checks the values."""

from __future__ import annotations

from caserver.common.settings.log_settings import LOG_SETTINGS
from caserver.common.text.setting import Setting, Shape

AGENT_SETTINGS = (
    Setting(
        "join_file",
        "A file that contains the join string or the machine string from `caserver invite`. The workload agent needs this file only until "
        "the host has joined. It also needs `state_dir`.",
    ),
    Setting(
        "state_dir",
        "The directory in which a host that joins keeps its host key, the addresses of the servers and their CA. With "
        "`state_dir`, you need no token, `servers` or `ca_file`.",
    ),
    Setting(
        "jwt_command",
        "A command that prints a JWT of this machine's platform, for a [machine string](../guides/machines.md) in "
        "`join_file`. The output may be JSON that contains the JWT. The flag is `-jwt-command`.",
    ),
    Setting("jwt_file", "A file that contains this JWT, instead of `jwt_command`. The flag is `-jwt-file`."),
    Setting(
        "servers",
        "The addresses of the servers. The workload agent uses one server. Each agent has its own random order: it changes "
        "to its next server after a failure, and returns to its first one after 10 to 30 minutes without a change of the roots.",
        otherwise="after a join, the servers of the cluster; otherwise `CASERVER_HTTP_ADDR`",
        shape=Shape.LIST,
    ),
    Setting(
        "ca_file",
        "A PEM file with the CA that has signed the HTTPS certificates of the servers.",
        otherwise="`CASERVER_CACERT`, or the CAs of the system",
    ),
    Setting(
        "token_file",
        "A file that contains an ACL token, for a host that does not join. The workload agent reads the file again "
        "for each request.",
        otherwise="`CASERVER_HTTP_TOKEN_FILE`",
    ),
    Setting(
        "login",
        "A block with `auth_method` and `bearer_token_file`, instead of a token. The workload agent [logs "
        "in](access-control.md#auth-methods) at this auth method with the JWT in this file.",
    ),
    Setting(
        "join",
        "A block with `token_file` and `key_file`, to join with a join token, which is only the secret part of a join "
        "string. You must then set `servers` and `ca_file` yourself. The workload agent creates a new host key in `key_file` for each "
        "join token.",
    ),
    Setting(
        "socket",
        "The path of a Unix socket that is shared by all services with a `user`. Only root should be able to write to "
        "the directory of the socket.",
    ),
    Setting(
        "metrics_addr",
        "The address and port on which the workload agent serves [`/metrics` and "
        "`/ready`](metrics.md#workload-agents), such as `127.0.0.1:8510`.",
    ),
    Setting(
        "trust_domain",
        "The workload agent accepts certificates only from this trust domain, so it never changes to another CA by "
        "mistake. The flag is `-trust-domain`. Without this setting, a new host trusts the first CA that signs a leaf "
        "for it.",
        otherwise="the trust domain of the first leaf",
    ),
    Setting(
        "state_file",
        "The file in which the workload agent keeps leaves, private keys and roots for its next start. Only the "
        "workload agent should have access to the directory of this file.",
        otherwise="a file in `state_dir`; otherwise `.caserver.state` in the first `directory`, or `.NAME.state` beside the first socket",
    ),
    Setting(
        "holder",
        "The name under which the servers list this workload agent as a [holder](../guides/concepts.md), such as the "
        "name of its Kubernetes node. A host that joins has a name already, and must not set this. The flag is "
        "`-holder`.",
        otherwise="the address of the host",
    ),
    Setting(
        "ephemeral",
        "Set this for a sidecar, whose services end when the workload agent ends. After SIGTERM, rotations no longer "
        "wait for this workload agent, and each start gets new leaves. `holder` must then be unique, and its default "
        "is the host name. With `jwt_command` or `jwt_file`, set this for a machine of an autoscaling group: rotations no "
        "longer wait for the machine after it has shut down. The flag is `-ephemeral`.",
        default=False,
    ),
    Setting(
        "workload",
        "One block for each service of this host. The label of the block is the name of the service.",
        otherwise="required",
    ),
    *LOG_SETTINGS,
)
# The keys in a ``workload`` block.
SERVICE_SETTINGS = (
    Setting(
        "user",
        "The Unix user that runs the service. This user owns the files and the `socket` of the service. At the shared "
        "socket, the processes of this user get the leaf of this service.",
        otherwise="the user of the workload agent owns the files",
    ),
    Setting(
        "group",
        "The Unix group that owns the files and the `socket` of the service. Members of the group may open that "
        "socket.",
    ),
    Setting(
        "socket",
        "The path of a Unix socket that serves only this service. Only the `user` and the `group` of the service can "
        "open it.",
    ),
    Setting(
        "directory",
        "The directory into which the workload agent writes the certificate, key and roots of the service. On the way "
        "there, it does not follow symbolic links in directories of other users.",
    ),
    Setting("key_mode", "The file permissions of the files that contain the private key.", default="0600"),
    Setting("exec", "A command that runs after the files have changed, usually to reload the program."),
    Setting(
        "exec_spread",
        "The longest delay before `exec` runs, up to `1h`, so that [replicas restart in "
        "turns](workload.md#restart-replicas-in-turns). It also applies to `exec_roots` while `exec_roots_spread` is `0s`.",
        default=0.0,
    ),
    Setting("exec_offset", "Gives this host a fixed turn within `exec_spread`.", otherwise="a random time"),
    Setting(
        "exec_roots",
        "A command that runs instead of `exec` when the roots have changed. Use it to restart [programs that read "
        "roots only at their start](workload.md#programs-that-read-roots-only-at-their-start).",
    ),
    Setting(
        "exec_roots_spread",
        "The longest delay before `exec_roots` runs, up to `1h`. The delay keeps the hosts of one service from "
        "restarting at the same moment.",
        default=0.0,
    ),
    Setting(
        "exec_roots_offset",
        "Gives this host a fixed turn within `exec_roots_spread`. For three hosts and a spread of `3m`, use `0s`, "
        "`1m` and `2m`.",
        otherwise="a random time",
    ),
    Setting(
        "self_reload",
        "Says that the program [reads its files by itself](workload.md#programs-that-need-no-reload), as curl does, so it "
        "needs no `exec`. This is not a check. The flag is `-self-reload`.",
        default=False,
    ),
    Setting(
        "check",
        "The address and port of the running program, such as `127.0.0.1:8443`. The workload agent connects there to "
        "[check that the program has loaded the new files](workload.md#check-the-running-program). The flag is "
        "`-check`. The check needs `directory`, `state_dir` or `state_file`, because it keeps former leaves there.",
    ),
    Setting(
        "pkcs12_password_file",
        "A file that contains a password. With this setting, the workload agent also writes `keystore.p12` and "
        "`truststore.p12`, protected by this password. The password must be one line of printable ASCII, without a "
        "byte order mark.",
    ),
    Setting(
        "bundle_endpoint",
        "An address and port, such as `0.0.0.0:8443`. The workload agent [serves the trust bundle to "
        "partners](workload.md#bundle-endpoint) there, and identifies itself with the leaf of this service.",
    ),
)
