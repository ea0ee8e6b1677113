"""Checks that the secrets in the folder of ``init`` open, and fit the cluster."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Collection, Iterator
from pathlib import Path

from caserver.cli.calls.api import API
from caserver.cli.files.folder_check_names import FOLDER, OLD_BACKUPS
from caserver.cli.files.secret_files import Folder, SecretFile, cluster_keys, id_of, new_opener, unopened
from caserver.cli.frame.flags import CommandFailed
from caserver.commands import System
from caserver.common.file_types import exists
from caserver.common.systems import runs_on
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.errors import InvalidConfig
from caserver.pki.checks import Check
from caserver.server.keys.sealed_secret.opener import Opener

_NO_SERVICE = (
    "repeat this on a machine that reaches the key service. If the key was deleted, no backup can be restored: restart no "
    "server, and see `caserver help sealed-secret`"
)


def check_secrets(api: API, directory: Path) -> list[Check]:
    """Return the checks of ``check_folder`` for the folder that it has found."""
    if not any(directory.glob("*/cluster_secret")):
        return [
            _unchecked(f"{directory} has no cluster secret", "repeat this with the whole folder of `caserver init`")
        ]
    try:
        return _checks(api, Folder.at(directory))
    except (OSError, InvalidConfig) as exc:
        return [_unreadable(directory, exc)]


def _checks(api: API, folder: Folder) -> list[Check]:
    if foreign := next(_foreign_settings(folder), None):
        return [_unchecked(f"another user can change the commands in {foreign}", "correct its owner and mode")]
    opener = new_opener()
    problems = [problem for file in folder.servers for problem in _opening_problems(opener, folder, file)]
    needed: Collection[str] = ()
    try:
        needed = cluster_keys(api).needed
    except CommandFailed as exc:
        reason = f"whether {folder.directory} fits the cluster: {exc}"
        problems.append(_unchecked(reason, "repeat this when a server answers, with the permission operator:read"))
    problems += _misfits(folder, needed)
    fine = Check(FOLDER, f"the secret in {folder.directory} opens, and fits the cluster")
    checks = [min(problems, key=lambda problem: problem.is_warning, default=fine)]
    former = _former_problem(opener, folder) if exists(folder.former.path) else None
    if former and not (former.is_warning and problems):
        checks.append(former._replace(name=OLD_BACKUPS))
    return checks


def _former_problem(opener: Opener, folder: Folder) -> Check | None:
    try:
        return next(_opening_problems(opener, folder, folder.former), None)
    except OSError as exc:  # a new backup does not need this file
        return _unreadable(folder.directory, exc)


def _unreadable(directory: Path, error: OSError | InvalidConfig) -> Check:
    if isinstance(error, OSError) and error.errno in (errno.EACCES, errno.EPERM):  # Unreadable is no PermissionError
        return _unchecked(str(error), f"repeat this as the owner of {directory}")
    return Check(FOLDER, _one_line(f"{directory} cannot be read: {error}"), "correct that file, or use your copy")


def _foreign_settings(folder: Folder) -> Iterator[Path]:
    """Nobody has named this folder in a flag, so a check must not run commands that another user has put there."""
    if not runs_on(System.UNIX):  # no command runs there
        return
    for file in folder.servers:
        for source in file.sealing.sources if file.sealing else ():
            found = source.stat()
            if found.st_uid not in (0, os.geteuid()) or found.st_mode & stat.S_IWOTH:
                yield source


def _opening_problems(opener: Opener, folder: Folder, file: SecretFile) -> Iterator[Check]:
    for line in file.lines(may_be_empty=True):
        result = opener.open(line, file.sealing)
        if isinstance(result, Secret):
            continue
        if result.is_dead:
            problem = f"{unopened(line, file.path)}, so it restores no backup"
            yield Check(FOLDER, _one_line(f"{problem}: {result.reason}"), folder.remedy(file))
        else:
            yield _unchecked(f"the key service of {file.path} does not work from here: {result.reason}", _NO_SERVICE)


def _misfits(folder: Folder, needed: Collection[str]) -> Iterator[Check]:
    for file in folder.servers:
        if missing := set(needed).difference(map(id_of, file.lines(may_be_empty=True))):
            problem = f"{file.path} does not fit the cluster: it lacks key {min(missing)}, which new backups need"
            yield Check(FOLDER, _one_line(problem), f"if this is the folder of this cluster, {folder.remedy(file)}")


def _unchecked(reason: str, remedy: str) -> Check:
    return Check(FOLDER, _one_line(f"not checked: {reason}"), remedy, is_warning=True)


def _one_line(text: str) -> str:
    return printable(" ".join(text.split()))
