"""Tells the servers that a machine shuts down, so that rotations no longer wait for it."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.common.command_output import NoOutput, run

PATH = "/v1/acl/leave"
_TIMEOUT = 5.0  # seconds


def is_shutting_down(environ: Mapping[str, str], *, is_ephemeral: bool = True) -> bool:
    """Return whether the services of this machine end together with the agent.

    systemd also stops the agent alone, as for an upgrade. The services then keep their roots, so a revocation must wait for
    them. Without systemd, as in a container, the setting ``ephemeral`` is the only evidence.
    """
    if "INVOCATION_ID" not in environ:
        return is_ephemeral
    try:
        return (
            run(("systemctl", "show", "--property=SystemState", "--value"), b"", timeout=_TIMEOUT).strip()
            == b"stopping"
        )
    except (NoOutput, OSError):
        return False
