"""The arguments of every rule of a restore."""

from __future__ import annotations

from msgspec import Struct

from caserver.server.state.stored.model import CAState, Index


class RestoreInputs(Struct, frozen=True, kw_only=True):
    """The two states of a restore, and the decisions that several members of the result share."""

    cluster: CAState  # before the restore
    snapshot: CAState  # without the keys that the cluster has destroyed in its device
    result: CAState  # so far; only the members whose rows in ``MEMBERS`` come earlier are final
    keeps_roots: bool  # the roots of the snapshot are outdated, so those of the cluster stay
    index: Index  # of the result
    epoch: int  # CA epoch of the result
    now: int

    @property
    def is_same_ca(self) -> bool:
        """Whether the snapshot is of the CA that the cluster runs."""
        return self.cluster.cluster_id == self.snapshot.cluster_id

    @property
    def root_source(self) -> CAState:
        """The state whose roots the result gets."""
        return self.cluster if self.keeps_roots else self.snapshot
