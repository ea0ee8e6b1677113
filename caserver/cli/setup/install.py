"""The verb ``install``: set up a server, or the workload agent, as a unit of systemd."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from caserver.cli.files.places import (
    AGENT,
    ARGS,
    BACKUPS,
    CA_FILE,
    CONFIGS,
    DATA,
    LOGROTATE,
    LOGS,
    MACHINE_STRING,
    RUNTIME,
    SECRET,
    SETTINGS,
    STATE,
    UNITS,
    WORKLOAD,
)
from caserver.cli.files.secret_files import key_ids, text_of
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Kind, Parsed, UsageError
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import ADMIN_SHELL, HERE, next_command
from caserver.cli.programs.server_config import load
from caserver.cli.programs.workload import MACHINE_FLAGS, SELF_RELOAD
from caserver.cli.setup.flags import (
    HOST_FLAGS,
)
from caserver.cli.setup.init_report import add_command
from caserver.cli.setup.install_hsm import plan_hsm
from caserver.cli.setup.install_machine import machine_settings, machine_string, plan_machine_string
from caserver.cli.setup.install_proxy import plan_proxy
from caserver.cli.setup.install_wait import wait_for_cluster
from caserver.cli.setup.installed import Installed, joined_host
from caserver.cli.setup.machine import Machine, unit_word
from caserver.cli.setup.seal_unit import plan_seal
from caserver.client import ClientError, ClientSettings
from caserver.client.join_file import read_invitation
from caserver.common.file_types import exists, is_dir
from caserver.common.join_string import Invitation, parse_invitation
from caserver.common.programs import directory_problem, split_command, without_values
from caserver.common.settings.document import hcl_string, parse_hcl
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import last_argument
from caserver.common.text.text_files import read_certificates, read_text
from caserver.errors import Corrupt
from caserver.host.workload.joining import former_host, has_joined, join_with, was_applied
from caserver.host.workload.settings import Settings, read_settings
from caserver.pki.spiffe import service_name
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.interfaces import local_interfaces
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.file_keys import unverified
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.keys.sealed_secret.lines import is_sealed
from caserver.server.raft.storage.data_dir import Marker
from caserver.server.raft.storage.file_names import FIRST_STATE, MARKER_FILE

_LAYOUT = {"data": DATA, "cluster_secret": SECRET, "audit.log": f"{LOGS}/audit.log", "backups": BACKUPS}
_PORT_MIN = 1024
_PRIVATE = ("/tmp", "/var/tmp", "/dev")  # noqa: S108 - each unit has its own
_HIDDEN = ("/root", "/home", "/run/user", *_PRIVATE)  # from a server
_SYSTEMD_MIN = 247  # the version of systemd that brought ProtectProc=
_PLACES = frozenset({"directory", "socket"})
_STANDARD_INPUT = "standard input"


def _backup_in(folder: Path) -> Path | None:
    """Return the backup that ``init -restore`` has put into a folder, unless the folder has other data."""
    file = folder / "data" / FIRST_STATE
    return file if [*file.parent.glob("*")] == [file] else None


def _plan_backup(machine: Machine, backup: Path) -> None:
    """Plan the copy from which an empty server begins."""
    if any(machine.at(DATA).glob(MARKER_FILE)):
        complain(f"Warning: ignored {backup}, because {DATA} has data; to restore it, see `caserver help restore`")
    else:
        machine.write(f"{DATA}/{backup.name}", backup.read_bytes(), 0o600, "caserver:caserver", shown=str(backup))


def _installed_text(folder: Path, config: AgentConfig) -> str:
    """Return agent.hcl with the paths of the unit; CommandFailed if a part of the folder would be lost."""
    text, backup = read_text(folder / "agent.hcl"), _backup_in(folder)
    if config.data_dir and config.data_dir != Path(DATA) and any(config.data_dir.glob("*")) and not backup:
        raise CommandFailed(
            f"{config.data_dir} has data, so this server has run in place. To keep its CA, stop it and move the data to "
            f"{DATA}; otherwise delete the data. Move audit.log and backups out of the folder, too"
        )
    contents = {each.name for each in folder.iterdir() if not is_dir(each) or any(each.iterdir())}
    if further := sorted(contents - {"agent.hcl", "cluster_secret", backup and "data"}):
        remedy = "move them away, such as to /etc/caserver, and name them in agent.hcl by their absolute paths"
        raise CommandFailed(f"{folder} has files that install does not copy: {', '.join(further)}; {remedy}")
    for name, path in _LAYOUT.items():
        text = text.replace(f'"${{dir}}/{name}"', f'"{path}"')
    if f'"{SECRET}"' not in text:
        raise CommandFailed(f'{folder}/agent.hcl: the unit needs cluster_secret_file = "${{dir}}/cluster_secret"')
    if left := re.search(r'(?m)^(?:[^"#/\n]|"[^"\n]*")*?("\$\{dir\}[^"]*")', text):
        raise CommandFailed(
            f"{folder}/agent.hcl: {left[1]} is in the folder, which install does not keep; write an absolute path"
        )
    for each in (config.data_dir, config.snapshot.dir, config.audit.file):
        if str(each).startswith("/") and not str(each).startswith((str(folder.resolve()), DATA, LOGS)):
            complain(f"Warning: the unit cannot write to {each}; add ReadWritePaths= with `systemctl edit caserver`")
    for port in (config.ports.http, config.ports.https, config.ports.server, config.ports.forward):
        if port and port < _PORT_MIN:
            complain(f"Warning: the unit cannot open port {port}; use {_PORT_MIN} or more in agent.hcl")
    return text


def _settings_files(machine: Machine) -> set[str]:
    """Return the names of the files that a server would read."""
    return {each.name for each in machine.at(CONFIGS).glob("*") if each.suffix in (".hcl", ".json")}


def _refuse_another_server(machine: Machine, config: AgentConfig, text: str) -> None:
    local = {str(each.address) for each in local_interfaces() if not each.address.is_loopback}
    here = [name for name, peer in config.peers.items() if peer.address in local]
    if here and config.node_name not in here:
        raise CommandFailed(f"this machine has the address of {here[0]}, not of {config.node_name}; give that folder")
    if (present := machine.read(SECRET)) is not None and not _has_secrets(present, config):
        remedy = "use the folder of that cluster; if its secret was changed, copy that file into the folder"
        raise CommandFailed(f"{SECRET} holds another secret, which the data and backups here need; {remedy}")
    found = machine.read(AGENT)
    if found not in (None, text):
        remedy = f"to keep that file, run `caserver install {SETTINGS}`; make changes in it, and restart caserver"
        raise CommandFailed(f"{AGENT} differs from the file in the folder; {remedy}")
    if found is None and (others := sorted(_settings_files(machine) - {"agent.hcl"})):
        remedy = "move them away, and put the settings that you need into agent.hcl of the folder"
        raise CommandFailed(f"/etc/caserver/conf.d has files of another configuration: {', '.join(others)}; {remedy}")
    if marker := machine.read(f"{DATA}/{MARKER_FILE}"):
        remedy = "use the folder of that server, or stop caserver and move the data away"
        try:
            node = _node_in(marker, config)
        except (ValueError, Corrupt) as exc:
            raise CommandFailed(f"{DATA} has data that the secret of this folder does not fit; {remedy}") from exc
        if node != config.node_name:
            raise CommandFailed(f"{DATA} has the data of server {node}, not of {config.node_name}; {remedy}")


def _has_secrets(text: str, config: AgentConfig) -> bool:
    """Return whether a file has the secrets of these settings, in any form."""
    with suppress(CommandFailed):
        return key_ids(map(Secret, text.split()), SECRET) == key_ids(config.cluster_secrets, SECRET)
    return False


def _node_in(marker: str, config: AgentConfig) -> str:
    """Return whose data is on the machine; ValueError or Corrupt if the secrets do not fit it.

    Root runs no command from a folder, so with a sealed secret this compares only key IDs. The server checks the MAC.
    """
    if config.sealing is None and (keyring := known_keyring(config)):
        return Marker.decode(marker.encode(), StorageKeys(keyring).for_file(MARKER_FILE)).node
    key, document = unverified(marker.encode())
    if key not in key_ids(config.cluster_secrets, SECRET):
        raise ValueError(key)
    return str(document.get("node"))


def _plan_secret(machine: Machine, config: AgentConfig) -> None:
    """Keep the form of a present secret, so that a plain folder does not undo `secret seal`.

    A sealed secret goes with its settings: those of the folder may have another key service, or none.
    """
    present = machine.read(SECRET)
    if present is None or (machine.read(AGENT) is None and any(is_sealed(Secret(each)) for each in present.split())):
        machine.file(SECRET, text_of(config.cluster_secrets), 0o600, shown="(secret)")


def _as_installed(machine: Machine, config: AgentConfig) -> AgentConfig:
    """Return settings whose commands run as the user of the unit, whoever owns the folder."""
    if config.sealing is None:
        return config
    return replace(config, sealing=replace(config.sealing, sources=(machine.at(AGENT),), data_dir=machine.at(DATA)))


def _refuse_second_ca(machine: Machine, settings: Installed) -> None:
    """Refuse to start an empty server beside the backups of a CA, unless it joins, restores or rejoins."""
    data, joins = settings.data_dir, settings.text("join_existing").lower() in ("true", "1")
    backups = [each for each in (*settings.texts("snapshot.dir"), BACKUPS) if any(machine.at(each).glob("*.snap"))]
    is_lost = backups and not any(any(machine.at(data).glob(each)) for each in (MARKER_FILE, FIRST_STATE))
    if is_lost and not joins and not re.search("-restore|-rejoin", machine.read(ARGS) or ""):
        remedy = (
            "if data_dir was changed or its disk is not mounted, correct the path or mount the disk; otherwise "
            "restore one, or rejoin the cluster: caserver help recovery; for a new CA, move the backups away"
        )
        raise CommandFailed(f"{data} is empty, but {backups[0]} has backups of a CA; {remedy}")


def _plan_unit(machine: Machine, settings: Installed) -> None:
    """Plan all of a server but its settings."""
    if machine.execute(["getent", "group", "caserver"])[0]:
        machine.command("groupadd", "--system", "caserver")
    if machine.execute(["getent", "passwd", "caserver"])[0]:
        machine.command(
            "useradd", "--system", "-M", "-g", "caserver", "-d", DATA, "-s", "/usr/sbin/nologin", "caserver"
        )
    machine.shipped("caserver.service", f"{UNITS}/caserver.service", user="caserver")
    for each in (DATA, BACKUPS, LOGS):
        machine.directory(each, 0o700, "caserver:caserver")
    machine.shipped("caserver.logrotate", LOGROTATE)
    plan_hsm(machine, settings)
    plan_seal(machine, settings)


def _install_again(machine: Machine, *, start: bool) -> None:
    """Install the unit for the settings that are on the machine already."""
    # The files are closed to a dry run without root, so this does not read them.
    has_settings = bool(_settings_files(machine))
    if not (has_settings and exists(machine.at(SECRET))):
        missing = SECRET if has_settings else f"a file in {CONFIGS}"
        raise CommandFailed(f"this machine lacks {missing}; give the folder that `caserver init` wrote")
    machine.require(*_HIDDEN, systemd=_SYSTEMD_MIN)
    settings = Installed.read(machine)
    if start:
        _refuse_second_ca(machine, settings)
    _plan_unit(machine, settings)
    machine.apply(restart=False, start=start)
    _conclude_server(machine, settings, is_ready=None)


def _conclude_server(machine: Machine, settings: Installed, *, is_ready: bool | None) -> None:
    """Print the JSON. A fact that the settings lack is null."""
    name = settings.text("node_name")
    address, port = settings.text(f"peer.{name}.address"), settings.text("ports.https")
    url = f"https://{ServerAddress(address, int(port))}" if address and port.isdecimal() else None
    machine.conclude(Server={"Name": name or None, "Address": address or None, "URL": url}, ClusterReady=is_ready)


def install_server(
    machine: Machine, folder: Path, *, start: bool = True, wait: Callable[[AgentConfig], bool | None] = lambda _: None
) -> None:
    """Install and start the server whose folder ``init`` wrote, or whose settings are in /etc/caserver.

    ``wait`` runs after the start of a server from a folder, and returns whether the cluster is ready.
    """
    machine.require_root()  # before the folder, which is closed to others
    if folder.resolve() in (machine.at(SETTINGS).resolve(), machine.at(CONFIGS).resolve()):
        _install_again(machine, start=start)
        return
    if not exists(folder / "agent.hcl"):
        raise CommandFailed(f"{folder} has no agent.hcl; give the folder of one server that `caserver init` wrote")
    config = load(Parsed(), {}, [str(folder / "agent.hcl")])
    text = _installed_text(folder, config)
    machine.require(*_HIDDEN, systemd=_SYSTEMD_MIN)
    _refuse_another_server(machine, config, text)
    backup, settings = _backup_in(folder), Installed.read(machine, planned=[] if machine.read(AGENT) else [text])
    if start and not (config.join_existing or backup):
        _refuse_second_ca(machine, settings)
    _plan_unit(machine, settings)
    if backup:  # before the settings, with which an empty server would create a CA
        _plan_backup(machine, backup)
    _plan_secret(machine, config)
    paths = "\n".join(f"${{dir}}/{name} -> {path}" for name, path in _LAYOUT.items())
    machine.file(AGENT, text, 0o640, "root:caserver", shown=f"{folder}/agent.hcl, with these paths:\n{paths}")
    machine.apply(restart=False, start=start)
    is_ready = None
    if start and not machine.dry_run:
        is_ready = wait(_as_installed(machine, config))
        if config.join_existing:
            command = add_command(config.node_name, ServerAddress(config.own_address, config.ports.server))
            machine.tell(f"If this server is new to the cluster, run with admin.env: {command}")
            machine.outcome.next.append(next_command(ADMIN_SHELL, command))
        machine.tell("When all servers run, check the cluster with: caserver doctor")
        machine.outcome.next.append(next_command(ADMIN_SHELL, "caserver doctor"))
    if not (machine.dry_run or exists(folder / "../admin.env")):  # a recovery needs the original
        machine.tell(
            f"This copy of the folder holds secrets, and the server does not need it: rm -r {last_argument(folder)}"
        )
        machine.outcome.next.append(next_command(HERE, f"rm -r {last_argument(folder.absolute())}"))
    _conclude_server(machine, settings, is_ready=is_ready)


def _literal(value: object) -> str:
    """Return a text, or a switch that is on, in HCL."""
    return hcl_string(value) if isinstance(value, str) else "true"


def _workload_file(
    machine: Machine, parsed: Parsed, block: Mapping[str, object], invitation: Invitation | None
) -> tuple[str, Settings]:
    """Return workload.hcl with the block of this service, and the settings for the join; InvalidConfig or CommandFailed."""
    found, service, ca_file = machine.read(WORKLOAD), parsed.text("service"), parsed.text("ca-file")
    text = found or f'# `caserver help workload` explains all settings.\nstate_dir = "{STATE}"\n'
    flags = {"state_dir": str(machine.at(STATE))} | ({"ca_file": str(Path(ca_file).absolute())} if ca_file else {})
    values = parse_hcl(WORKLOAD, text).values
    if values and values.get("state_dir") != STATE:
        raise CommandFailed(f'{WORKLOAD} lacks state_dir = "{STATE}"; edit that file, or move it away')
    paths = [str(machine.at(WORKLOAD))] if found else []
    further = machine_settings(parsed, invitation, values)
    settings = read_settings(paths, client=ClientSettings(), flags={**flags, **further}, workloads={service: block})
    for key, value in further.items():
        text = f"{text.rstrip()}\n{key:9} = {_literal(value)}\n"
    if ca_file:
        if values.get("ca_file", CA_FILE) != CA_FILE:
            raise CommandFailed(f"{WORKLOAD} names another ca_file; put the CA there, and leave out -ca-file")
        machine.file(CA_FILE, read_certificates(Path(ca_file)))
        text = text if "ca_file" in values else f'{text.rstrip()}\nca_file   = "{CA_FILE}"\n'
    known = values.get("workload")
    if not isinstance(known, dict) or service not in known:
        return f"{text.rstrip()}\n\nworkload {hcl_string(service)} {{\n{_lines(block)}}}\n", settings
    return _extended(text, service, known[service], block), settings


def _lines(block: Mapping[str, object]) -> str:
    return "".join(f"  {key:9} = {_literal(value)}\n" for key, value in block.items())


def _extended(text: str, service: str, present: Mapping[str, object], block: Mapping[str, object]) -> str:
    """Return workload.hcl with the settings that the block of a service lacks; CommandFailed if one has another value."""
    remedy = "edit its block and run `systemctl reload caserver-workload`, or delete the block and run install again"
    if differing := [key for key, value in block.items() if present.get(key, value) != value]:
        raise CommandFailed(f'{WORKLOAD} has "{service}" with another {" and ".join(differing)}; {remedy}')
    if not (missing := {key: value for key, value in block.items() if key not in present}):
        return text
    for start in re.finditer(rf'workload\s+"?{re.escape(service)}"?\s*\{{[ \t]*\r?\n?', text):  # or one in a comment
        extended = f"{text[: start.end()].rstrip()}\n{_lines(missing)}{text[start.end() :]}"
        blocks = parse_hcl(WORKLOAD, extended).values.get("workload")
        if isinstance(blocks, dict) and blocks.get(service) == {**present, **missing}:
            return extended
    raise CommandFailed(f'cannot add {" and ".join(missing)} to "{service}" in {WORKLOAD}; {remedy}')


def install_workload(machine: Machine, parsed: Parsed) -> None:
    """Join, add a service to the workload agent, and start it."""
    _refuse_control_characters(parsed)
    service, block = parsed.text("service"), _workload_block(parsed)
    machine.require(*_PRIVATE)
    invitation = _invitation(machine, parsed.text("join-file"))
    string = machine_string(invitation and invitation[0])
    switches = {SELF_RELOAD.key: True} if parsed.switch(SELF_RELOAD.name) else {}
    text, settings = _workload_file(machine, parsed, {**block, **switches}, invitation and invitation[0])
    service = service_name(service)  # it may be a SPIFFE ID
    machine.shipped("caserver-workload.service", f"{UNITS}/{machine.unit}.service", user="root")
    for key in sorted(block.keys() & _PLACES):
        _plan_write_access(machine, service, key, block[key])
    machine.edit(WORKLOAD, text, shown=_shown_settings(text))
    _warn_of_relative_paths(parsed)
    _require_unit(machine, parsed.text("reload"))
    if string is not None:
        plan_machine_string(machine, string)
    joined = invitation is not None and string is None and _join(machine, *invitation, settings)
    former_id = joined_host(machine)
    plan_proxy(machine, settings.access.client.proxy, has_machine_string=string is not None)
    machine.apply(restart=True, force=joined)  # unlike a reload, a start waits for the certificates
    if "directory" in block and not machine.dry_run:
        _require_certificate(machine, service, block["directory"])
    if any(each.service == service and each.lacks_reload for each in settings.workloads):
        _warn_of_missing_reload(parsed.text("service"), is_installed=not machine.dry_run)
    machine.conclude(
        HostID=joined_host(machine),
        Joined=STATE in machine.outcome.written or joined_host(machine) != former_id,
        Service=service,
        Directory=block.get("directory"),
        Socket=block.get("socket"),
    )


def _shown_settings(text: str) -> str:
    """Return workload.hcl for a dry run, without the values of variables in its commands."""
    return re.sub(r'"((?:\\.|[^"\\\n])*)"', lambda found: f'"{without_values(found[1])}"', text.rstrip())


def _warn_of_missing_reload(service: str, *, is_installed: bool) -> None:
    """A program that keeps its first files goes on accepting revoked clients, and later refuses all others."""
    verb, command = ("run", f"caserver install -service={service} ") if is_installed else ("add", "")
    complain(
        f"Warning: nothing reloads the program of {service}, so it may keep an expired leaf or a revoked root.\n"
        f"  To reload its unit of systemd after each change, {verb}:\n"
        f"    {command}-reload=UNIT\n"
        f"  If the program reads new files by itself, as curl does, {verb}:\n"
        f"    {command}-self-reload"
    )


def _warn_of_relative_paths(parsed: Parsed) -> None:
    for flag in HOST_FLAGS:
        words = split_command(parsed.text(flag.name), lambda _: None) if flag.kind is Kind.COMMAND else ()
        if words and (problem := directory_problem(words)):
            complain(f"Warning: -{flag.name}: {problem}; correct that in {WORKLOAD}")


def _refuse_control_characters(parsed: Parsed) -> None:
    for flag in HOST_FLAGS:
        if not parsed.text(flag.name).isprintable():
            raise UsageError(f"-{flag.name} has a control character")


def _workload_block(parsed: Parsed) -> dict[str, str]:
    """Return the text settings of the service for workload.hcl, with absolute paths."""
    block = {
        each.key: parsed.text(each.name)
        for each in HOST_FLAGS
        if each.key and each not in MACHINE_FLAGS and parsed.text(each.name)
    }
    if unit := parsed.text("reload"):
        if "exec" in block:
            raise UsageError("give either -reload or -exec")
        if not re.fullmatch(r"\w[\w@:.-]*", unit, re.ASCII):
            raise UsageError(f'-reload: "{unit}" is not the name of a unit; give one such as nginx, or use -exec')
        block["exec"] = f"systemctl try-reload-or-restart {unit}"
    return block | {key: str(Path(value).absolute()) for key, value in block.items() if key in _PLACES}


def _invitation(machine: Machine, join_file: str) -> tuple[Invitation, str] | None:
    """Return the join string, and its source for messages. Only a dry run, or a host that has joined, needs no string."""
    if join_file == "-":
        try:
            return parse_invitation(read_text(None, may_be_empty=True)), _STANDARD_INPUT
        except ValueError as exc:
            raise CommandFailed(f"{_STANDARD_INPUT} {worded(exc)}; send it the output of `caserver invite`") from None
    if join_file:
        path = Path(join_file).absolute()
        return read_invitation(path), str(path)
    if not (machine.dry_run or has_joined(machine.at(STATE)) or exists(machine.at(MACHINE_STRING))):
        raise UsageError("this host has not joined; give -join-file, from `caserver invite`")
    return None


def _require_unit(machine: Machine, unit: str) -> None:
    """Refuse a mistyped -reload before the join string is used up. The program would never get its new files."""
    if unit and not machine.dry_run and machine.execute(["systemctl", "cat", unit])[0]:
        raise CommandFailed(
            f'-reload: this machine has no unit "{unit}"; correct the name, or install the program first'
        )


def _plan_write_access(machine: Machine, service: str, key: str, path: str) -> None:
    """Plan that the unit may write to the ``directory`` of a service, or beside its ``socket``."""
    place = Path(os.path.realpath(path if key == "directory" else Path(path).parent))
    if place.is_relative_to(RUNTIME):
        return
    if place == place.parent or any(map(place.is_relative_to, ("/run", *_PRIVATE))):
        raise CommandFailed(f"the unit cannot use {place}; give a path below /run/caserver, or one on a disk")
    machine.directory(str(place))
    setting = f"[Service]\nReadWritePaths={unit_word(f'-{place}')}\n"  # "-": it also starts without the directory
    machine.file(
        f"{UNITS}/{machine.unit}.service.d/{key}-{service}.conf", setting, own=r"\[Service]\nReadWritePaths=[^\n]*\n"
    )


def _join(machine: Machine, given: Invitation, source: str, settings: Settings) -> bool:
    """Join now, unless this is a dry run or the string was used here; return whether the host has a new key."""
    if machine.dry_run:
        machine.tell(f"Would join at {', '.join(given.servers)}, unless this string was used here, and write {STATE}")
        with suppress(ClientError):  # only root can check it
            if was_applied(given, machine.at(STATE)):
                return False
    elif join_with(given, source, machine.at(STATE), settings) is None:
        return False
    machine.outcome.written.append(STATE)
    machine.outcome.is_changed = True
    if machine.dry_run:
        return False
    hint = former_host(machine.at(STATE))
    advice = "" if source == _STANDARD_INPUT else f" You can delete {source}."
    machine.tell(f"Joined.{advice}" + (f"\nNote: {hint}" if hint else ""))
    return True


def _require_certificate(machine: Machine, service: str, directory: str) -> None:
    if not exists(machine.at(f"{directory}/cert.pem")):
        source = (
            "`caserver hosts` shows this host with" if exists(machine.at(MACHINE_STRING)) else "the join token names"
        )
        remedy = f"check that {source} {service}, and read `journalctl -u {machine.unit}`"
        raise CommandFailed(f"{directory} has no certificate yet, and the agent keeps trying; {remedy}")


def run(parsed: Parsed, _: Mapping[str, str]) -> None:
    """Install a server or the workload agent on this machine."""
    is_host = any(each.name in parsed.given for each in HOST_FLAGS)
    is_whole = parsed.text("service") and not parsed.switch("no-start")
    if len(parsed.arguments) != (0 if is_host else 1) or (is_host and not is_whole):
        raise UsageError("give either the folder of one server, or -service with -out or -socket")
    script = Path(sys.argv[0]).resolve()
    program = [str(script)] if script.name == "caserver" else [sys.executable, "-m", "caserver"]
    machine = Machine("caserver-workload" if is_host else "caserver", program, parsed.switch("dry-run"), parsed=parsed)
    umask = os.umask(0o022)  # the service must reach its files
    try:
        if is_host:
            install_workload(machine, parsed)
        else:
            wait = partial(wait_for_cluster, tell=machine.tell)
            install_server(machine, Path(parsed.arguments[0]), start=not parsed.switch("no-start"), wait=wait)
    except OSError as exc:
        raise CommandFailed(f"Cannot install: {worded(exc)}. Correct that, and run install again.") from exc
    finally:
        os.umask(umask)
