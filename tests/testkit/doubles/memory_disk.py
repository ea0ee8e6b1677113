"""A disk in memory that can fail and lose power."""

from __future__ import annotations

from collections.abc import Callable

from caserver.server.raft.storage import disk


class MemoryDisk(disk.MemoryDisk):
    def __init__(self, *, before_change: Callable[[str, str], None] | None = None) -> None:
        """``before_change(operation, name)`` is called before each append, datasync and replace, and may raise OSError."""
        super().__init__()
        self._durable_bytes: dict[str, int] = {}
        self._before_change = before_change

    def append(self, name: str, data: bytes) -> None:
        self._announce("append", name)
        super().append(name, data)

    def datasync(self, name: str) -> None:
        self._announce("datasync", name)
        self._durable_bytes[name] = len(self._files.setdefault(name, bytearray()))

    def replace(self, name: str, data: bytes | None) -> None:
        self._announce("replace", name)
        super().replace(name, data)
        self._durable_bytes[name] = 0 if data is None else len(data)

    def after_power_loss(self, *, surviving_bytes: int = 0) -> MemoryDisk:
        """A new disk with the durable bytes, and up to ``surviving_bytes`` of the others of each file."""
        survivor = MemoryDisk()
        for name, content in self._files.items():
            durable = self._durable_bytes.get(name)
            if durable is None and not surviving_bytes:
                continue
            kept = content[: (durable or 0) + surviving_bytes]
            survivor._files[name] = kept
            survivor._durable_bytes[name] = len(kept)
        return survivor

    def _announce(self, operation: str, name: str) -> None:
        if self._before_change is not None:
            self._before_change(operation, name)
