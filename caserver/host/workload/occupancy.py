"""A directory has the files of one service. It is occupied while it has a leaf of that service, and an agent keeps that leaf.

The agent shows this by a shared lock on one byte of the directory itself; the name of the service selects the byte. So agents
of the same service never exclude each other, every path to the directory finds the lock, and it ends with the process.
Any reader of the directory can take such a lock, so a lock without the leaf counts for nothing.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import resource
from contextlib import suppress
from pathlib import Path

from caserver.client.leaf_files import chain_in
from caserver.common.byte_locks import byte_lock, is_locked
from caserver.common.files import read_regular
from caserver.host.workload.files import opened
from caserver.host.workload.ownership import CERT
from caserver.host.workload.settings import Workload
from caserver.pki.certificates import uri_sans
from caserver.pki.spiffe import parse_service_uri
from caserver.remedies import outside

OWN_DIRECTORY = "give each service its own directory, with -out or the setting directory"


class Occupancy:
    """The lock of one service on its directory. Without locks in the file system, it does nothing."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []  # the newest one last; ``pop`` hands each to only one thread
        self._has_ended = False
        self._refused: Workload | None = None  # a reload makes a new object, also for equal settings

    def refusal(self, workload: Workload, other: str, *, is_occupied: bool) -> str:
        """Return why the service must not replace the files of an ``other`` one, or an empty text.

        A refusal lasts until a reload, or until those files are gone: the other agent may only be restarting.
        """
        self._refused = workload if is_occupied or (other and self._refused is workload) else None
        if self._refused is None:
            return ""
        if is_occupied:
            return f"a running agent keeps the files of {other} in this directory; {OWN_DIRECTORY}"
        remedy = outside(OWN_DIRECTORY).otherwise(outside("reload this agent"), f"only if {other} has ended for good")
        return f"a stopped agent has kept the files of {other} in this directory; {remedy}"

    def renew(self, workload: Workload) -> None:
        """Lock the directory that has the path now, and create it if necessary. It may have been replaced."""
        if workload.directory is None:
            return
        with suppress(OSError), opened(workload.directory) as top:
            if top < resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2:  # connections need descriptors, too
                fcntl.fcntl(top, fcntl.F_OFD_SETLK, byte_lock(fcntl.F_RDLCK, _byte(workload.service)))
                self._descriptors.append(os.dup(top))
        self._close_former()

    def end(self) -> None:
        """Release the directory, also if ``renew`` still runs in another thread."""
        self._has_ended = True
        self._close_former()

    def _close_former(self) -> None:
        with suppress(IndexError):
            while self._has_ended or len(self._descriptors) > 1:
                os.close(self._descriptors.pop(0))


def other_service(workload: Workload) -> tuple[str, bool]:
    """Return another service whose leaf is in the directory of this one, and whether it occupies the directory."""
    if workload.directory is None:
        return "", False
    try:
        chain = chain_in(read_regular(workload.directory / "current" / CERT))
    except OSError:
        return "", False
    service = parse_service_uri(uri_sans(chain[0])[0]).service if chain else ""
    return ("", False) if service in ("", workload.service) else (service, _is_occupied(workload.directory, service))


def _is_occupied(directory: Path, service: str) -> bool:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            return is_locked(descriptor, _byte(service))
        finally:
            os.close(descriptor)
    except OSError:
        return False


def _byte(service: str) -> int:
    """All releases must compute the same byte."""
    return int.from_bytes(hashlib.sha256(service.encode()).digest()[:7])
