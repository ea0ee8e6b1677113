"""``caserver recover``: move the state of stopped servers to a new list of servers."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from caserver.cli.files.out_files import output_file
from caserver.cli.files.standard_streams import STANDARD_OUTPUT
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.output import complain, show
from caserver.cli.programs.server_config import load
from caserver.common.file_types import is_dir
from caserver.common.files import replacing
from caserver.errors import Corrupt
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.imports.first_release.migration import any_export
from caserver.server.keys.bundles import OfflineKeys
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage.disk import PosixDisk
from caserver.server.raft.storage.journal import JournalFailed
from caserver.server.raft.storage.recovery import EXPORT, Export, Import, RecoveryRefused, choose, export, install
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.sealed import sealed_key_id

_REMEDY = (
    "set it to the cluster_secret of the old servers (a single server without one has it in the file cluster_secret in "
    "its data_dir)"
)


def export_state(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Write the state of a stopped server to a file."""
    config, directory = stopped_server(parsed, environ)
    try:
        keys = stored_keys(config)
        with opened_disk(directory) as disk:
            exported = export(disk, CAStateMachine(), keys.storage)
        file = Path(parsed.text("out") or f"{exported.node}.export")
        is_piped = file == Path(STANDARD_OUTPUT)
        if os.path.lexists(file) and not is_piped:
            raise CommandFailed(f"Nothing was exported: {file} exists; move it, or name another file with -out")
        with output_file(file, lambda _: False) if is_piped else replacing(file) as opened:
            opened.write(exported.encode(keys.storage.for_file(EXPORT)))
    except (RecoveryRefused, Corrupt, JournalFailed, OSError) as exc:
        raise CommandFailed(f"Nothing was exported: {worded(exc)}") from exc
    text = f"{_described(exported)}\nWritten to {file}. Keep this server stopped until all servers have imported."
    show(parsed, {"File": str(file), **_facts(exported)}, lambda _: text)


def import_state(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Give a stopped server the newest of the exported states."""
    if not parsed.texts("config-file"):
        raise UsageError("-config-file is missing: give the new configuration of this server")
    if not parsed.arguments:
        raise UsageError("no export is given: name the files that `caserver recover export` wrote")
    config = load(parsed, environ)
    if config.data_dir is None:
        raise UsageError("the configuration has no data_dir to import to")
    try:
        keys = stored_keys(config)
        plan = choose(_read_exports(parsed, config, keys), survivor=parsed.switch("survivor"))
        _require_keys(keys.storage, plan)
        with opened_disk(config.data_dir) as disk:
            names = {config.node_name, *config.peers}
            changed = install(disk, plan, keys=keys.storage, node=config.node_name, names=names)
    except (RecoveryRefused, Corrupt, JournalFailed, OSError, ValueError) as exc:
        raise CommandFailed(f"Nothing was imported: {worded(exc)}") from exc
    _report(parsed, config, plan, changed=changed)


def stopped_server(parsed: Parsed, environ: Mapping[str, str]) -> tuple[AgentConfig, Path]:
    """Return the configuration of a server, and its existing data directory."""
    if parsed.arguments:
        raise UsageError(
            f"unexpected argument {parsed.arguments[0]}: the directory is given by -config-file or -data-dir"
        )
    if not parsed.texts("config-file") and not parsed.text("data-dir"):
        raise UsageError("-config-file is missing: give the configuration of the stopped server")
    config = load(parsed, environ)
    directory = config.data_dir
    if directory is None or not is_dir(directory):
        raise CommandFailed(f"{directory} is not a directory: give the data_dir of the stopped server")
    return config, directory


def acl_settings(parsed: Parsed, config: AgentConfig) -> ACLSettings | None:
    """Return the ACL settings for data without a stored mode; None if the operator confirms that ACLs are off."""
    return None if parsed.switch("without-acls") and not config.acl.enabled else config.acl


@contextmanager
def opened_disk(directory: Path) -> Iterator[Disk]:
    """Open a data directory; its files stay with its owner."""
    disk = PosixDisk(directory)
    try:
        yield disk
    finally:
        disk.close()
        _give_to_owner(directory)


def _give_to_owner(directory: Path) -> None:
    """If root runs the command, give new files to the owner of the directory, who runs the agent."""
    if os.geteuid() != 0:
        return
    owner = directory.stat()
    for file in directory.iterdir():
        os.chown(file, owner.st_uid, owner.st_gid, follow_symlinks=False)


def stored_keys(config: AgentConfig) -> OfflineKeys:
    """Return the keys of a stopped server; Corrupt if it has none."""
    keyring = known_keyring(config)
    if keyring is None:
        raise Corrupt(f"the configuration has no cluster_secret: {_REMEDY}")
    return OfflineKeys(keyring)


def _read_exports(parsed: Parsed, config: AgentConfig, keys: OfflineKeys) -> list[Export]:
    file_keys, found = keys.storage.for_file(EXPORT), []
    for file in parsed.arguments:
        content = Path(file).read_bytes()
        try:
            if parsed.switch("unauthenticated"):
                found.append(any_export(content, keys, acl_settings(parsed, config)))
            else:
                found.append(Export.decode(content, file_keys))
        except Corrupt as exc:
            raise Corrupt(f"{file}: {exc}") from exc
    return found


def _require_keys(keys: KeyIDs, plan: Import) -> None:
    """Raise Corrupt if the configured secrets cannot open the imported state; the server would refuse to start."""
    needed = {sealed_key_id(value) for value in sealed_values(decode_state(plan.chosen.snapshot.state)).values()}
    if missing := sorted(needed - set(keys.key_ids)):
        raise Corrupt(
            f"its keys are sealed with secret {missing[0]}, but cluster_secret in the configuration is another one: {_REMEDY}"
        )


def _facts(exported: Export) -> dict[str, object]:
    term, index = exported.position
    return {
        "Server": exported.node,
        "Voter": exported.voter,
        "Servers": list(exported.members),
        "ClusterID": exported.cluster_id,
        "Generation": exported.generation,
        "Term": term,
        "Index": index,
    }


def _described(exported: Export) -> str:
    term, index = exported.position
    voter = "" if exported.voter else " (not a voter, so it does not count)"
    return (
        f"Server {exported.node}{voter} of {', '.join(exported.members)}: cluster {exported.cluster_id or 'without an ID'}, "
        f"generation {exported.generation[:20]}, log up to entry {index} of term {term}"
    )


def _report(parsed: Parsed, config: AgentConfig, plan: Import, *, changed: bool) -> None:
    if changed and not plan.is_majority:
        total = len(plan.chosen.members)
        complain(
            f"WARNING: there are exports of only {total - len(plan.missing)} of the {total} old servers. Changes "
            f"that only {', '.join(plan.missing)} acknowledged are LOST. Never start those servers with their old data again."
        )
    if stale := sorted({*config.peers} & plan.chosen.removed.keys() - {*plan.chosen.members}):
        complain(
            f"WARNING: the `peer` blocks name {', '.join(stale)}, which the cluster had removed, and the first election "
            "waits for them. If that is a mistake, correct the blocks, move the data directory away and import again."
        )
    lines = [_described(each) for each in plan.exports]
    if changed:
        names = ", ".join(sorted({config.node_name, *config.peers}))
        lines += [
            f"Server {config.node_name} of {names} begins generation {plan.generation} with the state of {plan.chosen.node}.",
            "Now import the same exports on every other server of this list, then start all of them.",
            "The former content of the data directory is in *.old files. Remove them when the cluster runs.",
        ]
    else:
        lines.append(f"Server {config.node_name} has already imported these exports; nothing was changed.")
    document = {"Changed": changed, "Chosen": plan.chosen.node, "Exports": [_facts(each) for each in plan.exports]}
    show(parsed, document | {"IsMajority": plan.is_majority}, lambda _: "\n".join(lines))
