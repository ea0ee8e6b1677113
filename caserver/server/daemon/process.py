"""Settings of the whole process: logs, memory, and how it ends when it cannot end in order."""

from __future__ import annotations

import ctypes
import errno
import gc
import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import NoReturn

import structlog

from caserver.common.environment import Clock
from caserver.common.file_remedies import write_remedy
from caserver.common.net.listening import CannotListen
from caserver.common.net.unix_socket import UnixSocket
from caserver.common.telemetry import logs
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.listeners import Ports

EXIT_FAILED = 1
# New objects before a collection of the youngest generation; such collections before one of the next generation; and so on.
# A full collection visits each waiting connection, and holds both threads meanwhile. Closed connections leave no garbage.
GC_THRESHOLDS = (1_000, 5, 2_000)
# Settings of glibc's allocator: the variable, the number in malloc.h, and our value.
_ALLOCATOR = (
    ("MALLOC_ARENA_MAX", -8, 1),  # all later threads use one heap, so each can use what another has freed
    ("MALLOC_MMAP_THRESHOLD_", -3, 1 << 20),  # larger blocks, such as a snapshot, return to the system at once
    ("MALLOC_TRIM_THRESHOLD_", -1, 2 << 20),  # the buffer of a read from a socket stays for the next read
)

_DISK_FAILED = (
    "repair or replace the disk of data_dir; if the data is lost, restore a backup (a single server), or start with "
    "-rejoin while most other servers are up"
)
_REMEDIES = {
    errno.ENOSPC: "make room on the disk of data_dir and start again: nothing that was acknowledged is lost",
    errno.EDQUOT: "raise the quota of the disk of data_dir and start again: nothing that was acknowledged is lost",
    **{
        number: str(write_remedy(OSError(number, ""), "data_dir"))
        for number in (errno.EFBIG, errno.EMFILE, errno.ENFILE)
    },
    errno.EIO: _DISK_FAILED,
    errno.EROFS: _DISK_FAILED,
    errno.EACCES: "let the user of the agent own that file or directory (0700, files 0600); for a file in data_dir, run chown -R on data_dir",
}

_log = structlog.get_logger("caserver.agent")


def configure_logs(config: AgentConfig, clock: Clock) -> None:
    """Log as the settings say, and never one of their secrets."""
    logs.configure(
        level=config.log_level,
        as_json=config.log_json,
        node=config.node_name,
        clock=clock,
        secrets=(*config.cluster_secrets, *config.acl.secrets),
    )


def explain(error: BaseException, ports: Ports) -> str:
    """Return the message of an error; errors of the system get a remedy."""
    if isinstance(error, CannotListen):
        remedy = _listen_remedy(error, ports)
    else:
        remedy = _REMEDIES.get(error.errno or 0) if isinstance(error, OSError) else None
    return f"{error}; {remedy}" if remedy else str(error)


def _listen_remedy(error: CannotListen, ports: Ports) -> str | None:
    """Name the settings of the one listener that failed. Each listener has a port of its own."""
    if isinstance(error.address, UnixSocket):
        return {
            errno.EADDRINUSE: "stop the process that has the socket, or choose another path",
            errno.EACCES: "let the user of the agent write to the directory of the socket",
            errno.ENOENT: "create the directory of the socket",
        }.get(error.errno or 0)
    address, port = {
        ports.http: ("client_addr or addresses.http", "-http-port or ports.http"),
        ports.https: ("client_addr or addresses.https", "-https-port or ports.https"),
        ports.server: ("bind_addr", "server_port in its `peer` block, on all servers"),
        ports.forward: ("bind_addr", "forward_port in its `peer` block, on all servers"),
    }[error.address[1]]
    return {
        errno.EADDRINUSE: f"stop the process that has the port, or choose another one with {port}",
        errno.EACCES: f"choose a port above 1023 with {port}",
        errno.EADDRNOTAVAIL: f"set {address} to an address of this machine",
    }.get(error.errno or 0)


def end_at_once(reason: str) -> NoReturn:
    """End the process like a crash, which loses nothing that was acknowledged. Hanging threads allow no other end."""
    _log.error(reason)
    logging.shutdown()
    os._exit(EXIT_FAILED)


def keep_little_free_memory(environ: Mapping[str, str]) -> None:
    """Set the allocator of glibc, except for the settings that the operator has given as a variable or a tunable."""
    for variable, number, value in _ALLOCATOR:
        tunable = variable.removeprefix("MALLOC_").removesuffix("_").lower()
        if variable not in environ and tunable not in environ.get("GLIBC_TUNABLES", ""):
            with suppress(AttributeError):  # another C library
                ctypes.CDLL(None).mallopt(number, value)


def collect_garbage_rarely() -> None:
    """Make full garbage collections rare, and exempt the objects of the start from them."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
