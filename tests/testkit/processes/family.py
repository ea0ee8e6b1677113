"""The processes that a process has started."""

from pathlib import Path


def children_of(pid: int) -> list[int]:
    """Return the process IDs of the children of the main thread."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
