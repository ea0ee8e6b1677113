"""The verb ``workload``: the agent on the host of services, which gives them their certificates."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.calls.api import API_FLAGS, client_settings, ignored_token_variable, token_file
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.garbage import loading
from caserver.client.client import variable, variable_in_use

if TYPE_CHECKING:
    from caserver.host.workload.settings import Settings

EXEC_FLAGS = (
    Flag(
        "exec",
        "Command to run after each change of the files, such as 'nginx -s reload'. It is started without a shell.",
        key="exec",
        kind=Kind.COMMAND,
    ),
    Flag(
        "exec-spread",
        "Longest time that -exec waits, such as 3m, so that replicas do not restart together. The default is 0s.",
        key="exec_spread",
        kind=Kind.DURATION,
    ),
    Flag(
        "exec-offset",
        "Time of this host within -exec-spread, such as 1m. Give each replica its own. The default is random.",
        key="exec_offset",
        kind=Kind.DURATION,
    ),
    Flag(
        "exec-roots",
        "Command to run in place of -exec when the roots change, for a program that reads them only at its start.",
        key="exec_roots",
        kind=Kind.COMMAND,
    ),
    Flag(
        "exec-roots-spread",
        "Longest time that -exec-roots waits, such as 3m. The default is that of -exec-spread.",
        key="exec_roots_spread",
        kind=Kind.DURATION,
    ),
    Flag(
        "exec-roots-offset",
        "Time of this host within the spread, such as 1m. Give each member of a cluster its own. The default is random.",
        key="exec_roots_offset",
        kind=Kind.DURATION,
    ),
    Flag(
        "check",
        "Address at which the program accepts TLS, such as 127.0.0.1:8443. The agent looks there whether it has its new files.",
        placeholder="host:port",
        key="check",
        kind=Kind.ADDRESS,
    ),
)
SELF_RELOAD = Flag(
    "self-reload",
    "The program reads new files by itself, as curl does, so it needs no reload. The agent does not check that.",
    takes=Takes.NOTHING,
    key="self_reload",
)
MACHINE_FLAGS = (
    Flag(
        "jwt-command",
        "Command that prints a JWT of this machine's platform, for a machine string. It is started without a shell, in the directory /.",
        key="jwt_command",
        kind=Kind.COMMAND,
    ),
    Flag("jwt-file", "File with that JWT, in place of -jwt-command.", placeholder="path", kind=Kind.READ),
    Flag(
        "ephemeral",
        "Tell the servers when this machine or sidecar shuts down, so that rotations no longer wait for it.",
        takes=Takes.NOTHING,
        key="ephemeral",
    ),
)
_SERVICE = (
    Flag(
        "service", "Name of a service that runs on this host. Describe several services in a file.", kind=Kind.SERVICE
    ),
    Flag(
        "out",
        "Directory for its files: cert.pem, key.pem, roots.pem and combined.pem.",
        placeholder="path",
        kind=Kind.WRITE,
    ),
    *EXEC_FLAGS,
    SELF_RELOAD,
    Flag(
        "socket",
        "Socket for the SPIFFE Workload API and Envoy's SDS. Only your own user can open it.",
        placeholder="path",
        kind=Kind.SOCKET,
    ),
    Flag("once", "Get a new certificate, write the files, run the command, and end.", takes=Takes.NOTHING),
)
_AGENT = (
    Flag(
        "config-file",
        "Configuration file (*.hcl or *.json), or a directory of such files. Flags override it.",
        takes=Takes.VALUES,
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "holder",
        "Name of this agent in plans, such as that of its node. The default is its address.",
        key="holder",
        kind=Kind.WORD,
    ),
    Flag("log-json", "Write the log as JSON.", takes=Takes.NOTHING, key="log_json"),
    Flag(
        "log-level",
        "Log level: trace, debug, info, warn or error. The default is info.",
        key="log_level",
        kind=Kind.WORD,
    ),
    Flag(
        "metrics-addr", "Address with port for Prometheus. The default is none.", key="metrics_addr", kind=Kind.ADDRESS
    ),
    Flag(
        "trust-domain",
        "Accept only this trust domain. The default is that of the first leaf.",
        key="trust_domain",
        kind=Kind.TRUST_DOMAIN,
    ),
)
_API = (
    Flag(
        "join-file",
        "File with the join string or the machine string of `caserver invite`. Needed once.",
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "state-dir",
        "Directory in which a host that joins keeps its key, servers and certificates.",
        placeholder="path",
        kind=Kind.WRITE,
    ),
    *MACHINE_FLAGS,
    Flag(
        "http-addr",
        "Address of a server: host:port, a URL or unix:///path. The others are used when one fails. Also CASERVER_HTTP_ADDR.",
        takes=Takes.VALUES,
        placeholder="address",
        key="servers",
        kind=Kind.ADDRESS,
    ),
    *(each for each in API_FLAGS if each.name not in ("datacenter", "http-addr", "stale")),
)


def _read(parsed: Parsed, environ: Mapping[str, str]) -> Settings:
    """Read files, flags and environment; InvalidConfig names every fault."""
    from msgspec.structs import replace  # noqa: PLC0415 - loads slowly

    from caserver.host.workload.settings import read_settings  # noqa: PLC0415 - loads the certificate library

    flags = {each.key: parsed.given[each.name] for each in (*_AGENT, *_API) if each.key and each.name in parsed.given}
    flags |= _paths(
        parsed,
        {
            "ca_file": "ca-file",
            "token_file": "token-file",
            "join_file": "join-file",
            "state_dir": "state-dir",
            "jwt_file": "jwt-file",
        },
    )
    workload: dict[str, object] = {**_paths(parsed, {"directory": "out", "socket": "socket"})}
    workload |= {each.key: parsed.text(each.name) for each in EXEC_FLAGS if parsed.text(each.name)}
    if SELF_RELOAD.name in parsed.given:
        workload[SELF_RELOAD.key] = parsed.switch(SELF_RELOAD.name)
    service = parsed.text("service")
    if workload and not service:
        raise UsageError("-out, -socket, -exec, -exec-roots, -self-reload and -check need -service")
    settings = read_settings(
        parsed.texts("config-file"),
        flags=flags,
        workloads={service: workload} if service else {},
        token_file=token_file(parsed, environ),
        token_variable=variable_in_use(environ, "HTTP_TOKEN_FILE"),
        client=client_settings(parsed, environ),
        must_run=True,
    )
    if parsed.text("token") and settings.access.credentials is not None:
        warning = "-token is ignored, because token_file, login, join or state_dir is set; remove one of them"
        return replace(settings, warnings=(*settings.warnings, warning))
    if settings.access.credentials == Path(variable(environ, "HTTP_TOKEN_FILE")):
        return replace(settings, warnings=(*settings.warnings, *ignored_token_variable(environ)))
    return settings


def _paths(parsed: Parsed, flags: Mapping[str, str]) -> dict[str, str]:
    """Return the absolute paths in ``flags``, by key of the configuration."""
    return {key: str(Path(parsed.text(flag)).absolute()) for key, flag in flags.items() if parsed.text(flag)}


def _workload(parsed: Parsed, environ: Mapping[str, str]) -> int:
    with loading():
        # Imported here because it loads asyncio and the certificate library.
        from caserver.host.workload import process  # noqa: PLC0415
    places = (
        *parsed.texts("config-file"),
        parsed.text("out"),
        parsed.text("socket"),
    )  # they outlast a change of services
    mark = "\0".join(os.path.normpath(Path(each).absolute()) for each in places if each)
    return process.run(partial(_read, parsed, environ), environ, once=parsed.switch("once"), mark=mark)


COMMANDS = (
    Command(
        words="workload",
        description="Run the workload agent, which renews the certificates of this host. Private keys are "
        "made on this host. `caserver help workload` explains the files, the sockets and the configuration.",
        example="caserver workload -join-file=web.join -state-dir=/var/lib/caserver-workload -service=web -out=/etc/nginx/tls "
        "-exec='nginx -s reload'",
        flags=(("For one service", _SERVICE), ("Options", _AGENT), ("Servers of the certificate authority", _API)),
        run=_workload,
        keeps_running=lambda parsed: not parsed.switch("once"),
    ),
)
