"""The flags that ``init``, ``install`` and ``uninstall`` read."""

from __future__ import annotations

from caserver.cli.files.init_texts import FORMER
from caserver.cli.frame.flags import Flag, Kind, Takes
from caserver.cli.programs.workload import EXEC_FLAGS, MACHINE_FLAGS, SELF_RELOAD

CLUSTER_FLAGS = (
    Flag(
        "datacenter",
        "Name of the datacenter, a part of every SPIFFE ID. The default is dc1.",
        key="datacenter",
        kind=Kind.WORD,
    ),
    Flag(
        "name",
        "Further name for HTTPS, such as that of a load balancer.",
        takes=Takes.VALUES,
        key="tls.names",
        kind=Kind.HOST,
    ),
    Flag(
        "https-port", "Port of the API. The default is 8501.", placeholder="port", key="ports.https", kind=Kind.NUMBER
    ),
    Flag(
        "http-port",
        "Port of the API on loopback. The default is 8500.",
        placeholder="port",
        key="ports.http",
        kind=Kind.NUMBER,
    ),
    Flag(
        "server-port", "Port for Raft. The default is 8300.", placeholder="port", key="ports.server", kind=Kind.NUMBER
    ),
    Flag(
        "forward-port",
        "Port for forwarded requests. The default is 8303.",
        placeholder="port",
        key="ports.forward",
        kind=Kind.NUMBER,
    ),
)
NEW_CA_FLAGS = (
    Flag(
        "domain",
        "Give each leaf SERVICE.NAME as its DNS name and common name, which ordinary clients and databases check.",
        placeholder="name",
        kind=Kind.HOST,
    ),
    Flag(
        "trust-domain",
        "Name of the CA in every SPIFFE ID, such as example.org. It cannot change later. The default is UUID.consul.",
        placeholder="name",
        kind=Kind.WORD,  # as exact as the setting, because the name is for ever
    ),
)
RESTORE_FLAG = Flag("restore", "Backup from which the servers begin.", placeholder="path", kind=Kind.READ)
SECRET_FLAG = Flag(
    "secret-file",
    "File with the secret of the lost cluster.",
    placeholder="path",
    key="cluster_secret_file",
    kind=Kind.READ,
)
FORMER_FLAG = Flag(
    "former-secrets",
    f"A file of secrets, such as {FORMER}, for a backup from before a change of the secret. The servers get only the present secret.",
    placeholder="path",
    kind=Kind.READ,
)

NO_START = Flag("no-start", "Neither enable nor start the server, for a recovery.", takes=Takes.NOTHING)
HOST_FLAGS = (
    Flag(
        "join-file",
        "File with the join string or the machine string, or - for standard input. Only the first run needs it.",
        placeholder="path",
        kind=Kind.INPUT,
    ),
    Flag(
        "ca-file",
        "CA of the servers, if they have your own HTTPS certificates. It is copied.",
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag("service", "Name of a service that runs on this host.", kind=Kind.SERVICE),
    Flag(
        "out",
        "Directory for its files, such as /run/caserver/web.",
        placeholder="path",
        key="directory",
        kind=Kind.WRITE,
    ),
    Flag(
        "socket",
        "Socket for the SPIFFE Workload API and Envoy's SDS. Only root and the user of -user can open it.",
        placeholder="path",
        key="socket",
        kind=Kind.SOCKET,
    ),
    Flag(
        "user",
        "User that owns the files and the socket, such as postgres. The default is root.",
        placeholder="name",
        key="user",
        kind=Kind.WORD,
    ),
    Flag(
        "reload",
        "Unit of systemd to reload after each change of the files, such as nginx. A unit that cannot reload is "
        "restarted. Use it in place of -exec.",
        placeholder="unit",
        kind=Kind.WORD,
    ),
    SELF_RELOAD,
    *EXEC_FLAGS,
    *MACHINE_FLAGS,
)

ERASE = Flag("erase", "Also delete keys, settings, data, backups and the audit trail.", takes=Takes.NOTHING)
