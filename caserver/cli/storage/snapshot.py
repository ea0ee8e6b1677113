"""``caserver backup`` and ``restore``: save, inspect and restore the state of the cluster."""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Mapping, Sequence
from errno import ENOENT
from functools import partial
from math import ceil
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from caserver.cli.ca.consent import consent_query
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.folder_check import check_folder
from caserver.cli.files.out_files import is_stream, output_file
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, Takes, options
from caserver.cli.frame.waiting import local_time
from caserver.cli.printers.output import as_json, complain, format_flag, say, table
from caserver.cli.printers.results import show_data
from caserver.cli.storage.snapshot_file import named_file, unopened
from caserver.cli.wording.causes import capitalized
from caserver.common.files import DRAFT
from caserver.errors import InvalidArchive
from caserver.pki.checks import Check, as_documents
from caserver.server.node.archive import Meta, read_meta
from caserver.server.node.unpacking import BLOCK, META, open_snapshot

if TYPE_CHECKING:
    from caserver.common.answers.snapshot import RestoreReport

_COLUMNS: Final = ("Kind", "ID", "Effect", "Description")
_RESTORE_SECONDS = 600.0  # the largest state needs more than the usual minute


class Saved(NamedTuple):
    """A backup that was written and verified, and the checks of the folder that must restore it."""

    file: Path
    size: int
    meta: Meta
    server_index: str
    checks: Sequence[Check]

    @property
    def is_doubtful(self) -> bool:
        """Whether the folder has a fault, or was not checked. Checks after the first concern only older backups."""
        return bool(self.checks and self.checks[0].remedy)

    @property
    def is_useless(self) -> bool:
        """Whether the folder certainly cannot restore the backup."""
        return self.is_doubtful and not self.checks[0].is_warning


def _backup(parsed: Parsed, environ: Mapping[str, str]) -> None:
    target = named_file(parsed) if parsed.arguments else Path(f"caserver-{local_time():%Y%m%d-%H%M%S}.snap")
    saved = save(parsed, environ, target)
    print_saved(parsed, saved, _saved_text)
    if saved.is_useless:
        raise CommandFailed("Your folder cannot restore this backup. Keep the backup, and repair the folder")


def save(parsed: Parsed, environ: Mapping[str, str], target: Path) -> Saved:
    """Write a backup to a file, which appears only after it was verified. Then check the folder of the admin shell."""
    route = routes.GET_SNAPSHOT
    try:
        with output_file(target, lambda former: _is_same_kind(former, meta)) as file:
            api = API(parsed, environ)
            answer = api.call(Action("save the backup"), route.method, route.path, into=file)
            size = file.tell()
            file.seek(0)
            meta = read_meta(file)
    except InvalidArchive as exc:
        raise ActionFailed(Action("verify the backup"), exc) from exc
    except OSError as exc:
        name = str(exc.filename or target).removesuffix(DRAFT)
        remedy = "; its directory does not exist, so create it, or name another file" * (exc.errno == ENOENT)
        raise ActionFailed(Action("write the backup"), f"{name}: {exc.strerror}{remedy}") from exc
    checks = check_folder(api, environ) if _is_cluster_of_shell(parsed) else []
    return Saved(target, size, meta, answer.headers.get("X-Consul-Index", ""), checks)


def print_saved(parsed: Parsed, saved: Saved, as_text: Callable[[Saved], str]) -> None:
    """Print the result of ``save``, and a warning for each problem of the folder."""
    if parsed.text("format") == "json":
        facts = {"File": str(saved.file), "Size": saved.size, "Index": saved.meta.index}
        text = as_json(facts | ({"Checks": as_documents(saved.checks)} if saved.checks else {}))
    else:
        text = as_text(saved)
    for check in saved.checks:
        if check.remedy:
            complain(f"Warning: {check.result}\n{capitalized(check.remedy)}")
    (complain if is_stream(saved.file) else say)(text)  # standard output may have the snapshot


def _saved_text(saved: Saved) -> str:
    done = "Saved" if saved.is_doubtful else "Saved and verified"
    return f"{done} the backup {saved.file} ({ceil(saved.size / 1000)} kB)."


def _is_cluster_of_shell(parsed: Parsed) -> bool:
    """With its own address and token, a command may save another cluster, of which the folder says nothing."""
    return not (parsed.text("http-addr") and (parsed.text("token") or parsed.text("token-file")))


def _is_same_kind(former: bytes, new: Meta) -> bool:
    """Whether a file begins as a snapshot of the same program. One of Consul may be the only way back from a migration."""
    try:
        head = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16).decompress(former, 1 << 16)
        meta = json.loads(head[BLOCK:].partition(b"\0")[0])
    except zlib.error, ValueError, RecursionError:
        return False
    is_snapshot = head.startswith(f"{META}\0".encode()) and isinstance(meta, dict) and "ConfigurationIndex" in meta
    return is_snapshot and bool(meta.get("Seal")) == bool(new.seal)


def restore(parsed: Parsed, environ: Mapping[str, str], *, success: str, is_first: bool = False) -> None:
    """Restore a backup, and print its effects and the line ``success``, which may be the first. A dry run prints the plan."""
    dry_run = parsed.switch("dry-run")
    report = _send_backup(parsed, environ, named_file(parsed))
    lines = []
    if report and report.get("Changes"):
        lines.append(table([_COLUMNS, *([change[name] for name in _COLUMNS] for change in report["Changes"])]).rstrip())
    elif report and dry_run:
        lines.append("No root, token, policy or host returns or vanishes.")
    if report:
        for sentence in report.get("Warnings", ()):
            complain(f"Warning: {sentence}")
    if is_first:
        lines.insert(0, "Nothing has changed yet. The plan:" if dry_run else success)
    else:
        lines.append("Nothing has changed yet." if dry_run else success)
    show_data(parsed, {"DryRun": dry_run, **(report or {})}, lambda _: "\n".join(lines))


def _send_backup(parsed: Parsed, environ: Mapping[str, str], source: Path) -> RestoreReport | None:
    """Return the report of the restore or of its plan. Consul and earlier releases send none."""
    if parsed.switch("dry-run"):
        action = Action("plan the restore")
        path = routes.PUT_SNAPSHOT_PLAN.path
        query = {}
    else:
        action = Action("restore the backup")
        path = routes.PUT_SNAPSHOT.path
        query = {"report": "true", **consent_query(parsed)}
    try:
        with open_snapshot(source) as file:
            api = API(parsed, environ, read_timeout=_RESTORE_SECONDS)
            answer = api.call(action, "PUT", path, query=query, body=file)
    except OSError as exc:
        raise unopened(source, exc) from exc
    except InvalidArchive as exc:
        raise ActionFailed(action, exc) from exc
    return routes.PUT_SNAPSHOT_PLAN.decode(answer) if answer.body else None


def _inspect(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.snapshot_inspect import inspect  # noqa: PLC0415 - `backup` is a daily command

    inspect(parsed, environ)


_FILE = Subject("FILE", "the file of a backup, or - for standard input")

BACKUP = Command(
    words="backup",
    usage="[options] FILE",
    arguments=Kind.BINARY_OUTPUT,
    description="Save the whole CA to a file. The backup contains roots, configuration, the record of issued leaves, "
    "hosts, tokens and policies. It is verified before FILE appears. If ACLs are enabled, the command needs a management "
    "token. A former backup in FILE is overwritten; any other file is renamed to FILE.kept-1.\n\n"
    "Keys in the backup are encrypted with the cluster secret. Keep a copy of that secret in another place: without the "
    "secret, the backup is useless. In an admin shell, the command checks that the secret in your folder opens and fits "
    "the cluster. If it does not, the backup is still saved, and `caserver backup` exits with 1.",
    example="caserver backup backup.snap",
    subject=Subject(
        "FILE",
        "the file to write, or - for standard output. The default is caserver-DATE-TIME.snap in the current directory",
        is_optional=True,
        see="`caserver backup inspect FILE` shows a backup, and `caserver restore FILE` restores it.",
    ),
    flags=api_flags(format_flag("text", "json")),
    run=_backup,
)
RESTORE = Command(
    words="restore",
    usage="[options] FILE",
    arguments=Kind.INPUT,
    description="Replace the state of the whole cluster with a backup. This includes roots, configuration, hosts, "
    "tokens and policies. Nothing changes if the backup is damaged or was saved with an unknown cluster secret. If "
    "ACLs are enabled, the command needs a management token.\n\n"
    "The output names everything that returns or vanishes, and each setting of the CA that changes. The present credentials for Vault stay if its address and paths are the same. "
    "Distrusted and withdrawn roots, deleted hosts and used join strings do not return. For a new cluster, use `caserver init -restore=FILE`.",
    example="caserver restore -dry-run backup.snap",
    subject=_FILE,
    flags=api_flags(
        Flag("dry-run", "Show the effects and change nothing.", takes=Takes.NOTHING),
        Flag("allow-unchecked", "Let the backup bring ML-DSA back without a trial.", takes=Takes.NOTHING),
        format_flag("text", "json"),
    ),
    run=partial(restore, success="Restored the backup."),
)
COMMANDS = (
    BACKUP,
    Command(
        words="backup inspect",
        usage="[options] FILE",
        arguments=Kind.INPUT,
        description="Verify a backup, and show its date, trust domain and roots. No server is needed. SealingKey "
        "names the cluster secret that a restore needs, as `caserver secret` does. For a "
        "snapshot of Consul, it lists what `caserver server -restore=FILE` takes and what it leaves out.",
        example="caserver backup inspect backup.snap",
        subject=_FILE,
        flags=options(format_flag("table", "json")),
        run=_inspect,
    ),
    RESTORE,
)
