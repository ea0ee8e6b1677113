"""``caserver audit verify``: check audit trail files without a server."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.frame.flags import Command, CommandFailed, Kind, Parsed, UsageError, options
from caserver.cli.printers.output import complain, format_flag
from caserver.cli.printers.results import conclude, narrate
from caserver.cli.programs.agent import SOURCES
from caserver.errors import Corrupt

if TYPE_CHECKING:
    from caserver.server.audit.verification import Part
    from caserver.server.keys.audit_keys import AuditKey

_KEY_SHOWN = 16  # characters of a key ID
_FAULTS_SHOWN = 20  # of one file


def _verify(parsed: Parsed, environ: Mapping[str, str]) -> None:
    # Imported here because it loads the certificate library.
    from caserver.server.audit.verification import gaps, last_lines  # noqa: PLC0415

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
    # Imported here because they load the certificate library.
    from caserver.server.config.agent_config import AgentConfig  # noqa: PLC0415
    from caserver.server.daemon.own_secret import known_keyring  # noqa: PLC0415
    from caserver.server.keys.audit_keys import AuditKeys  # noqa: PLC0415

    paths = parsed.texts("config-file")
    # Without a file the secret comes from the environment; with -dev nothing else is required.
    config = AgentConfig.load(paths, flags={"dev": not paths}, environ=environ, hostname=socket.gethostname())
    try:
        keyring = known_keyring(config)
    except (Corrupt, OSError) as exc:
        raise CommandFailed(f"Nothing was verified: {exc}") from exc
    if keyring is None:
        raise UsageError("no cluster_secret is known: give -config-file, or set CASERVER_CLUSTER_SECRET_FILE")
    return AuditKeys(keyring).by_id()


def _verified(names: Iterable[str], keys: Mapping[str, AuditKey]) -> tuple[list[Part], list[str]]:
    """Return the results of the files that are trails, and the reason for each other file."""
    from caserver.server.audit.reading import lines_of  # noqa: PLC0415 - as above
    from caserver.server.audit.verification import judge  # noqa: PLC0415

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


COMMANDS = (
    Command(
        words="audit verify",
        usage="[-config-file=FILE] FILE...",
        arguments=Kind.READ,
        description="Find added, changed, missing and reordered lines in audit trails. Give all files of a server, rotated and "
        "compressed (gzip, xz, bzip2) ones included, in any order. The exit code is 1 if anything is wrong or unchecked.\n\nThe command needs the "
        "cluster secret, from the configuration or CASERVER_CLUSTER_SECRET. Older lines may need a former secret.",
        example="caserver audit verify -config-dir=/etc/caserver/conf.d /var/log/caserver/audit.log*",
        flags=options(*SOURCES[:2], format_flag("text", "json")),
        run=_verify,
    ),
)
