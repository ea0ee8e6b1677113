"""Types of the documents in ``algorithms``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class AlgorithmsInForce(TypedDict):
    """The key types of roots and leaves, and the TLS libraries of the servers."""

    Root: str
    ClassicalRoots: int
    Leaves: str
    Services: dict[str, str]
    BundleProblem: str
    BundleCause: str
    BundleRemedy: str
    Servers: list[ServerLibrary]


class ServerLibrary(TypedDict):
    """The results of handshakes that one server has made with itself."""

    Name: str
    Library: str
    MLKEM: bool
    MLDSA: bool
