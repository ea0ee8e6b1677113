"""Gets a secret that no longer opens from the memory of its running server, sealed with the present commands."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import monotonic, pause
from caserver.cli.setup.machine import reload_fault
from caserver.cli.setup.seal_unit import POLL
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.server.keys.sealed_secret import rescue
from caserver.server.keys.sealed_secret.lines import key_id
from caserver.server.keys.sealed_secret.sealing import SealFailed, Sealing, opened


def from_memory(
    data_dir: Path, sealing: Sealing, keys: Collection[str], *, reloads: bool, timeout: float
) -> dict[str, Secret]:
    """Return the secrets of the server by their IDs; CommandFailed or OSError.

    The answer stays until the caller has stored them, so a second run succeeds even if the server has ended meanwhile.
    """
    earlier = ""
    if answer := rescue.read_answer(data_dir):
        try:
            secrets = _secrets(answer, sealing)
            if secrets.keys() >= set(keys):  # otherwise the answer may be from before a change of the secret
                return secrets
        except CommandFailed as exc:
            earlier = f"{exc}\n"
    rescue.ask(data_dir)
    if not reloads:
        raise CommandFailed(
            f"{earlier}If the server runs, do not restart it: it has the secret. Reload the server, and run this again."
        )
    try:
        answer = _after_reload(data_dir, timeout)
    except CommandFailed:
        rescue.withdraw(data_dir)
        raise
    return _secrets(answer, sealing)


def _after_reload(data_dir: Path, timeout: float) -> rescue.Answer:
    deadline = monotonic() + timeout
    if fault := reload_fault():
        raise CommandFailed(fault)
    while (answer := rescue.read_answer(data_dir)) is None:
        if monotonic() > deadline:
            raise CommandFailed(
                "The server has not sealed the secret in its memory; `journalctl -u caserver` has the reason, unless the "
                "server runs a release before 0.5.0. Do not restart it."
            )
        pause(POLL)
    return answer


def _secrets(answer: rescue.Answer, sealing: Sealing) -> dict[str, Secret]:
    if answer.fault:
        raise CommandFailed(
            f"The server could not seal the secret in its memory: {printable(answer.fault)}\n"
            "Do not restart it; correct that, and run this again."
        )
    try:
        return {key_id(secret): secret for secret in opened(map(Secret, answer.lines), sealing)}
    except (SealFailed, ValueError) as exc:
        raise CommandFailed(f"The secret that the server has sealed does not open: {worded(exc)}") from exc
