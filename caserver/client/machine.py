"""What a machine says of itself in its proofs. The servers show it, and tell clones apart by it."""

from __future__ import annotations

import hashlib
import socket
from contextlib import suppress
from pathlib import Path

from caserver.common.environment import release


def describe_machine(key_file: Path) -> dict[str, str]:
    """Return the texts of a ``Contact``; a fact that cannot be read is empty."""
    disk = ""
    with suppress(OSError):  # the directory stays when a key is replaced, and when a container is created again
        disk = _mark(f"{_text('/etc/machine-id')} {key_file.parent.stat().st_ino}")
    boot = _text("/proc/sys/kernel/random/boot_id")
    label = socket.gethostname().encode("ascii", "replace").decode()  # the system allows any bytes
    return {"label": label, "release": release(), "disk": disk, "boot": boot and _mark(boot)}


def machine_mark() -> str:
    """Return a hash of the ID of this machine."""
    return _mark(_text("/etc/machine-id"))


def _text(path: str) -> str:
    with suppress(OSError):
        return Path(path).read_text(encoding="ascii", errors="replace").strip()
    return ""


def _mark(text: str) -> str:
    """Return a short hash, because the ID of a machine is confidential."""
    return hashlib.sha256(f"caserver machine {text}".encode()).hexdigest()[:8]
