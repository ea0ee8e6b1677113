"""Decides which worlds count as one state: those that differ only in keys, serial numbers, indexes and minutes.

The memory of the servers counts by what has happened since their start. A fact that is missing here makes the search skip
some stories; it never causes a false alarm.
"""

from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.removals import known_intermediates, withdrawn_ids
from tests.testkit.rigs.nodes import DAY


def outline(world):
    """Return a hashable value that is equal for worlds in the same state."""
    return _Outline(world).of_world()


class _Outline:
    def __init__(self, world):
        self._world = world
        self._now = world.clock.now().timestamp()
        self._number = world.root_ids.index  # stands for the ID of a root

    def of_world(self):
        world = self._world
        return (
            self._of_state(world.state),
            world.backup and self._of_state(world.backup.state),
            tuple(map(self._of_holder, world.holders)),
            tuple((self._of_files(host.written), host.is_refused) for host in world.hosts),
            frozenset(map(self._of_leaf, world.promises.revoked)),
            len(world.root_ids),
            self._numbers(world.withdrawn_at_restart),
            world.is_resumed,
            world.may_lack_readers,
            world.is_rested,
            world.orders,
            world.has_settled,
            world.has_settled_before,
        )

    def _of_state(self, state):
        ledger = unexpired(state.ledger, 0)
        return (
            frozenset(self._of_root(root, state) for root in state.roots),
            self._numbers(withdrawn_ids(state)),
            len(known_intermediates(state)),
            state.revocation and self._of_revocation(state.revocation),
            frozenset((self._number(batch.root_id), batch.services, self._days(batch.not_after)) for batch in ledger),
            frozenset((host.name, host.services) for host in state.acl.hosts.values()),
            state.cluster_id == state.first_cluster_id,
            frozenset(state.dismissed or ()),
            frozenset(state.failures or ()),
            frozenset((leaf.holder, self._number(leaf.root_id)) for leaf in state.stranded or ()),
        )

    def _of_root(self, root, state):
        return (
            self._number(root.id),
            root.active,
            bool(root.distrusted_at),
            bool(root.below),
            len(root.intermediates),
            root.create_index <= state.restored_index,
        )

    def _of_revocation(self, revocation):
        job = revocation.job
        return (
            frozenset(revocation.stolen),
            self._numbers(revocation.root_ids),
            self._numbers(revocation.compromised),
            revocation.is_open,
            job and (job.is_held, job.settle, frozenset(job.skipped), job.expects_repetition),
        )

    def _of_holder(self, holder):
        told = holder.told
        return (
            holder.leaf and self._of_leaf(holder.leaf),
            self._of_files(holder.loaded),
            told and (self._of_files(told.files), told.trouble, told.obstacle, told.is_last),
            holder.has_called,
            holder.has_failed,
            holder.program_runs,
            holder.is_connected,
            holder.trouble,
            holder.is_skipped,
            holder.is_dismissed,
        )

    def _of_files(self, files):
        return self._numbers(files.root_ids), tuple(map(self._number, files.path))

    def _of_leaf(self, leaf):
        return self._number(leaf.root_id), self._days(leaf.expires_at)

    def _numbers(self, root_ids):
        return frozenset(map(self._number, root_ids))

    def _days(self, end):
        return round((end - self._now) / DAY) if end > self._now else None
