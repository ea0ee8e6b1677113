"""``apply`` for the commands about trust: denied services, compromised keys, dropped links, and the key of a CSR."""

from __future__ import annotations

from hashlib import sha256
from typing import assert_never

from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.members import MEMBERS
from caserver.server.state.machine.pending_key import without_pending_key
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.theft import Theft
from caserver.server.state.stored.commands import (
    DistrustRoot,
    DropLinks,
    SetCSR,
    SetDenied,
    SetPendingKey,
    TrustCommand,
)
from caserver.server.state.stored.level_numbers import MLDSA_LEVEL
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

Step = tuple[CAState, Result]


def apply_trust(state: CAState, command: TrustCommand) -> Step:
    """Return the state after ``command``, and the result."""
    match command:
        case SetDenied():
            return set_denied(state, command)
        case DistrustRoot():
            return distrust_root(state, command)
        case DropLinks():
            return drop_links(state, command)
        case SetPendingKey():
            return set_pending_key(state, command)
        case SetCSR():
            return set_csr(state, command)
        case _:
            assert_never(command)


def set_denied(state: CAState, command: SetDenied) -> Step:
    """Add or remove a denied service; a repeated denial keeps its instant."""
    refusal = refuse_duplicate(state, command.request_id)
    if refusal is not None or not command.service:
        return state, refusal or Refused(Reason.INVALID, "no service is named")
    others = state.denied.delete(command.service) if command.service in state.denied else state.denied
    denied = others.set(command.service, state.denied.get(command.service, command.at)) if command.denied else others
    index = state.next_index
    record = RequestRecord(command.at, index, "denied" if command.denied else "allowed")
    requests = with_request(state, command.request_id, record)
    return replace(state, index=index, denied=denied, requests=requests), Applied(index)


def distrust_root(state: CAState, command: DistrustRoot) -> Step:
    """Erase the key of a rotated-out root.

    Erase the keys of the CSR and of JWT-SVIDs, too: a thief who could read this key could read all keys on the same disk.
    """
    refusal = refuse_duplicate(state, command.request_id)
    root = state.root(command.root_id)
    if refusal is not None or root is None:
        return state, refusal or Refused(Reason.NO_SUCH_ROOT, f"{command.root_id} is not listed")
    if root.active or state.change is not None:
        return state, Refused(Reason.CHANGE_IN_PROGRESS, "the root is active, or a change is in progress")
    index = state.next_index
    return replace(
        after_theft(state, Theft(root.id, command.at, rotates=False)),
        index=index,
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "distrusted")),
    ), Applied(index)


def link_name(state: CAState, pem: str) -> str:
    """Return how ``DropLinks`` names a certificate. The links of nine ML-DSA roots would not fit into a command as PEM."""
    return sha256(pem.encode()).hexdigest() if state.level >= MLDSA_LEVEL else pem


def drop_links(state: CAState, command: DropLinks) -> Step:
    """Shorten chains before a withdrawal. The epoch stays, because no leaf is replaced."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if state.change is not None:  # its chain may have these links
        return state, Refused(Reason.CHANGE_IN_PROGRESS, f"request {state.change.request_id} is in progress")
    if command.expect_index != state.roots_index:
        return state, Refused(Reason.STALE_INDEX, f"roots or configuration changed at {state.roots_index}")
    index, roots = state.next_index, []
    for root in state.roots:
        named = {name for root_id, name in command.links if root_id == root.id}
        kept = tuple(pem for pem in root.intermediates if named.isdisjoint((pem, link_name(state, pem))))
        dropped = dict.fromkeys((*(root.dropped or ()), *(pem for pem in root.intermediates if pem not in kept)))
        roots.append(replace(root, intermediates=kept, dropped=tuple(dropped) or UNSET, modify_index=index))
    return replace(
        state,
        index=index,
        roots=tuple(roots),
        roots_index=index,
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "shortened")),
    ), Applied(index)


def set_pending_key(state: CAState, command: SetPendingKey) -> Step:
    """Store or discard the key of a CSR. A stored key is never replaced: its CSR may be on its way."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if command.key is not None and state.pending_key is not UNSET:
        return state, Refused(Reason.INVALID, "there is a CSR already")
    if command.key is None and state.change is not None:  # it may have a copy of the key
        return state, Refused(Reason.CHANGE_IN_PROGRESS, "try again in a moment")
    index = state.next_index
    record = RequestRecord(command.at, index, "created" if command.key else "discarded")
    requests = with_request(state, command.request_id, record)
    return replace(
        without_pending_key(state), index=index, pending_key=command.key or UNSET, requests=requests
    ), Applied(index)


def set_csr(state: CAState, command: SetCSR) -> Step:
    """Replace the CSR, and keep its key. So a certificate for the former CSR stays usable."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if state.pending_key is UNSET or state.pending_key.public_key != command.public_key:
        return state, Refused(Reason.INVALID, "the CSR was used or discarded; ask for a new one")
    index = state.next_index
    requests = with_request(state, command.request_id, RequestRecord(command.at, index, "changed"))
    pending = replace(state.pending_key, csr=command.csr)
    return replace(state, index=index, pending_key=pending, requests=requests), Applied(index)


def after_theft(state: CAState, theft: Theft) -> CAState:
    """Apply the rule of each member for a compromised root key. The rules erase keys that the thief may have, too."""
    for member in MEMBERS.values():
        state = member.theft(state, theft)
    return state
