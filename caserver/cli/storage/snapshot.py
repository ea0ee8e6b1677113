"""``caserver backup`` and ``restore``: save, inspect and restore the state of the cluster."""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from math import ceil
from pathlib import Path
from typing import Any

from caserver.cli.ca.consent import consent_query
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.folder_check import check_folder
from caserver.cli.files.out_files import is_stream, output_file
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, Takes, options
from caserver.cli.frame.style import is_released
from caserver.cli.frame.waiting import local_time
from caserver.cli.printers.output import as_json, complain, emit, format_flag, table
from caserver.cli.printers.results import show_data
from caserver.cli.storage.snapshot_file import named_file, unopened
from caserver.errors import InvalidArchive
from caserver.pki.checks import as_documents
from caserver.server.node.archive import Meta, read_meta
from caserver.server.node.unpacking import BLOCK, META, open_snapshot

_RESTORE_SECONDS = 600.0  # the largest state needs more than the usual minute


def _save(parsed: Parsed, environ: Mapping[str, str]) -> None:
    is_named = parsed.arguments or is_released()
    target = named_file(parsed) if is_named else Path(f"caserver-{local_time():%Y%m%d-%H%M%S}.snap")
    try:
        with output_file(target, lambda former: _is_same_kind(former, meta)) as file:
            api = API(parsed, environ)
            answer = api.call("Error saving snapshot", "GET", "/v1/snapshot", into=file)
            size = file.tell()
            file.seek(0)
            meta = read_meta(file)
    except InvalidArchive as exc:
        raise CommandFailed(f"Error verifying snapshot: {exc.detail}") from exc
    except OSError as exc:
        raise CommandFailed(f"Error writing snapshot file: {exc.filename or target}: {exc.strerror}") from exc
    index = answer.headers.get("X-Consul-Index", "")
    checks = check_folder(api, environ) if _is_cluster_of_shell(parsed) else []
    doubt = checks[0] if checks and checks[0].remedy else None  # further checks concern only older backups
    is_useless = doubt is not None and not doubt.is_warning
    if parsed.text("format") == "json":
        facts = {"File": str(target), "Size": size, "Index": meta.index}
        text = as_json(facts | ({"Checks": as_documents(checks)} if checks else {}))
    elif is_released():
        text = f"{'Saved' if is_useless else 'Saved and verified'} snapshot to index {index}"
    else:
        text = (
            f"{'Saved' if doubt else 'Saved and verified'} the backup {target} ({ceil(size / 1000)} kB).\n"
            "A restore also needs the cluster secret. Keep a copy of that secret in another place."
        )
    (complain if is_stream(target) else emit)(text)  # standard output may have the snapshot
    for check in checks:
        if check.remedy:
            complain(f"Warning: {check.result}\n{check.remedy[0].upper()}{check.remedy[1:]}")
    if is_useless and not is_released():
        raise CommandFailed("Your folder cannot restore this backup. Keep the backup, and repair the folder")


def _is_cluster_of_shell(parsed: Parsed) -> bool:
    """With its own address and token, a command may save another cluster, of which the folder says nothing."""
    return not (parsed.text("http-addr") and (parsed.text("token") or parsed.text("token-file")))


def _is_same_kind(former: bytes, new: Meta) -> bool:
    """Whether a file begins as a snapshot of the same program. One of Consul may be the only way back from a migration."""
    try:
        head = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16).decompress(former, 1 << 16)
        meta = json.loads(head[BLOCK:].partition(b"\0")[0])
    except (zlib.error, ValueError, RecursionError):
        return False
    is_snapshot = head.startswith(f"{META}\0".encode()) and isinstance(meta, dict) and "ConfigurationIndex" in meta
    return is_snapshot and bool(meta.get("Seal")) == bool(new.seal)


def _restore(parsed: Parsed, environ: Mapping[str, str]) -> None:
    source, dry_run = named_file(parsed), parsed.switch("dry-run")
    path, query = (
        ("/v1/snapshot/plan", {}) if dry_run else ("/v1/snapshot", {"report": "true", **consent_query(parsed)})
    )
    failure = "Error planning the restore" if dry_run else "Error restoring snapshot"
    try:
        with open_snapshot(source) as file:
            answer = API(parsed, environ, read_timeout=_RESTORE_SECONDS).call(
                failure, "PUT", path, query=query, body=file
            )
    except OSError as exc:
        raise unopened(source, exc) from exc
    except InvalidArchive as exc:
        raise CommandFailed(f"{failure}: {exc.detail}") from exc
    report = {"DryRun": dry_run} | (answer.json() if answer.body else {})  # Consul and earlier releases send no report
    show_data(parsed, report, _effects)
    for warning in report.get("Warnings", ()):
        complain(f"Warning: {warning}")


def _effects(report: Mapping[str, Any]) -> str:
    done = "Restored snapshot" if is_released() else "Restored the backup."
    lines, columns = (
        ["Nothing has changed yet. The plan:" if report["DryRun"] else done],
        ("Kind", "ID", "Effect", "Description"),
    )
    if report.get("Changes"):
        lines.append(table([columns, *([each[name] for name in columns] for each in report["Changes"])]))
    elif report["DryRun"] and "Changes" in report:
        lines.append("No root, token, policy or host returns or vanishes.")
    return "\n".join(lines)


def _inspect(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.snapshot_inspect import inspect  # noqa: PLC0415 - `backup` is a daily command

    inspect(parsed, environ)


_BACKUP = Subject("FILE", "the file of a backup")

COMMANDS = (
    Command(
        words="backup",
        usage="[options] FILE",
        arguments=Kind.WRITE,
        description="Save the whole CA to a file. The backup contains roots, configuration, the record of issued leaves, "
        "hosts, tokens and policies. It is verified before FILE appears. If ACLs are enabled, the command needs a management "
        "token. A former backup in FILE is overwritten; any other file is renamed to FILE.kept-1.\n\n"
        "Keys in the backup are encrypted with the cluster secret. Keep a copy of that secret in another place: without the "
        "secret, the backup is useless. In an admin shell, the command checks that the secret in your folder opens and fits "
        "the cluster. If it does not, the backup is still saved, and `caserver backup` exits with 1.",
        example="caserver backup backup.snap",
        subject=Subject(
            "FILE",
            "the file to write. The default is caserver-DATE-TIME.snap in the current directory",
            is_optional=True,
            see="`caserver backup inspect FILE` shows a backup, and `caserver restore FILE` restores it.",
        ),
        flags=api_flags(format_flag("text", "json")),
        run=_save,
    ),
    Command(
        words="backup inspect",
        usage="[options] FILE",
        arguments=Kind.READ,
        description="Verify a backup, and show its date, trust domain and roots. No server is needed. SealingKey "
        "names the cluster secret that a restore needs, as `caserver secret` does. For a "
        "snapshot of Consul, it lists what `caserver server -restore=FILE` takes and what it leaves out.",
        example="caserver backup inspect backup.snap",
        subject=_BACKUP,
        flags=options(format_flag("table", "json")),
        run=_inspect,
    ),
    Command(
        words="restore",
        usage="[options] FILE",
        arguments=Kind.READ,
        description="Replace the state of the whole cluster with a backup. This includes roots, configuration, hosts, "
        "tokens and policies. Nothing changes if the backup is damaged or was saved with an unknown cluster secret. If "
        "ACLs are enabled, the command needs a management token.\n\n"
        "The output names everything that returns or vanishes. Distrusted and withdrawn roots, deleted hosts and used join "
        "strings do not return. For a new cluster, use `caserver init -restore=FILE`.",
        example="caserver restore -dry-run backup.snap",
        subject=_BACKUP,
        flags=api_flags(
            Flag("dry-run", "Show the effects and change nothing.", takes=Takes.NOTHING),
            Flag("allow-unchecked", "Let the backup bring ML-DSA back without a trial.", takes=Takes.NOTHING),
            format_flag("text", "json"),
        ),
        run=_restore,
    ),
)
