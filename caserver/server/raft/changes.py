"""Adds and removes one server at a time, on the leader.

Two lists that differ by one server have no separate majorities. These rules keep that true, and keep the cluster working:

* A change waits until the former change and the first entry of this term are committed.
* A majority of the present list and of the new one must confirm the leader after the request has arrived.
* A new server must be among them, so it has its log and its vote before any election can need them.
* The leader never removes itself. It hands leadership over, and its successor removes it.

An addition without an answer may still take effect. To give it up, the operator repeats the removal until that succeeds.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.server.raft.elections import Timing
from caserver.server.raft.entries import Configuration, Removal
from caserver.server.raft.members import Members
from caserver.server.raft.peers import is_majority
from caserver.server.raft.ports import (
    AddServer,
    ChangeAnswer,
    ChangeOutcome,
    NotCommitted,
    OutcomeUnknown,
    ServerChange,
    Verdict,
)
from caserver.server.raft.reads import Reads
from caserver.server.raft.replication import Replication
from caserver.server.raft.seam import DISCARDED, SUCCESS, Core

REMOVALS_KEPT = 64  # a server that missed more later removals runs on, and counts for nothing
_DEAF = (
    "the leader does not listen for other servers: give it a `peer` block for itself, a cluster_secret and a free "
    "server port, and restart it"
)


class _Attempt(Struct, frozen=True):
    """A request that waits for confirmations."""

    change: ServerChange
    done: Callable[[ChangeOutcome], None]
    term: int
    last_round: int  # confirmations up to this round are older than the request
    commit_index: int  # a new server must have this entry
    until: float  # monotonic


class Changes:
    """One for each engine, without I/O of its own."""

    def __init__(
        self,
        node: str,
        core: Core,
        members: Members,
        replication: Replication,
        reads: Reads,
        clock: Clock,
        timing: Timing,
        *,
        transfer: Callable[[], object],
    ) -> None:
        """``transfer`` begins to hand leadership over."""
        self._node, self._core, self._members, self._replication = node, core, members, replication
        self._reads, self._clock, self._timing, self._transfer = reads, clock, timing, transfer
        self._attempts: list[_Attempt] = []
        self._ask_at = 0.0  # monotonic

    def begin(self, change: ServerChange, done: Callable[[ChangeOutcome], None]) -> None:
        """Try for one election timeout; ``done`` is called once."""
        core, until = self._core, self._clock.monotonic() + self._timing.timeout_max
        self._attempts.append(_Attempt(change, done, core.term(), self._reads.last_round, core.commit_index(), until))
        self._ask_at = 0.0
        if isinstance(change, AddServer) and core.is_leader() and change.name not in self._members.servers:
            self._members.invite(change.name, change.address)

    def run(self, *, transferring: bool) -> None:
        """Decide the requests that can be decided, and ask the peers again for the others."""
        if not self._attempts:
            return
        attempts, self._attempts = self._attempts, []
        for attempt in attempts:
            if transferring or not self._core.is_leader() or self._core.term() != attempt.term:
                attempt.done(NotCommitted("this server does not lead, or hands leadership over"))
            else:
                transferring = self._continue(attempt)
        now = self._clock.monotonic()
        if self._attempts and now >= self._ask_at:
            self._ask_at = now + self._timing.heartbeat
            self._reads.barrier(lambda _: None)

    def _continue(self, attempt: _Attempt) -> bool:
        """Take the next step of one request; whether it hands leadership over."""
        change, present = attempt.change, self._reads.confirmed_after(attempt.last_round)
        name = self._name(change)
        answer = self._answer(attempt, name, present)
        if answer is None and name == self._node:
            self._transfer()
            attempt.done(NotCommitted("the leader hands leadership over before it is removed"))
            return True
        if answer is None:
            self._members.append(self._changed(change, name), partial(_decided, attempt.done, name))
        elif answer.verdict in {Verdict.WAITING, Verdict.NO_MAJORITY} and self._clock.monotonic() < attempt.until:
            self._attempts.append(attempt)
        else:
            attempt.done(answer)
        return False

    def _name(self, change: ServerChange) -> str:
        """Return the name of the server; empty if none has or had the given address."""
        if isinstance(change, AddServer) or change.name:
            return change.name
        members = self._members
        listed = [(name, members.addresses.of(name)) for name in members.servers]
        # Before the connected ones: a repeated request must not end the successor at the same address.
        former = [(name, each.address) for name, each in members.configuration.removed.items()]
        linked = [(name, members.addresses.of(name)) for name, view in members.peers.items() if view.linked]
        return next((name for name, each in listed + former + linked if each and str(each) == change.address), "")

    def _answer(self, attempt: _Attempt, name: str, present: set[str]) -> ChangeAnswer | None:
        """Return why no entry is appended now; None if it may be."""
        members, change = self._members, attempt.change
        if not members.is_settled():
            return ChangeAnswer(Verdict.WAITING, name, "an earlier change or election is not committed yet")
        if not is_majority(present, members.others):
            return ChangeAnswer(Verdict.WAITING, name, "no majority has confirmed the leader yet")
        if isinstance(change, AddServer):
            found, servers = self._against_adding(change, attempt, present), {*members.servers, name}
        else:
            found, servers = self._against_removing(name), set(members.servers) - {name}
        absent = sorted(servers - present - {self._node})
        if found is None and 2 * len(absent) >= len(servers):
            reason = (
                f"the servers would be {', '.join(sorted(servers))}, and have no majority without {', '.join(absent)}"
            )
            return ChangeAnswer(Verdict.NO_MAJORITY, name, f"{reason}: first start or remove the absent servers")
        return found

    def _against_adding(self, change: AddServer, attempt: _Attempt, present: set[str]) -> ChangeAnswer | None:
        members, name = self._members, change.name
        view, address = members.peers.get(name), members.addresses.of(name)
        is_linked, is_listed = view is not None and view.linked, name in members.servers
        if (is_listed or is_linked) and address is not None and address[:2] != change.address[:2]:
            remedy = "to move it, change its own `peer` block and restart it" if is_listed else "give that address"
            return ChangeAnswer(Verdict.REFUSED, name, f"{name} is at {address}, not at {change.address}: {remedy}")
        if name == self._node or (is_listed and name in present and members.has_log(name)):
            return ChangeAnswer(Verdict.UNCHANGED, name)
        if not members.addresses.listens:
            return ChangeAnswer(Verdict.REFUSED, name, _DEAF)
        if fault := members.key_fault(name):
            reason = f"{fault}: give it the cluster_secret list of the others; see `caserver secret`"
            return ChangeAnswer(Verdict.REFUSED, name, reason)
        if not is_linked:
            reason = f"{name} is not connected: {members.addresses.faults.get(name, 'no attempt has ended yet')}"
        elif self._replication.next_indexes.get(name, 0) <= attempt.commit_index:
            reason = f"{name} catches up: {self._replication.progress(name)}"
        elif name not in present or not members.has_log(name) or not members.knows_its_removal(name):
            reason = f"{name} has caught up, and waits for its vote"
        else:
            return None
        return ChangeAnswer(
            Verdict.WAITING, name, f"{reason}; it is listed already" if is_listed else reason, lacks_link=not is_linked
        )

    def _against_removing(self, name: str) -> ChangeAnswer | None:
        members = self._members
        if members.servers == (name,):
            return ChangeAnswer(Verdict.REFUSED, name, f"{name} is the only server: first add another one")
        view, removal = members.peers.get(name), members.configuration.removed.get(name)
        runs = view is not None and view.linked and view.run_id not in {"", removal and removal.run_id}
        if name in members.servers or runs:
            return None  # a server that was never added ends by its removal, too
        return ChangeAnswer(Verdict.UNKNOWN_SERVER if removal is None else Verdict.UNCHANGED, name)

    def _changed(self, change: ServerChange, name: str) -> Configuration:
        """Return the next configuration, with the addresses that work now."""
        members, index = self._members, self._core.last()[1] + 1
        servers = {each: members.addresses.of(each) for each in sorted({*members.servers, name})}
        removed = dict(members.configuration.removed)
        if not isinstance(change, AddServer):
            removed[name] = Removal(index, servers.pop(name), members.peers[name].run_id)
        newest = sorted(removed.items(), key=lambda each: -each[1].index)[:REMOVALS_KEPT]
        return Configuration(index, servers, dict(newest))


def _decided(done: Callable[[ChangeOutcome], None], name: str, _: object, reason: int) -> None:
    if reason == SUCCESS:
        done(ChangeAnswer(Verdict.CHANGED, name))
    elif reason == DISCARDED:
        done(NotCommitted("an entry of another leader replaced the change"))
    else:
        done(OutcomeUnknown("a snapshot of a later state arrived before the outcome was known"))
