"""``caserver audit verify``: check audit trail files without a server."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import conclude, narrate
from caserver.errors import Corrupt
from caserver.server.audit.reading import lines_of
from caserver.server.audit.verification import Part, gaps, judge, last_lines
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.keys.audit_keys import AuditKey, AuditKeys

_KEY_SHOWN = 16  # characters of a key ID
_FAULTS_SHOWN = 20  # of one file


def verify(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Verify files of the audit trail, and report their faults and gaps."""
    if not parsed.arguments:
        raise UsageError("no file is given: name the files of one or several servers, rotated ones included")
    keys = _keys(parsed, environ)
    parts, unread = _verified(parsed.arguments, keys)
    if not parts:
        raise CommandFailed(f"Nothing was verified: {'. '.join(unread)}")
    missing, notes = gaps(parts)
    conclude(parsed, _document(parts, missing, notes, unread))
    for part in parts:
        _report(parsed, part)
    for note in notes:
        narrate(parsed, f"Note: {note}")
    for each in (*(f"FAULT: {each}" for each in missing), *(f"UNCHECKED: {each}" for each in unread)):
        complain(each)
    for server, part in last_lines(parts).items():
        narrate(
            parsed,
            f"The last line of {server or 'an unknown server'} has the sequence number {part.end.seq} ({part.ended}).",
        )
    if any(part.faults for part in parts) or (missing and not unread):
        raise CommandFailed("The audit trail was altered, or a part of it is missing.")
    if unread:
        raise CommandFailed("The check is incomplete, because not every file could be read as an audit trail.")
    if any(part.unchecked for part in parts):
        raise CommandFailed(
            "The check is incomplete. Write the present and the former secrets into a file, and name it in "
            "CASERVER_CLUSTER_SECRET_FILE. If the cluster never had such a key, these lines were forged."
        )
    narrate(
        parsed,
        "No line was changed, removed or reordered. Lines missing at the end cannot be detected here: compare the last "
        "sequence numbers with the highest values of the metric caserver.audit.sequence in your monitoring.",
    )


def _document(parts: Sequence[Part], missing: Sequence[str], notes: Sequence[str], unread: Sequence[str]) -> object:
    files = [
        {
            "File": part.name,
            "Server": part.server,
            "First": part.first,
            "Last": part.end.seq,
            "Faults": list(part.faults),
            "Unchecked": [{"First": each.first, "Last": each.last, "Key": each.key_id} for each in part.unchecked],
            "Notes": list(part.notes),
        }
        for part in parts
    ]
    is_intact = not (missing or unread or any(part.faults or part.unchecked for part in parts))
    return {"Intact": is_intact, "Files": files, "Missing": missing, "Unreadable": unread, "Notes": notes}


def _keys(parsed: Parsed, environ: Mapping[str, str]) -> Mapping[str, AuditKey]:
    """Return the keys of the audit trail, derived from the cluster secret."""
    paths = parsed.texts("config-file")
    # Without a file the secret comes from the environment; with -dev nothing else is required.
    config = AgentConfig.load(paths, flags={"dev": not paths}, environ=environ, hostname=socket.gethostname())
    try:
        keyring = known_keyring(config)
    except (Corrupt, OSError) as exc:
        raise CommandFailed(f"Nothing was verified: {worded(exc)}") from exc
    if keyring is None:
        raise UsageError("no cluster_secret is known: give -config-file, or set CASERVER_CLUSTER_SECRET_FILE")
    return AuditKeys(keyring).by_id()


def _verified(names: Iterable[str], keys: Mapping[str, AuditKey]) -> tuple[list[Part], list[str]]:
    """Return the results of the files that are trails, and the reason for each other file."""
    parts, unread = [], []
    for path in map(Path, names):
        try:
            part = judge(str(path), lines_of(path), keys)
        except OSError as exc:
            unread.append(str(exc))
            continue
        if part.first:
            parts.append(part)
        else:
            unread.append(
                f"{path} has no line of an audit trail: it is empty, of another kind, or was reformatted; "
                "give the file of audit.file as the server wrote it"
            )
    return parts, unread


def _report(parsed: Parsed, part: Part) -> None:
    narrate(parsed, f"{part.name}: lines {part.first} to {part.end.seq} of {part.server}, {part.began} to {part.ended}")
    for note in part.notes:
        narrate(parsed, f"Note: {part.name}: {note}")
    for each in part.unchecked[:_FAULTS_SHOWN]:
        key = each.key_id[:_KEY_SHOWN]
        complain(f"UNCHECKED: {part.name}: lines {each.first} to {each.last} cannot be checked without key {key}")
    for fault in part.faults[:_FAULTS_SHOWN]:
        complain(f"FAULT: {part.name}: {fault}")
    if len(part.faults) > _FAULTS_SHOWN:
        complain(f"FAULT: {part.name}: {len(part.faults) - _FAULTS_SHOWN} more")
