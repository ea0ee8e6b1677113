"""The systemd unit of a server with a sealed secret: its drop-in, and its verdict on whether the secret opens."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from caserver.cli.files.places import CONFIGS, UNITS
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import pause
from caserver.cli.setup.install_hsm import DEVICES
from caserver.cli.setup.installed import Installed
from caserver.cli.setup.machine import Machine
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.server.keys.sealed_secret.sealing import Sealing, fingerprint
from caserver.server.keys.sealed_secret.verdicts import Verdict, read_verdict

Execute = Callable[[Sequence[str]], tuple[int, str]]

POLL = 0.05  # seconds
_DROP_IN = f"{UNITS}/caserver.service.d/seal.conf"
_NO_SWAP = "[Service]\n# The opened secret must not reach the disk.\nMemorySwapMax=0\n"
_ON_ITS_WAY = ("dead", "start-pre", "start")  # states of a unit whose start has no result yet


def unit_state(execute: Execute) -> tuple[str, Verdict | None]:
    """Return the SubState of the unit, and the latest verdict of its server; empty and None as far as they are unknown."""
    try:
        code, output = execute(["systemctl", "show", "--property=SubState,StatusText,Job", "caserver"])
    except OSError:
        return "", None
    facts = dict(line.partition("=")[::2] for line in output.splitlines() if not code)
    state = facts.get("SubState", "")
    return "stopped" if state == "dead" and not facts.get("Job") else state, read_verdict(facts.get("StatusText", ""))


def require_started(execute: Execute) -> str:
    """Return the SubState. Refuse a server that still waits for its secret: `systemctl reload` would wait as long."""
    state, verdict = unit_state(execute)
    if state == "start" and verdict and verdict.fault:
        raise CommandFailed(
            f"Nothing was changed: the server has not started, because it cannot open its secret: {printable(verdict.fault)}"
        )
    return state


def opening_fault(execute: Execute, lines: Sequence[Secret], sealing: Sealing) -> str | None:
    """Return why the server has not opened these lines; empty if it has, and None if it has not tried them yet."""
    _, verdict = unit_state(execute)
    if verdict is None or verdict.fingerprint != fingerprint(lines, sealing):
        return None
    return verdict.fault and f"the server could not open the sealed secret: {printable(verdict.fault)}"


def plan_seal(machine: Machine, settings: Installed) -> None:
    """Plan the drop-in and the wait for the server's verdict, or the removal of the drop-in if nothing is sealed any more."""
    command = settings.text("cluster_secret_seal.open_with")
    if not command:
        if settings.is_complete:
            machine.remove_stamped(_DROP_IN)
        return
    uses_tpm = "systemd-creds" in command
    machine.stamped(_DROP_IN, _NO_SWAP + DEVICES * uses_tpm)
    # Not SupplementaryGroups=: `secret seal` runs the commands as this user, too.
    has_group = uses_tpm and not machine.execute(["getent", "group", "tss"])[0]
    if has_group and "tss" not in machine.execute(["id", "-Gn", "caserver"])[1].split():
        machine.command("usermod", "-aG", "tss", "caserver")
    machine.first_start = ("wait until the server has opened its secret", lambda: _wait_until_opened(machine))


def _wait_until_opened(machine: Machine) -> None:
    """Return also if the start fails for another reason, which `systemctl start` then reports."""
    while True:
        state, verdict = unit_state(machine.execute)
        if state not in _ON_ITS_WAY or (state == "start" and verdict and not verdict.fault):
            return
        if state == "start" and verdict:
            raise CommandFailed(
                f"The server cannot open its secret, and keeps trying: {printable(verdict.fault)}\n"
                f"It runs the command from {CONFIGS} as the user caserver, without your variables, and in the sandbox of "
                "its unit; see `caserver help sealed-secret`. Correct that, and run install again."
            )
        pause(POLL)
