"""Tells the servers that a machine shuts down, so that rotations no longer wait for it."""

from __future__ import annotations

import signal
from collections.abc import Mapping

import structlog

from caserver.common.command_output import NoOutput, run

PATH = "/v1/acl/leave"
_TIMEOUT = 5.0  # seconds

_log = structlog.get_logger("caserver.workload")


def is_shutting_down(environ: Mapping[str, str], *, is_ephemeral: bool = True) -> bool:
    """Return whether the services of this machine end together with the agent.

    systemd also stops the agent alone, as for an upgrade. The services then keep their roots, so a revocation must wait for
    them. Without systemd, as in a container, the setting ``ephemeral`` is the only evidence.
    """
    if "INVOCATION_ID" not in environ:
        return is_ephemeral
    try:
        return _system_state() == b"stopping"
    except (NoOutput, OSError) as exc:
        error = f"{exc}: {exc.said}" if isinstance(exc, NoOutput) and exc.said else str(exc)
        _log.warning("cannot ask systemctl whether the machine shuts down; rotations will wait for it", error=error)
        return False


def _system_state() -> bytes:
    # systemd sends SIGTERM first to the agent, and then to all other processes of the unit. By then, systemctl may be one of
    # them, so it inherits a mask from this thread.
    former = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        return run(("systemctl", "show", "--property=SystemState", "--value"), b"", timeout=_TIMEOUT).strip()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
