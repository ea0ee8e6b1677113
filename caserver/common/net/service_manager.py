"""Messages to systemd about the state of this process (``Type=notify``), and its signal for a reload."""

from __future__ import annotations

import contextlib
import signal
import socket
from collections.abc import Mapping

_held: set[int] = set()  # signals that came before their handler


def hold_reloads() -> None:
    """Keep SIGHUP for ``release_reloads``, so that it does not end a process that still starts."""
    # A handler, because child processes would inherit a blocked or ignored signal.
    if hasattr(signal, "SIGHUP"):  # on Windows, the command must get as far as its refusal
        signal.signal(signal.SIGHUP, lambda number, _: _held.add(number))


def release_reloads() -> None:
    """Raise a held SIGHUP again. Call this when its handler is set."""
    if _held:
        signal.raise_signal(_held.pop())


def notify(environ: Mapping[str, str], *facts: str) -> None:
    """Send facts such as ``READY=1``; do nothing without a service manager that wants them."""
    address = environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):  # an abstract name
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
        connection.sendto("\n".join(facts).encode(), address)
