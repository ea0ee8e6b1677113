"""``caserver secret seal`` and ``unseal``: change the stored form of the cluster secret, on one server or in a folder.

Each replaces one file in one step, and never the settings. A server with commands starts with either form, so no
interruption leaves it without its secret.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from caserver.cli.files import places
from caserver.cli.files.seal_commands import command_in
from caserver.cli.files.secret_files import (
    NEW_COPY,
    Folder,
    SecretFile,
    id_of,
    key_ids,
    new_opener,
    to_plain,
    to_stored,
    unopened,
)
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.frame.waiting import monotonic, pause
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import conclude, narrate
from caserver.cli.programs.server_config import load
from caserver.cli.secret.seal_rescue import from_memory
from caserver.cli.setup.machine import execute, reload_fault
from caserver.cli.setup.seal_unit import POLL, opening_fault, require_started
from caserver.commands import System
from caserver.common.file_types import is_dir
from caserver.common.settings.sources import gather
from caserver.common.systems import require
from caserver.common.text.fields import Secret
from caserver.server.config.known_keys import KEYS
from caserver.server.keys.sealed_secret.lines import is_sealed
from caserver.server.keys.sealed_secret.rescue import withdraw
from caserver.server.keys.sealed_secret.sealing import Sealing

_FILE = "CASERVER_CLUSTER_SECRET_FILE"
_RELOAD_SECONDS = 10.0  # beyond the time of the commands
_OLD = "old-open-with"
_OTHER_KEY = f"If it was sealed with another key, give the command for that key in -{_OLD}"
_SAME_KEY = (
    "Both commands must work, with the same key. `caserver help sealed-secret` shows how to change or replace the key."
)
_NO_COMMANDS = (
    "has no commands; first add cluster_secret_seal { seal_with, open_with }, as `caserver help sealed-secret` shows"
)


def convert(parsed: Parsed, environ: Mapping[str, str], *, seals: bool) -> None:
    """Seal or unseal the secrets of a server, or those of a folder."""
    if "dir" in parsed.given and (not parsed.text("dir") or parsed.texts("config-file")):
        raise UsageError("give either -dir with the folder of `caserver init`, or the settings of one server")
    if "out" in parsed.given:
        _plain_copy(parsed)
        return
    reloads = not (parsed.text("dir") or parsed.switch("no-reload"))
    if reloads:
        require(System.LINUX, "Without -dir, this command")
    try:
        folder = Folder.at(Path(parsed.text("dir"))) if parsed.text("dir") else None
        files = folder.files() if folder else [_of_server(parsed, environ)]
        if reloads and require_started(execute) not in ("running", "reload"):
            raise CommandFailed("Nothing was changed: the unit caserver does not run; start it, or add -no-reload")
        before = [file.lines(may_be_empty=bool(folder and file is folder.former)) for file in files]
        # All commands run before the first file changes.
        sealer = _Sealer(parsed, folder, reloads=reloads)
        after = list(map(sealer.sealed if seals else _plain, files, before, strict=True))
        for file, lines in zip(files, after, strict=True):
            file.replace(lines)
    except OSError as exc:
        raise CommandFailed(
            f"Cannot change the file of the secret: {worded(exc)}; correct that, and run this again"
        ) from exc
    if reloads:
        _reload(files[0], before[0], after[0], seals=seals)
    if folder is None:
        _end_rescue(files[0])
    _report(parsed, files, before, seals=seals, reloads=reloads)
    facts = {"Files": [str(each.path) for each in files], "Keys": key_ids(after[0], files[0].path)}
    conclude(parsed, {"Sealed": seals, "Reloaded": reloads, **facts})


def _plain_copy(parsed: Parsed) -> None:
    """The copy gets its name only when it is whole, and replaces nothing: an earlier copy may be the last plain one."""
    if not (parsed.text("dir") and parsed.text("out")):
        raise UsageError("give -dir with the folder of `caserver init`, and -out with a new directory")
    source = Path(parsed.text("dir"))
    out = Path(parsed.text("out"))
    if os.path.lexists(out):
        raise CommandFailed(f"-out: {out} exists, and may be your last plain copy; give a new directory")
    if out.resolve().is_relative_to(source.resolve()):
        raise CommandFailed(f"-out: {out} is inside {source}; give a directory on a medium that you keep offline")
    try:
        folder = Folder.at(source)
        contents = {file.path.relative_to(source): _copied_lines(folder, file) for file in folder.files()}
        with tempfile.TemporaryDirectory(prefix=f"{out.name}.incomplete-", dir=out.parent) as parent:
            draft = shutil.copytree(source, Path(parent, "copy"))
            draft.chmod(0o700)
            for name, lines in contents.items():
                SecretFile(draft / name).replace(lines)
            draft.rename(out)
    except OSError as exc:
        raise CommandFailed(f"Cannot copy {source} to {out}: {worded(exc)}; correct that, and run this again") from exc
    narrate(parsed, f"Wrote {out}, with the plain secret. Keep it offline.")
    keys = key_ids(next(iter(contents.values())), source)
    conclude(
        parsed, {"Sealed": False, "Reloaded": False, "Files": [str(out / name) for name in contents], "Keys": keys}
    )


def _copied_lines(folder: Folder, file: SecretFile) -> Sequence[Secret]:
    """A dead former secret stays sealed. It must not prevent the plain copy of the present secret."""
    lines = file.lines(may_be_empty=True)
    if file is not folder.former:
        return _plain(file, lines)
    opener = new_opener()
    copied = []
    for line in lines:
        result = opener.open(line, file.sealing)
        if isinstance(result, Secret):
            copied.append(result)
        elif result.is_dead:
            complain(f"Warning: {unopened(line, file.path)}, so keep your earlier plain copy: {result.reason}")
            copied.append(line)
        else:
            raise CommandFailed(f"Nothing was copied: {unopened(line, file.path)}: {result.reason}")
    return copied


def _of_server(parsed: Parsed, environ: Mapping[str, str]) -> SecretFile:
    given = parsed.texts("config-file")
    named = gather(given, flags={}, environ=environ, keys=KEYS).values
    if named.get("cluster_secret"):
        raise CommandFailed(
            "the secret is in the setting cluster_secret; move it into a file, and set cluster_secret_file"
        )
    if given and not named.get("cluster_secret_file") and not all(_is_installed(each) for each in given):
        raise CommandFailed(f"the settings name no file with the secret; set cluster_secret_file or {_FILE}")
    path = str(named.get("cluster_secret_file") or places.SECRET)
    config = load(parsed, {**environ, _FILE: path}, [] if given else [places.CONFIGS], initialized=True)
    return SecretFile(Path(path), config.sealing)


def _is_installed(settings: str) -> bool:
    return Path(settings).resolve().is_relative_to(places.SETTINGS)


def _plain(file: SecretFile, lines: Sequence[Secret]) -> tuple[Secret, ...]:
    unchanged = f"{file.path} is unchanged"
    key_ids(lines, unchanged)
    return to_plain(lines, file.sealing, unchanged)


class _Sealer:
    """Seals secrets anew. It gets each one from the present commands, from the old command, or from the running server."""

    def __init__(self, parsed: Parsed, folder: Folder | None, *, reloads: bool) -> None:
        self._old = command_in(parsed, _OLD, "give one, or remove the flag") if _OLD in parsed.given else ()
        self._folder = folder
        self._reloads = reloads
        self._opener = new_opener()

    def sealed(self, file: SecretFile, lines: Sequence[Secret]) -> tuple[Secret, ...]:
        """Return the new lines of a file; CommandFailed or OSError."""
        if file.sealing is None:
            raise CommandFailed(f"Nothing was sealed: the server of {file.path} {_NO_COMMANDS}")
        unchanged = f"{file.path} is unchanged"
        key_ids(lines, unchanged)
        secrets = [self._secret(line, file, file.sealing) for line in lines]
        try:
            return to_stored(secrets, file.sealing, unchanged)
        except CommandFailed as exc:
            raise CommandFailed(f"{exc}\n{_SAME_KEY}") from exc

    def _secret(self, line: Secret, file: SecretFile, sealing: Sealing) -> Secret:
        result = self._opener.open(line, sealing)
        if isinstance(result, Secret):
            return result
        problem = f"{file.path} is unchanged: {result.reason}"
        if not result.is_dead:
            raise CommandFailed(f"{problem}\n{_SAME_KEY}")
        try:
            if self._old:
                return to_plain([line], replace(sealing, open_with=self._old), f"With -{_OLD}")[0]
            if self._folder is None and (secret := self._in_memory(file, sealing).get(id_of(line))):
                return secret
        except CommandFailed as exc:
            problem += f"\n{exc}"
        remedy = self._folder.remedy(file) if self._folder else f"copy {places.SECRET} from a server where it opens"
        raise CommandFailed(f"{problem}\nThe secret has the ID {id_of(line)}. {_OTHER_KEY}. Or {remedy}")

    def _in_memory(self, file: SecretFile, sealing: Sealing) -> Mapping[str, Secret]:
        if sealing.data_dir is None or not is_dir(sealing.data_dir):
            return {}
        keys = key_ids(file.lines(), file.path)
        timeout = _RELOAD_SECONDS + 3 * len(keys) * sealing.timeout  # a check may be running
        return from_memory(sealing.data_dir, sealing, keys, reloads=self._reloads, timeout=timeout)


def _end_rescue(file: SecretFile) -> None:
    if file.sealing and file.sealing.data_dir:
        with suppress(OSError):  # the file of the secret is complete
            withdraw(file.sealing.data_dir)


def _reload(file: SecretFile, before: Sequence[Secret], after: Sequence[Secret], *, seals: bool) -> None:
    """Keep a sealed file only if the server itself has opened it. Its sandbox may lack what the command needs."""
    fault = reload_fault()
    if not fault and seals and file.sealing:
        fault = _opening_fault(after, file.sealing)
    if fault and not seals:
        raise CommandFailed(f"{file.path} is plain now, but {fault}. Start or reload the server")
    if not fault:
        return
    try:
        file.replace(before)
    except OSError as exc:
        raise CommandFailed(
            f"{fault}. {file.path} stays sealed, because it cannot be written: {worded(exc)}. Do not restart the server; correct "
            "that, and run `caserver secret unseal`"
        ) from exc
    reload_fault()
    raise CommandFailed(f"{file.path} is as before, because {fault}")


def _opening_fault(lines: Sequence[Secret], sealing: Sealing) -> str:
    deadline = monotonic() + _RELOAD_SECONDS + 2 * len(lines) * sealing.timeout  # a check may be running
    while monotonic() < deadline:
        if (fault := opening_fault(execute, lines, sealing)) is not None:
            return fault
        pause(POLL)
    return (
        "the server has not confirmed that it opens the sealed secret; `journalctl -u caserver` has the reason. After an "
        f"upgrade, first run `caserver install {places.SETTINGS}` and restart the server"
    )


def _report(
    parsed: Parsed, files: Sequence[SecretFile], before: Sequence[Sequence[Secret]], *, seals: bool, reloads: bool
) -> None:
    names = ", ".join(str(each.path) for each in files)
    if seals:
        if all(is_sealed(line) for lines in before for line in lines):
            others = "on every server" if parsed.text("dir") else "on every server, and with -dir for your folder"
            narrate(parsed, f"Keep the old sealing key until you have run this {others}.")
            if parsed.text("dir"):
                narrate(parsed, NEW_COPY)
        else:
            narrate(
                parsed,
                "A secret that was plain may survive on the disk. When all is sealed, replace it with `caserver secret change`.\n"
                "Then run `caserver rotate`, because that secret also opens the key of the present root CA.",
            )
        narrate(parsed, f"Sealed {names}." + " The server has opened it." * reloads)
    else:
        narrate(parsed, f"Stored the plain secret in {names}.")
        narrate(parsed, "Now remove cluster_secret_seal from the settings." + " Then reload the server." * reloads)
    if parsed.switch("no-reload") and not parsed.text("dir"):
        narrate(parsed, "If the server runs, reload it, and run `caserver doctor` before you restart it.")
