"""A client's memory of its CA, in the form of the state file. Every release must read it."""

from __future__ import annotations

from msgspec import Struct

from caserver.client.model.answer import RootsAnswer, fingerprint


class Handover(Struct, frozen=True):
    """The deadlines of roots that a restore has lost, in epoch seconds."""

    move_at: float  # replace no leaf before
    drop_at: float  # trust the lost roots until
    window: float = 0.0  # seconds after ``move_at`` over which new leaves are spread
    is_final: bool = False  # otherwise the lost roots stay as long as a leaf needs them


class Stamp(Struct, frozen=True, array_like=True):
    """The grant of a leaf, in words of the servers. A client only compares them."""

    naming: str = ""  # as in ``Signing``
    revision: str = ""  # of the grant for its service and host


class Trust(Struct, frozen=True):
    """The names of the roots that a client trusts or refuses."""

    trust_domain: str
    roots: frozenset[str] = frozenset()  # fingerprints; empty if they are unknown
    index: int = 0  # at which these roots were first seen; 0 if only the files of services name them
    origin: str = ""
    removed: dict[str, int] = {}  # fingerprint -> index at which the root was gone for an unknown reason
    withdrawn: tuple[str, ...] = ()  # fingerprints or their beginnings; only a new count in ``returns`` ends that
    named: dict[str, float] = {}  # withdrawn root -> time at which a server first named it
    restored: int | None = None  # index of the latest restore, if the cluster names it
    handover: Handover | None = None
    revisions: tuple[str, ...] = ()  # a name for each of the latest values of ``roots``, oldest first
    returns: dict[str, int] = {}  # as in ``RootsAnswer``; the highest counts so far
    stamps: dict[str, Stamp] = {}  # by the fingerprint of a leaf; without empty ones

    @property
    def revision(self) -> str:
        """The name of the present roots with their history; empty in the file of a former release."""
        return self.revisions[-1] if self.revisions else ""

    def has_dropped(self, der: bytes) -> bool:
        """Whether the CA has withdrawn a root, or may have."""
        return fingerprint(der) in self.removed or fingerprint(der).startswith(self.withdrawn)

    def is_same_ca(self, shown: RootsAnswer) -> bool:
        """Whether an answer is of this CA, at any time of its life."""
        return shown.is_of(self.trust_domain, self.origin, self.roots, lambda root: self.has_dropped(root.der))

    def is_restored(self, shown: RootsAnswer) -> bool:
        """Whether the CA was restored since the last answer."""
        return shown.is_restored_since(self.index, self.restored)

    def forgotten_at(self, shown: RootsAnswer) -> float:
        """Return the time of the latest withdrawal that a new restore lacks; 0 if there is none."""
        return shown.latest_lacking(self.named) if self.is_restored(shown) else 0.0
