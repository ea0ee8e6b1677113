"""The remedy for a file that cannot be written. It depends on the error: more room does not cure a missing permission."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from caserver.remedies import Remedy, outside

_PERMIT = "give the user of the server permission to write to {path}, or to create it"
_UNBLOCK = "move away the file that blocks the path {path}"
_REPAIR = "repair the disk of {path}"
_REMEDIES: dict[int | None, str] = {
    errno.ENOSPC: "make room on the disk of {path}, which lacks space or inodes",
    errno.EDQUOT: "raise the quota on the disk of {path}",
    errno.EACCES: _PERMIT,
    errno.EPERM: f"{_PERMIT}, and remove any attribute that forbids it (lsattr)",
    # The unit of systemd makes every other directory read-only.
    errno.EROFS: "mount the disk of {path} for writing, or add the directory to ReadWritePaths= of the systemd unit "
    "and restart the server",
    errno.ENOENT: "put {path} back, or mount its disk",
    errno.EEXIST: _UNBLOCK,
    errno.ENOTDIR: _UNBLOCK,
    errno.ELOOP: _UNBLOCK,
    errno.EISDIR: "move away the directory that takes the place of a file at {path}",
    errno.EFBIG: "restart the server with a higher limit for the size of files (LimitFSIZE, or `ulimit -f`)",
    errno.EMFILE: "restart the server with a higher limit for open files (LimitNOFILE, or `ulimit -n`)",
    errno.ENFILE: "raise the machine's limit for open files (fs.file-max)",
}


class UnusableFile(OSError):
    """A file that our own check refuses. That check knows the remedy better than the error number does."""

    def __init__(self, number: int, problem: str, path: Path, remedy: Remedy) -> None:
        super().__init__(number, problem, str(path))
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}; {self.remedy}"


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents; OSError."""
    try:
        path.mkdir(mode, parents=True, exist_ok=True)
    except FileExistsError as exc:
        refuse_broken_link(Path(exc.filename))
        raise


def refuse_broken_link(link: Path) -> None:
    """Raise UnusableFile for a link to a disk that is not mounted. The system reports it as a file that is in the way."""
    if link.is_symlink() and not os.path.lexists(target := os.path.realpath(link)):
        remedy = outside(f"mount the disk of {target}, or create that directory if it has no disk of its own")
        raise UnusableFile(errno.ENOENT, f"a link leads to {target}, which does not exist", link, remedy)


def write_problem(error: OSError, path: Path | str) -> str:
    """Return the file and its error, without a remedy. ``path`` stands in if the error names no file."""
    return f"{error.filename or path}: {error.strerror or error}"


def write_remedy(error: OSError, path: Path | str) -> Remedy:
    """Return what lets a server write to ``path`` again: a file, a directory, or the name of its setting."""
    if isinstance(error, UnusableFile):
        return error.remedy
    return outside(_REMEDIES.get(error.errno, _REPAIR).format(path=path))
