"""Checks the refused logins after a restore, and notes the calls of ``lost_hosts``. Each server does so for its own callers.

The first call must prove the key of a valid leaf. From then on, the key of the host is enough until that leaf expires. So a
host stays named after a revocation has withdrawn its root, but a leaf under a withdrawn root never names a further host.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.pki.certificates import load_certificate, public_key_der
from caserver.pki.host_proof import checked_proof
from caserver.pki.jws import NotVerified
from caserver.pki.key_marks import mark_of_key
from caserver.pki.leaf_proof import ProvenLeaf, proven_leaves
from caserver.server.holders.contacts import ContactTable, OwnContacts
from caserver.server.holders.identity import read_holder, read_ledger_name
from caserver.server.holders.lost_hosts import (
    HOLDER,
    NOTED_EVERY,
    LostCall,
    is_lost,
    latest_calls,
    newly_linked,
    reporter_of,
)
from caserver.server.replication.log import Log
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.stored.model import HOUR, CAState, HeldBatch

PER_SECOND, PER_ADDRESS = 10, 2  # proofs of leaves that a server checks in one second; an agent repeats the others
_VOUCHERS_MAX = 100_000
_LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")  # any other claim is not shown
_SERVICE = re.compile(r"[a-z0-9][a-z0-9_-]{0,255}")  # no host has another one, and the name enters a printed command


class LostCalls:
    """Notes the calls of lost hosts at this server."""

    def __init__(
        self,
        log: Log,
        table: ContactTable,
        own: OwnContacts,
        *,
        recipients: Callable[[set[int]], dict[int, str]],
        clock: Clock,
    ) -> None:
        """``recipients`` returns who has got the leaves with some serial numbers, by their receipts."""
        self._log = log
        self._table = table
        self._own = own
        self._recipients = recipients
        self._clock = clock
        self._second = 0
        self._checked = Counter[str]()  # in that second, by address
        self._vouchers = dict[int, bytes]()  # the mark of each proven key -> the one host key that it names

    def note_refusal(self, proof: str, address: str) -> bool:
        """Note a refused login. Return whether its sender should show its leaves; that does not reveal a deletion."""
        state = self._log.state
        if not state.restored_index or (sender := self._sender(proof, address)) is None:
            return False
        keys = ((HOLDER, reporter_of(sender.key), server) for server in self._servers())
        for known in latest_calls(filter(None, map(self._table.get, keys))):
            if sender.at < known.not_after:
                if abs(sender.at - known.at) >= NOTED_EVERY:
                    self._write(
                        replace(sender, services=known.services, not_after=known.not_after, host_id=known.host_id)
                    )
                return False
        return _has_restored_root(state)

    def note_leaves(
        self, proof: str, signed: Sequence[tuple[bytes, bytes]], chain: Sequence[bytes], address: str
    ) -> None:
        """Note the sender of a proof as a lost host, if it has the key of a leaf that no other holder is known to have."""
        state = self._log.state
        if not (_has_restored_root(state) and self._admits(address)):
            return
        if (sender := self._sender(proof, address)) is None or not is_lost(state, sender.key):
            return
        roots = [load_certificate(root.pem) for root in state.roots if root.distrusted_at is None]
        leaves = proven_leaves(
            proof, signed, chain, roots=roots, trust_domain=state.trust_domain or "", at=self._clock.now()
        )
        leaves = [leaf for leaf in leaves if _SERVICE.fullmatch(leaf.service)]
        if not leaves or (host_id := self._host_of(state, sender.key, leaves)) is None:
            return
        if self._vouch(leaves, sender.key):
            services = tuple(sorted({leaf.service for leaf in leaves}))
            self._write(replace(sender, services=services, not_after=max(map(_end, leaves)), host_id=host_id))

    def note_joins(self) -> None:
        """Record as which hosts the lost ones have joined again, because a deletion takes that fact from the state."""
        state = self._log.state
        for call in newly_linked(state, latest_calls(self._table)) if state.restored_index else ():
            self._write(call)

    def _servers(self) -> set[str]:
        return {self._log.leadership.node, *self._log.leadership.peers}

    def _admits(self, address: str) -> bool:
        if (second := int(self._clock.monotonic())) != self._second:
            self._second, self._checked = second, Counter()
        if self._checked.total() >= PER_SECOND or self._checked[address] >= PER_ADDRESS:
            return False
        self._checked[address] += 1
        return True

    def _sender(self, proof: str, address: str) -> LostCall | None:
        """Return a call without leaves; None unless the proof is valid now."""
        now = epoch_seconds(self._clock)
        try:
            key, _, machine = checked_proof(proof, now)
        except NotVerified:
            return None
        label = machine["label"] if _LABEL.fullmatch(machine["label"]) else ""
        return LostCall(key, (), 0, address=address, label=label, disk=machine["disk"], at=now)

    def _host_of(self, state: CAState, key: bytes, leaves: Sequence[ProvenLeaf]) -> str | None:
        """Return the ID of the lost host that has got these leaves, or nothing if they are unknown; None if it is no lost host.

        Otherwise the thief of a deleted host could make up a new host key, and get its machine recommended for a join.
        """
        revoked = removals_of(state).leaf_keys or ()
        if any(mark_of_key(public_key_der(leaf.certificate)) in revoked for leaf in leaves):
            return None
        sent = self._recipients({leaf.certificate.serial_number for leaf in leaves})
        holders = [*sent.values()]
        holders += (
            each for leaf in leaves if leaf.certificate.serial_number not in sent for each in _ordered_by(state, leaf)
        )
        ids = {read_holder(holder).host_id for holder in holders}
        if not all(host_id and is_lost(state, key, host_id) for host_id in ids):
            return None
        return min(ids, default="")

    def _vouch(self, leaves: Sequence[ProvenLeaf], key: bytes) -> bool:
        """Let each leaf name only one host, so that the owner of one leaf cannot fill the table with new host keys."""
        marks = [mark_of_key(public_key_der(leaf.certificate)) for leaf in leaves]
        if len(self._vouchers) >= _VOUCHERS_MAX or any(self._vouchers.get(mark, key) != key for mark in marks):
            return False
        self._vouchers |= dict.fromkeys(marks, key)
        return True

    def _write(self, call: LostCall) -> None:
        self._own.note_refused(HOLDER, reporter_of(call.key), call.text)


def _has_restored_root(state: CAState) -> bool:
    """Return whether the trust bundle still has a root under which the lost cluster may have issued leaves."""
    return bool(state.restored_index) and any(root.create_index <= state.restored_index for root in state.roots)


def _end(leaf: ProvenLeaf) -> int:
    return int(leaf.certificate.not_valid_after_utc.timestamp())


def _ordered_by(state: CAState, leaf: ProvenLeaf) -> Iterator[str]:
    """Yield the holder of a leaf that the ledger has, or an empty text if the ledger does not name that holder."""
    hour = state.ledger.hours.get(_end(leaf) // HOUR)
    serial = leaf.certificate.serial_number
    for batch in hour.batches.values() if hour else ():
        if serial in batch.serials:
            names = batch.holders if isinstance(batch, HeldBatch) else ()
            place = batch.serials.index(serial)
            yield read_ledger_name(names[place])[0] if place < len(names) else ""
