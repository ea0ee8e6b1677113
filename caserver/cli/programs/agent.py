"""Commands for one server: ``server``, ``validate``, ``reload``, ``keygen`` and ``version``."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.calls.api import API, api_flags, client_settings
from caserver.cli.files.seal_flags import SEAL_FLAGS, sealing_of
from caserver.cli.files.secret_files import to_stored
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError, options
from caserver.cli.frame.garbage import loading
from caserver.cli.printers.output import complain, format_flag, listed_faults, say, show
from caserver.cli.printers.results import conclude
from caserver.cli.programs.consul_flags import consul_flags
from caserver.common.environment import SystemClock, SystemEntropy
from caserver.common.text.fields import Fault, Secret, fault_text, fold
from caserver.errors import InvalidConfig

if TYPE_CHECKING:
    from caserver.server.config.agent_config import AgentConfig, ConnectSettings

SOURCES = (
    Flag(
        "config-file",
        "Configuration file (*.hcl or *.json), or a directory of such files. Later files override earlier ones.",
        takes=Takes.VALUES,
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "config-dir",
        "Directory whose *.hcl and *.json files are read in alphabetical order.",
        takes=Takes.VALUES,
        placeholder="path",
        list_of="config-file",
        kind=Kind.READ,
    ),
    Flag(
        "config-format",
        "Format of the configuration files, hcl or json, whatever their names. Directories are then read completely.",
        placeholder="hcl|json",
        key="config_format",
        kind=Kind.WORD,
    ),
)
_SETTINGS = (
    Flag(
        "advertise",
        "Address of a single server in answers to clients. The default is -bind.",
        key="advertise_addr",
        kind=Kind.ADDRESS,
    ),
    Flag(
        "allow-write-http-from",
        "Network that may send write requests, such as 10.0.0.0/8. The default is any.",
        takes=Takes.VALUES,
        placeholder="network",
        key="http_config.allow_write_http_from",
        kind=Kind.WORD,
    ),
    Flag(
        "bind",
        "Address for the other servers. The default is that of the peer block.",
        key="bind_addr",
        kind=Kind.ADDRESS,
    ),
    Flag("client", "Address of the HTTP API. The default is 127.0.0.1.", key="client_addr", kind=Kind.ADDRESS),
    Flag(
        "data-dir",
        "Directory for the log and snapshots of this server.",
        placeholder="path",
        key="data_dir",
        kind=Kind.WRITE,
    ),
    Flag(
        "datacenter",
        "Name of the datacenter, which is part of every SPIFFE ID. The default is dc1.",
        key="datacenter",
        kind=Kind.WORD,
    ),
    Flag(
        "dev",
        "Start a single server for experiments. It has a CA at once and keeps everything in memory.",
        takes=Takes.NOTHING,
        key="dev",
    ),
    Flag(
        "forward-port",
        "Port for forwarded requests. The default is forward_port of the peer block, otherwise 8303.",
        placeholder="port",
        key="ports.forward",
        kind=Kind.NUMBER,
    ),
    Flag(
        "hcl",
        "Configuration text, such as 'connect { enabled = true }'. It overrides everything else. Do not pass secrets this "
        "way: other users can see them in the process list.",
        takes=Takes.VALUES,
        key="hcl",
        kind=Kind.TEXT,
    ),
    Flag(
        "http-port",
        "Port of the HTTP API. The default is 8500; -1 turns it off.",
        placeholder="port",
        key="ports.http",
        kind=Kind.NUMBER,
    ),
    Flag(
        "https-port",
        "Port of the HTTPS API. The default is 8501 if there is a certificate.",
        placeholder="port",
        key="ports.https",
        kind=Kind.NUMBER,
    ),
    Flag("log-json", "Write the log as JSON.", takes=Takes.NOTHING, key="log_json"),
    Flag(
        "log-level",
        "Log level: trace, debug, info, warn or error. The default is info.",
        key="log_level",
        kind=Kind.WORD,
    ),
    Flag("node", "Name of this server. The default is the host name.", key="node_name", kind=Kind.WORD),
    Flag(
        "rejoin",
        "Join a running cluster with an empty data_dir. A server that has lost its data votes again when it has caught up; a "
        "new one also needs `caserver cluster add`. The setting join_existing does the same, and can stay.",
        takes=Takes.NOTHING,
        key="rejoin",
    ),
    Flag(
        "restore",
        "Start a new cluster from this backup of caserver, or snapshot of Consul. Give every server the same file. It has no effect if data_dir has data.",
        placeholder="path",
        kind=Kind.READ,
    ),
    Flag(
        "server-port",
        "Port for Raft. The default is server_port of the peer block, otherwise 8300.",
        placeholder="port",
        key="ports.server",
        kind=Kind.NUMBER,
    ),
)
_FORMAT = format_flag("text", "json")
_CONSUL = tuple(sorted(consul_flags(), key=lambda flag: flag.name))
_AGENT_FLAGS = (
    ("Options (every setting can also be a variable: CASERVER_PORTS_HTTP sets ports.http)", (*SOURCES, *_SETTINGS)),
    ("Flags of Consul", _CONSUL),
)


def load(
    parsed: Parsed,
    environ: Mapping[str, str],
    extra: Sequence[str] = (),
    *,
    initialized: bool = False,
    check_expiry: bool = False,
) -> AgentConfig:
    """Read the configuration from flags, files (``extra`` are the last ones) and environment; InvalidConfig for faults.

    The CA configuration must be able to initialize a cluster, unless it is ``initialized`` already. ``check_expiry``
    includes the validity period of the root, which an old cluster still has in its files.
    """
    # Imported here because they load the certificate library, which `version` does not need.
    from caserver.server.config.agent_config import AgentConfig  # noqa: PLC0415
    from caserver.server.config.listener_tls import check_files  # noqa: PLC0415

    flags = {
        flag.key: parsed.given[flag.name]
        for flag in (*SOURCES, *_SETTINGS, *_CONSUL)
        if flag.key and flag.name in parsed.given
    }
    if flags.get("config_format", "hcl") not in ("hcl", "json"):
        raise UsageError("-config-format must be either 'hcl' or 'json'")
    return AgentConfig.load(
        [*parsed.texts("config-file"), *extra],
        flags=flags,
        environ=environ,
        hostname=socket.gethostname(),
        check_ca=partial(_check_ca, environ=environ, initialized=initialized, check_expiry=check_expiry),
        check_tls=check_files,
    )


def load_to_run(parsed: Parsed, environ: Mapping[str, str]) -> AgentConfig:
    """Read the configuration of a server that is about to start.

    If its cluster is initialized, faults of the configured root and key are only warnings: they have no effect any more.
    """
    extra = parsed.arguments
    try:
        return load(parsed, environ, extra)
    except InvalidConfig as exc:
        config = load(parsed, environ, extra, initialized=True)
        # Imported here because they load the Raft engine, which only the agent needs.
        from msgspec import structs  # noqa: PLC0415

        from caserver.server.raft.storage.data_dir import cluster_of  # noqa: PLC0415

        cluster_id = None if config.data_dir is None else cluster_of(config.data_dir)
        if cluster_id is None:
            raise
        remark = f"ignored, because cluster {cluster_id} is initialized already"
        faults = [line.partition("; ")[0] for line in exc.detail.splitlines() if "ca_config" in line]  # no remedies
        return structs.replace(config, warnings=(*config.warnings, *(f"{fault} ({remark})" for fault in faults)))


def _check_ca(connect: ConnectSettings, *, environ: Mapping[str, str], initialized: bool, check_expiry: bool) -> None:
    """Raise InvalidConfig if ``ca_config`` is wrong or cannot initialize a cluster."""
    from caserver.pki.spiffe import cluster_id_from  # noqa: PLC0415 - as in ``load``
    from caserver.server.ca_settings.configuration import in_spelling_of, parse_initial  # noqa: PLC0415
    from caserver.server.providers.builtin.factory import initial_root_faults  # noqa: PLC0415
    from caserver.server.providers.registry import config_formats  # noqa: PLC0415

    spare_id = cluster_id_from(SystemEntropy().bytes(16))
    formats = config_formats(environ, connect.file_dir)
    configuration = parse_initial(connect.ca_provider, connect.ca_config, formats)
    found = []
    if not initialized:
        now = SystemClock().now()
        found = initial_root_faults(configuration, now=now, spare_id=spare_id, check_validity=check_expiry)
    for key, name in configuration.settings.files.items():
        if connect.file_dir is not None and not (connect.file_dir / name).exists():
            found.append(Fault(key, f'there is no "{name}" in {connect.file_dir}', "create it on every server"))
    if found:
        spelled = {fold(key): key for key in connect.ca_config}
        named = [replace(each, field=f"ca_config.{spelled.get(fold(each.field), each.field)}") for each in found]
        raise InvalidConfig(fault_text(in_spelling_of(connect.ca_config, named, formats[configuration.provider])))


def _agent(parsed: Parsed, environ: Mapping[str, str]) -> int:
    file = parsed.text("restore")
    if "restore" in parsed.given and not file:  # an unset variable must not create another CA
        raise UsageError("-restore needs the path of a snapshot")
    with loading():
        config = load_to_run(parsed, environ)
        # Imported here because it loads the Raft engine and the HTTP server.
        from caserver.server.daemon import daemon  # noqa: PLC0415
    return daemon.run(config, read=lambda: load_to_run(parsed, environ), restore=Path(file) if file else None)


def _validate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if not parsed.arguments and not parsed.texts("config-file"):
        raise CommandFailed("Must specify at least one config file or directory")
    try:
        warnings = _warnings(parsed, environ)
    except InvalidConfig as exc:
        conclude(parsed, {"Valid": False, "Faults": exc.detail.splitlines(), "Warnings": []})
        raise CommandFailed(listed_faults("Config validation failed:", exc)) from exc
    for warning in warnings:
        complain(f"Warning: {warning}")
    if not parsed.switch("quiet"):
        show(parsed, {"Valid": True, "Faults": [], "Warnings": list(warnings)}, lambda _: "Configuration is valid!")


def _warnings(parsed: Parsed, environ: Mapping[str, str]) -> Sequence[str]:
    """Check the files of a server or a workload agent, which their keys tell apart; InvalidConfig for faults."""
    from caserver.common.settings.sources import Keys, gather  # noqa: PLC0415 - as in ``load``
    from caserver.server.config.device_settings import missing_parts  # noqa: PLC0415

    try:
        config = load(parsed, environ, parsed.arguments, check_expiry=True)
    except InvalidConfig:
        paths = [*parsed.texts("config-file"), *parsed.arguments]
        again = [each for each in paths if os.path.isfile(each) or os.path.isdir(each)]  # noqa: PTH112, PTH113 - never raise
        keys = gather(again, flags={}, environ={}, keys=Keys((), (), ())).values.keys()  # a pipe cannot be read twice
        if keys & {"data_dir", "peer", "connect"} or not keys & {"workload", "servers", "join_file", "state_dir"}:
            raise
    else:
        return [*config.warnings, *missing_parts(config.connect.pkcs11, config.connect.ca_provider)]
    from caserver.host.workload.settings import read_settings  # noqa: PLC0415 - the files of a server do not need it

    return read_settings(paths, client=client_settings(parsed, environ)).warnings


def _keygen(parsed: Parsed, _: Mapping[str, str]) -> None:
    from caserver.server.keys.keyring import generate_secret  # noqa: PLC0415 - loads the certificate library

    (line,) = to_stored([Secret(generate_secret(SystemEntropy()))], sealing_of(parsed), "No secret was made")
    say(line.reveal())


def _reload(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ, one_server=True).call("Error reloading", "PUT", "/v1/agent/reload")
    found = answer.json() if answer.body else {"Changed": [], "Kept": []}  # a Consul agent sends no body
    lines = ["Configuration reload triggered"]
    lines += [f"Now in force: {', '.join(found['Changed'])}"] if found["Changed"] else []
    lines += [f"Not in force: {kept['Setting']}; {kept['Remedy']}" for kept in found["Kept"]]
    show(parsed, found, lambda _: "\n".join(lines))
    # A server before 0.3.0 names this setting because only a restart applies a new secret.
    if any(kept["Setting"] == "cluster_secret" and not kept["Remedy"].startswith("restart") for kept in found["Kept"]):
        raise CommandFailed(
            "Do not restart this server: it has not opened the secret of its next start. Repair the cause, and reload again. "
            "If the sealing key has changed or is gone, run `caserver secret seal` on the server"
        )


def _version(parsed: Parsed, _: Mapping[str, str]) -> None:
    from importlib.metadata import version  # noqa: PLC0415 - loads slowly, and only this command needs it

    show(parsed, {"Version": version("caserver")}, lambda found: f"caserver v{found['Version']}")


COMMANDS = (
    Command(
        words="server",
        description="Run a server of the certificate authority until it is interrupted.",
        example="caserver server -config-file=/etc/caserver/node1.hcl",
        flags=_AGENT_FLAGS,
        run=_agent,
    ),
    Command(
        words="validate",
        usage="[options] FILE_OR_DIRECTORY...",
        arguments=Kind.READ,
        description="Check a configuration without starting a server. The command reads files, options and environment as "
        "`caserver server` does, and reports all faults at once. It also checks the files of a workload agent.",
        example="caserver validate /etc/caserver/node1.hcl",
        flags=(
            ("Output", (Flag("quiet", "Print nothing if the configuration is valid.", takes=Takes.NOTHING), _FORMAT)),
            *_AGENT_FLAGS,
        ),
        run=_validate,
    ),
    Command(
        words="keygen",
        usage="[options]",
        flags=options(*SEAL_FLAGS),
        description="Generate a cluster secret. Every server of the cluster needs this secret, and nobody else may have it.",
        run=_keygen,
    ),
    Command(
        words="reload",
        description="Reload the configuration and TLS files of a running server. SIGHUP does the same. The output names the changed "
        "settings and those that need a restart. If anything has a fault, nothing changes. The command also fails if the "
        "server has not opened its sealed secret; the other settings are then in force.",
        flags=api_flags(_FORMAT),
        run=_reload,
    ),
    Command(
        words="version",
        usage="",
        description="Print the version.",
        flags=options(_FORMAT),
        run=_version,
    ),
)
