"""The state of release 8dec811: lines of JSON, with serial numbers in hex and one row for each leaf.

Sealed values and token hashes have not changed, so the conversion needs no key. The history of configurations and the totals
by service have no counterpart and are dropped.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from immutables import Map
from msgspec import convert
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.ledger import with_batches
from caserver.server.state.stored.acl import ACLMode, ACLState, Policy, Token, with_tokens
from caserver.server.state.stored.model import CARoot, CAState, LeafBatch, Ledger, RequestRecord

_FORMAT = b'["caserver-state",1,'
_BACKDATED = 60  # seconds from NotBefore of a leaf to its issuance


@contextmanager
def reading(what: str) -> Iterator[None]:
    """Report data of an unexpected shape as Corrupt."""
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError, struct.error) as exc:
        raise Corrupt(
            f"{what} of release 8dec811 cannot be read ({exc}); use an intact copy, or see `caserver help releases`"
        ) from exc


def current_backup(encoded: bytes) -> bytes:
    """Return the state of a backup in the current format; other formats pass unchanged.

    The ACL mode was not stored. A backup with tokens gets the strictest one, which counts if the cluster has none.
    """
    if not encoded.startswith(_FORMAT):
        return encoded
    with reading("the state"):
        state = read_state(encoded)
        mode = ACLMode(enabled=True, default_allow=False) if state.acl.tokens else None
        return b"".join(encode_state(replace(state, acl=replace(state.acl, mode=mode))))


def read_state(encoded: bytes) -> CAState:
    """Return a state without its restore in progress. The caller has verified that the bytes are complete."""
    if not encoded.startswith(_FORMAT):
        raise ValueError("the state has another format")
    lines = map(json.loads, encoded.splitlines())
    ledger, state, acl = Ledger(leaves_max=next(lines)[2]), _head(next(lines)), ACLState()
    for kind, body in lines:
        if kind == "acl":
            acl = replace(acl, index=body[0], bootstrap_index=body[1])
        elif kind == "policies":
            acl = replace(acl, policies=acl.policies.update({each.id: each for each in convert(body, list[Policy])}))
        elif kind == "tokens":
            acl = with_tokens(acl, convert(body, list[Token]))
        elif kind == "hour":
            hour, first, following, rows = body
            ledger = with_batches(ledger, hour, first, following, ((at, leaf(*row[1:])) for at, row in rows))
        elif kind == "restoring":
            break
    return replace(state, ledger=ledger, acl=acl)


def leaf(root_id: str, service: str, serial: str | None, not_before: int, not_after: int, index: int = 0) -> LeafBatch:
    """Return a batch of one leaf. So a batch has the number of the former row, by which later commands name it."""
    serials = [None if serial is None else int(serial, 16)]
    return convert([root_id, not_before, not_after, [service], serials, index, _BACKDATED], LeafBatch)


def root(members: dict[str, Any]) -> CARoot:
    """Return a root of a state or of a command."""
    live: Map[int, int] = Map(members.get("live_by_hour", ()))
    plain = {name: value for name, value in members.items() if name != "live_by_hour"}
    return replace(convert(plain | {"serial": int(members["serial"], 16)}, CARoot), live_by_hour=live)


def _head(head: dict[str, Any]) -> CAState:
    history = head.pop("history")
    roots = tuple(_with_history(root(each), history) for each in head.pop("roots"))
    requests = Map(convert(head.pop("requests"), list[tuple[str, RequestRecord]]))
    head["first_cluster_id"], head["cleanups"] = head.pop("founding_id"), head.pop("retiring")
    if head["change"] is not None:
        del head["change"]["begun_at"]
    return replace(convert(head, CAState), roots=roots, requests=requests, leaves_index=head["index"])


def _with_history(found: CARoot, history: list[dict[str, Any]]) -> CARoot:
    """Add when a root was activated, and whether an operator gave its key: such a root never rotates automatically."""
    entries = [each for each in history if each["active_root_id"] == found.id]
    activations = [each["at"] for each in entries if each["kind"] in {"bootstrap", "rotate"}]
    own = any("PrivateKey" in dict(each["configuration"]["secrets"]) for each in entries)
    return replace(found, own=own, activated_at=activations[-1] if activations else found.not_before)
