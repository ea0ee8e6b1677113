"""``caserver secret seal`` and ``unseal``: change the stored form of the cluster secret, on one server or in a folder.

Each replaces one file in one step, and never the settings. A server with commands starts with either form, so no
interruption leaves it without its secret.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli import places
from caserver.cli.agent import SOURCES, load
from caserver.cli.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError, options
from caserver.cli.machine import execute, reload_fault
from caserver.cli.output import format_flag
from caserver.cli.results import conclude, narrate
from caserver.cli.seal_unit import POLL, opening_fault, require_started
from caserver.cli.secret_files import Folder, SecretFile, key_ids, to_plain, to_stored
from caserver.cli.waiting import monotonic, pause
from caserver.common.text.fields import Secret

if TYPE_CHECKING:
    from caserver.server.keys.sealed_secret.sealing import Sealing

_FILE = "CASERVER_CLUSTER_SECRET_FILE"
_RELOAD_SECONDS = 10.0  # beyond the time of the commands
_NO_COMMANDS = (
    "has no commands; first add cluster_secret_seal { seal_with, open_with }, as `caserver help sealed-secret` shows"
)


def _convert(parsed: Parsed, environ: Mapping[str, str], *, seals: bool) -> None:
    if "dir" in parsed.given and (not parsed.text("dir") or parsed.texts("config-file")):
        raise UsageError("give either -dir with the folder of `caserver init`, or the settings of one server")
    reloads = not (parsed.text("dir") or parsed.switch("no-reload"))
    try:
        files = _of_folder(Path(parsed.text("dir"))) if parsed.text("dir") else [_of_server(parsed, environ)]
        if reloads and require_started(execute) not in ("running", "reload"):
            raise CommandFailed("Nothing was changed: the unit caserver does not run; start it, or add -no-reload")
        before = [each.lines() for each in files]
        # All commands run before the first file changes.
        after = [_converted(each, lines, seals=seals) for each, lines in zip(files, before, strict=True)]
        for each, lines in zip(files, after, strict=True):
            each.replace(lines)
    except OSError as exc:
        raise CommandFailed(f"Cannot change the file of the secret: {exc}; correct that, and run this again") from exc
    if reloads:
        _reload(files[0], before[0], after[0], seals=seals)
    _report(parsed, files, before, seals=seals, reloads=reloads)
    facts = {"Files": [str(each.path) for each in files], "Keys": key_ids(after[0], files[0].path)}
    conclude(parsed, {"Sealed": seals, "Reloaded": reloads, **facts})


def _of_folder(directory: Path) -> list[SecretFile]:
    folder = Folder.at(directory)
    return [*folder.servers, *(each for each in (folder.next, folder.former) if each.path.exists())]


def _of_server(parsed: Parsed, environ: Mapping[str, str]) -> SecretFile:
    from caserver.common.settings.sources import gather  # noqa: PLC0415 - few commands need it
    from caserver.server.config.known_keys import KEYS  # noqa: PLC0415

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


def _converted(file: SecretFile, lines: Sequence[Secret], *, seals: bool) -> tuple[Secret, ...]:
    """A sealed secret is sealed anew, so that it follows a new version of the key in the key service."""
    if seals and file.sealing is None:
        raise CommandFailed(f"Nothing was sealed: the server of {file.path} {_NO_COMMANDS}")
    unchanged = f"{file.path} is unchanged"
    key_ids(lines, unchanged)
    secrets = to_plain(lines, file.sealing, unchanged)
    return to_stored(secrets, file.sealing, unchanged) if seals else secrets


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
            f"{fault}. {file.path} stays sealed, because it cannot be written: {exc}. Do not restart the server; correct "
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
    from caserver.server.keys.sealed_secret.lines import is_sealed  # noqa: PLC0415 - loads the certificate library

    names = ", ".join(str(each.path) for each in files)
    if seals:
        narrate(parsed, f"Sealed {names}." + " The server has opened it." * reloads)
        if not all(is_sealed(each) for lines in before for each in lines):
            narrate(
                parsed,
                "A secret that was plain may survive on the disk. When all is sealed, run `caserver secret change`.\n"
                "Then run `caserver rotate`, because that secret also opens the key of the present root CA.",
            )
    else:
        narrate(parsed, f"Stored the plain secret in {names}.")
        narrate(parsed, "Now remove cluster_secret_seal from the settings." + " Then reload the server." * reloads)
    if parsed.switch("no-reload") and not parsed.text("dir"):
        narrate(parsed, "If the server runs, reload it, and run `caserver doctor` before you restart it.")


_FLAGS = options(
    Flag("dir", "Folder that `caserver init` wrote, in place of a server.", placeholder="path", kind=Kind.WRITE),
    *SOURCES[:2],
    Flag("no-reload", "Only change the file: the server is stopped, or is not the unit caserver.", takes=Takes.NOTHING),
    format_flag("text", "json"),
)
COMMANDS = (
    Command(
        words="secret seal",
        usage="[options]",
        description="Store the cluster secret sealed by a key service. Run it as root on a server that has the setting "
        f"cluster_secret_seal. The command checks that the result opens, replaces {places.SECRET}, and reloads the server. If "
        "the server cannot open it, the command restores the file. A secret that is sealed already is sealed anew.",
        example="caserver secret seal\n      $ caserver secret seal -dir=cluster",
        flags=_FLAGS,
        run=partial(_convert, seals=True),
    ),
    Command(
        words="secret unseal",
        usage="[options]",
        description=f"Store the plain cluster secret again. Run it as root: it replaces {places.SECRET}, and reloads "
        "the server. Anybody who gets that disk then has the keys of the CA. Afterwards, remove the setting cluster_secret_seal.",
        example="caserver secret unseal",
        flags=_FLAGS,
        run=partial(_convert, seals=False),
    ),
)
