"""The verb ``uninstall``: take back ``install``. Keys, settings and data stay, unless the operator gives ``-erase``."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePath

from caserver.cli.files import places
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.results import ADMIN_SHELL, next_command
from caserver.cli.setup.installed import Installed, joined_host
from caserver.cli.setup.machine import PROGRAM, Machine
from caserver.common.file_types import is_dir, is_file
from caserver.common.files import DRAFT, KEPT
from caserver.server.raft.storage.disk import is_in_use


@dataclass(frozen=True, slots=True)
class Part:
    """The server or the workload agent, as ``install`` sets it up."""

    unit: str
    shipped: Mapping[str, str]  # path -> its name in deploy/
    stored: Sequence[str]  # in the order of erasing; settings last, so that a repeated run still finds the other places
    settings: str  # a file, or a directory of files
    place_keys: Sequence[str]  # dotted keys of the settings that name a place; * stands for each block
    farewell: Callable[[Machine], str]  # the step that belongs to the cluster
    has_runtime: bool = False  # it owns /run/caserver, but for the sockets of a server


def _server_farewell(machine: Machine) -> str:
    command = _removal(machine, "cluster remove", Installed.read(machine).text("node_name"), "NAME")
    return f"If this server leaves a cluster for good, remove it while a majority runs, with admin.env: {command}"


def _host_farewell(machine: Machine) -> str:
    command = _removal(machine, "hosts delete", joined_host(machine), "ID")
    return f"The key of this host works until you run with admin.env: {command}"


def _removal(machine: Machine, words: str, name: str | None, placeholder: str) -> str:
    """Return the command that removes a part from its cluster. The outcome gets it only if the name is known."""
    flag = f"-id={shlex.quote(name or placeholder)}"
    if name:
        machine.outcome.next.append(next_command(ADMIN_SHELL, f"caserver {words} {flag}"))
    return f"caserver {words} {flag}"


PARTS = {
    "server": Part(
        unit="caserver",
        shipped={f"{places.UNITS}/caserver.service": "caserver.service", places.LOGROTATE: "caserver.logrotate"},
        stored=(places.DATA, places.BACKUPS, places.LOGS, places.SECRET, places.ARGS, places.CONFIGS),
        settings=places.CONFIGS,
        place_keys=(
            "data_dir",
            "snapshot.dir",
            "audit.file",
            "cluster_secret_file",
            "key_file",
            "tls.*.key_file",
            "connect.file_dir",
        ),
        farewell=_server_farewell,
    ),
    "workload": Part(
        unit="caserver-workload",
        shipped={f"{places.UNITS}/caserver-workload.service": "caserver-workload.service"},
        stored=(places.STATE, places.CA_FILE, places.MACHINE_STRING, places.WORKLOAD),
        settings=places.WORKLOAD,
        place_keys=("state_dir", "workload.*.directory"),
        farewell=_host_farewell,
        has_runtime=True,
    ),
}
SERVER = PARTS["server"]

# The files that caserver, or a step of its manual, puts into each directory. Any other file is the operator's, and stays.
_NAMES = {
    places.DATA: r"(lock|node\.json|raft\.log|snapshot|restore\.snap|cluster_secret|keys\.json|earlier-backups"
    r"|holders\.log|last-start\.json|acl-bootstrap-(secret|reset)|refused_pin|unanswered_login)(\.old|\.8dec811)?(\.new)?",
    places.BACKUPS: r".*\.snap",
    places.LOGS: r"audit\.log([-.]\d+)?(\.gz)?",
    places.CONFIGS: r".*\.(hcl|json)",
    places.STATE: r"host\.key(\..*\.caserver-pending)?|joined\.json|state(\.checked-\w+)?",
    places.UNITS: r".*\.conf|proxy\.env",
    places.RUNTIME: r"(cert|key|roots|combined)\.pem|(key|trust)store\.p12|\.caserver[-.][-\w.]+|\..*\.(clients|state)",
}


def _owned(machine: Machine, part: Part) -> list[str]:
    """Return the existing paths of a part, in the order of erasing."""
    paths = [*part.shipped, f"{places.UNITS}/{part.unit}.service.d", *part.stored]
    if part.has_runtime:
        names = sorted(each.name for each in machine.at(places.RUNTIME).glob("*"))
        paths[:0] = [f"{places.RUNTIME}/{name}" for name in names if name != "server"]
    return [each for each in paths if os.path.lexists(machine.at(each))]


def _chosen(machine: Machine, names: Sequence[str]) -> list[Part]:
    """Return the named parts that are here; without names, the only one."""
    if unknown := [each for each in names if each not in PARTS]:
        raise UsageError(f'there is no part "{unknown[0]}"; give server, workload or both')
    here = [name for name, part in PARTS.items() if name in (names or PARTS) and _owned(machine, part)]
    if len(here) > 1 and not names:
        raise UsageError("this machine has a server and a workload agent; give server, workload or both")
    return [PARTS[name] for name in here]


def _mount_points(machine: Machine) -> list[PurePath]:
    """Return all mount points. Device numbers would miss a bind mount."""
    table = machine.at("/proc/self/mounts").read_bytes()
    unescape = partial(re.compile(rb"\\([0-7]{3})").sub, lambda code: bytes([int(code[1], 8)]))
    return [PurePath(os.fsdecode(unescape(line.split(b" ")[1]))) for line in table.splitlines()]


def _reason_to_keep(machine: Machine, path: str) -> str:
    """Return why a path is not erased. The operator has placed a link or a mount, and others may share its files."""
    place = machine.at(path)
    if place.is_symlink():
        return f"a link to {place.readlink()}"
    real = PurePath("/", place.resolve().relative_to(machine.root.resolve()))
    mounted = [each for each in _mount_points(machine) if each.is_relative_to(real)]
    return f"a file system is mounted at {mounted[0]}" if mounted else ""


def _foreign(machine: Machine, path: str) -> list[str]:
    """Return the operator's files and directories in a path from ``install``. Links and sockets hold no data."""
    names = next((names for top, names in _NAMES.items() if PurePath(path).is_relative_to(top)), "")
    place, pattern = machine.at(path), rf"({names})({re.escape(DRAFT)})?"
    if place.is_symlink():
        return []
    entries = {f"{path}/{each.name}": each for each in sorted(place.glob("*"))}
    if PurePath(path).parent == PurePath(places.RUNTIME) and is_file(place):
        entries = {path: place}
    return [
        name
        for name, each in entries.items()
        if KEPT in each.name or not (each.is_symlink() or each.is_socket() or re.fullmatch(pattern, each.name))
    ]


def _delete(place: Path, but: Collection[Path] = ()) -> None:
    if but:
        for each in set(place.iterdir()).difference(but):
            _delete(each)
    elif is_dir(place) and not place.is_symlink():
        shutil.rmtree(place)
    else:
        place.unlink(missing_ok=True)


def _refuse_running_server(machine: Machine, data_dir: str) -> None:
    """CommandFailed if a server that no unit of ours has started uses the data."""
    if is_in_use(machine.at(data_dir)):
        raise CommandFailed(f"a server still uses {data_dir}; stop it, and run uninstall again")


def _plan_stop(machine: Machine, unit: str) -> None:
    if not machine.execute(["systemctl", "is-enabled", unit])[0]:
        machine.command("systemctl", "disable", unit)
    # Not only an "active" unit: it may be starting, or wait for its next attempt.
    if machine.execute(["systemctl", "is-active", unit])[1] not in ("inactive", "failed"):
        machine.command("systemctl", "stop", unit)


def _kept(machine: Machine, part: Part, settings: Installed, *, erase: bool) -> dict[str, str]:
    """Return the paths of a part that stay, each with its reason if it needs one."""
    owned = _owned(machine, part)
    kept = _kept_of_ours(machine, part, owned, erase=erase)
    kept |= _own_places(machine, part, settings, owned) | _own_files(machine)
    if why := _reason_to_keep_secret(machine, settings, kept):
        for path in (places.SECRET, places.CONFIGS):  # the settings stay with the secret, so that a second run agrees
            if path in owned:
                kept.setdefault(path, why)
    return kept


def _kept_of_ours(machine: Machine, part: Part, owned: Sequence[str], *, erase: bool) -> dict[str, str]:
    """Return the paths from ``install`` that stay. Without ``erase``, only the unedited files of ``deploy/`` go."""
    kept = {}
    for path in owned:
        is_shipped = path in part.shipped
        may_go = erase or (is_shipped and machine.is_shipped(part.shipped[path], path))
        if not may_go:
            kept[path] = "edited" if is_shipped else ""
        elif reason := _reason_to_keep(machine, path):
            kept[path] = reason
        else:
            kept |= dict.fromkeys(_foreign(machine, path), "your own")
    return kept


def _own_places(machine: Machine, part: Part, settings: Installed, owned: Sequence[str]) -> dict[str, str]:
    """Return the existing places that the operator has chosen in the settings, outside the paths from ``install``."""
    found = {}
    for path in (each for key in part.place_keys for each in settings.texts(key)):
        is_ours = any(PurePath(os.path.normpath(path)).is_relative_to(each) for each in owned)
        if path.startswith("/") and not is_ours and os.path.lexists(machine.at(path)):
            found[path] = "your own"
    return found


def _reason_to_keep_secret(machine: Machine, settings: Installed, kept: Iterable[str]) -> str:
    """Return why the cluster secret stays. Any directory that stays may hold sealed data, which is lost without the secret."""
    if not settings.is_complete:
        return "the settings have a fault"
    sealed = (f"{places.DATA}/", f"{places.BACKUPS}/")
    if any(each.startswith(sealed) or os.path.isdir(machine.at(each)) for each in kept):  # noqa: PTH112 - may be closed
        return "for data or backups in the directories that stay"
    return ""


def _plan(machine: Machine, part: Part, *, erase: bool) -> dict[str, str]:
    """Plan the removal of a part; return the paths that stay, as ``_kept`` does."""
    settings = Installed.read(machine, part.settings)
    kept = _kept(machine, part, settings, erase=erase)
    if machine.has_systemd():
        _plan_stop(machine, part.unit)
    machine.outcome.add_unit(part.unit, enabled=False, active=False)
    if erase and part is SERVER:
        check = partial(_refuse_running_server, machine, settings.data_dir)
        machine.steps.append((f"check that no server uses {settings.data_dir}", check))
    for path in (each for each in _owned(machine, part) if each not in kept):
        but = [machine.at(each) for each in kept if PurePath(each).parent == PurePath(path)]
        step = f"delete the files of caserver in {path}" if but else f"delete {path}"
        gone = (
            [f"{path}/{each.name}" for each in sorted(machine.at(path).glob("*")) if each not in but] if but else [path]
        )
        machine.plan(step, partial(_delete, machine.at(path), but), machine.outcome.removed, *gone)
    return kept


def _tidy(machine: Machine, parts: Sequence[Part]) -> None:
    for part in parts if machine.has_systemd() else ():
        machine.execute(["systemctl", "reset-failed", part.unit])  # fails if systemd has forgotten the unit
    for path in (places.SETTINGS, places.RUNTIME):
        each = machine.at(path)
        if is_dir(each) and not each.is_symlink() and not os.path.ismount(each) and not any(each.iterdir()):
            each.rmdir()
            machine.outcome.removed.append(path)
            machine.outcome.is_changed = True


def _own_files(machine: Machine) -> dict[str, str]:
    """Return the operator's files beside ours: keys for HTTPS, or data that a recovery has moved aside."""
    ours = {each for part in PARTS.values() for each in part.stored}
    patterns = (f"{places.SETTINGS}/*", f"{places.DATA}*", f"{places.LOGS}*")
    found = (f"/{each.relative_to(machine.root)}" for one in patterns for each in sorted(machine.root.glob(one[1:])))
    return {each: "your own" for each in found if each not in ours}


def uninstall(machine: Machine, names: Sequence[str] = (), *, erase: bool = False) -> None:
    """Stop and remove the server, the workload agent or both. A failed step ends it; it can be repeated."""
    parts = _chosen(machine, names)
    if not parts:
        machine.tell(f"This machine has no {' and no '.join(dict.fromkeys(names or PARTS))} from `caserver install`.")
        machine.conclude()
        return
    machine.require_root()
    kept = {path: why for part in parts for path, why in _plan(machine, part, erase=erase).items()}
    machine.tell("\n".join(f"Note: {part.farewell(machine)}" for part in parts))
    if erase and SERVER in parts:
        machine.tell(
            "Note: On the last server, -erase ends the CA, unless you have a backup and the cluster secret elsewhere."
        )
    if machine.has_systemd():
        is_changed = machine.outcome.is_changed
        machine.command("systemctl", "daemon-reload")
        machine.outcome.is_changed = is_changed  # every run reloads, in case the former one was interrupted
    machine.take_steps()
    if not machine.dry_run:
        _tidy(machine, parts)
    if kept:
        lines = (f"{path} ({why})" if why else path for path, why in kept.items())
        machine.tell("\n    ".join(["These would stay:" if machine.dry_run else "These stay:", *lines]))
    if not erase and SERVER in parts:
        machine.tell(f"To bring the server back instead: caserver install {places.SETTINGS}")
    if not erase:
        machine.tell(f"To delete keys, settings and data, too: {' '.join(['caserver uninstall -erase', *names])}")
    machine.outcome.kept |= kept
    machine.conclude()


def run(parsed: Parsed, _: Mapping[str, str]) -> None:
    """Remove a server or the workload agent from this machine."""
    machine = Machine("caserver", [PROGRAM], parsed.switch("dry-run"), verb="uninstall", parsed=parsed)
    try:
        uninstall(machine, parsed.arguments, erase=parsed.switch("erase"))
    except OSError as exc:
        raise CommandFailed(f"Cannot uninstall: {worded(exc)}. Correct that, and run uninstall again.") from exc
