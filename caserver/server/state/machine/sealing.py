"""The sealed values of the state by stable names, for changing the sealing key and for erasing secrets.

Names: ``hmac``; ``configuration/<modify index>/<key>``; ``root/<id>``; ``change/<request id>/<key>``;
``cleanup/<root id>/<epoch>/<key>``; ``csr/<digest of the public key>``; ``jwt/<key ID>``. A name gets another secret only
together with a new ``roots_index``.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import assert_never

from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.codec import decode_command
from caserver.server.state.stored.commands import (
    ActivateRoot,
    AddJWTKeys,
    BeginChange,
    Command,
    Initialize,
    Reseal,
    RestoreChunk,
    SetConfiguration,
    SetOwnIntermediate,
    SetPendingKey,
)
from caserver.server.state.stored.model import (
    CAState,
    Change,
    Configuration,
    PendingCleanup,
    PendingKey,
    StoredConfiguration,
)
from caserver.server.state.stored.sealed import Sealed, sealed_key_id

PENDING_KEY_PURPOSE = "ca-csr-key"

Holder = Configuration | Change | PendingCleanup


def sealed_values(state: CAState) -> dict[str, Sealed]:
    """Return every sealed value of the state by its name."""
    holders: list[Holder] = [*state.cleanups]
    holders += [each for each in (state.configuration, state.change) if each is not None]
    found = {f"{_place(holder)}/{key}": value for holder in holders for key, value in _stored(holder).secrets}
    found |= {f"root/{root.id}": root.sealed_key for root in state.roots if root.sealed_key is not None}
    if state.sealed_hmac_key is not None:
        found["hmac"] = state.sealed_hmac_key
    if state.pending_key is not UNSET and state.pending_key.sealed_key:
        found[_name(state.pending_key)] = state.pending_key.sealed_key
    return found | {f"jwt/{each.public.id}": each.sealed for each in (state.jwt.keys if state.jwt else ())}


def with_sealed_values(state: CAState, values: Mapping[str, Sealed]) -> CAState:
    """Return the state with the named values replaced; unknown names are ignored."""

    def renewed(holder: Holder) -> StoredConfiguration:
        stored, place = _stored(holder), _place(holder)
        return replace(stored, secrets=tuple((key, values.get(f"{place}/{key}", old)) for key, old in stored.secrets))

    configuration, change, pending = state.configuration, state.change, state.pending_key
    if pending is not UNSET:
        pending = replace(pending, sealed_key=values.get(_name(pending), pending.sealed_key))
    if issuer := state.jwt:
        keys = (replace(each, sealed=values.get(f"jwt/{each.public.id}", each.sealed)) for each in issuer.keys)
        issuer = replace(issuer, keys=tuple(keys))
    return replace(
        state,
        jwt=issuer,
        pending_key=pending,
        sealed_hmac_key=None if state.sealed_hmac_key is None else values.get("hmac", state.sealed_hmac_key),
        configuration=None if configuration is None else replace(configuration, stored=renewed(configuration)),
        change=None if change is None else replace(change, configuration=renewed(change)),
        cleanups=tuple(replace(each, configuration=renewed(each)) for each in state.cleanups),
        roots=tuple(
            root
            if root.sealed_key is None
            else replace(root, sealed_key=values.get(f"root/{root.id}", root.sealed_key))
            for root in state.roots
        ),
    )


def erases(before: CAState, after: CAState) -> bool:
    """Return whether ``after`` lacks a sealed value of ``before``, so that the log must be compacted."""
    if before.restoring is not None and after.restoring is None:
        return True  # the log holds the pieces of another state and, after a commit, the secrets that it replaced
    if _holders(before) == _holders(after):
        return False  # quick, for the frequent commands, which change no secret
    return not set(sealed_values(before).values()) <= set(sealed_values(after).values())


def _holders(state: CAState) -> tuple[int, ...]:
    """Return the identities of the objects that hold sealed values."""
    parts = (state.configuration, state.change, state.cleanups, state.sealed_hmac_key, state.pending_key, state.jwt)
    return tuple(map(id, (*parts, *(root.sealed_key for root in state.roots))))


def keys_in_state(state: CAState) -> frozenset[str]:
    """Return the IDs of the keys that sealed a value of the state."""
    received = () if state.restoring is None else state.restoring.key_ids
    return frozenset((*received, *(sealed_key_id(value) for value in sealed_values(state).values())))


def keys_in_command(command: bytes) -> frozenset[str]:
    """Return the IDs of the keys that sealed a value of an encoded command; Corrupt if it cannot be read."""
    decoded = decode_command(command)
    if isinstance(decoded, RestoreChunk):  # the piece may begin or end within a value
        return frozenset(decoded.key_ids)
    return frozenset(sealed_key_id(value) for value in _carried(decoded))


def _carried(command: Command) -> tuple[Sealed, ...]:
    match command:
        case Initialize():
            return (command.sealed_hmac_key, *(value for _, value in command.configuration.secrets))
        case BeginChange() | SetConfiguration():
            return tuple(value for _, value in command.configuration.secrets)
        case ActivateRoot(root=root):
            return () if root.sealed_key is None else (root.sealed_key,)
        case SetOwnIntermediate(sealed_key=bytes() as sealed) | SetPendingKey(key=PendingKey(sealed_key=sealed)):
            return (sealed,) if sealed else ()
        case AddJWTKeys(keys=keys):
            return tuple(each.sealed for each in keys)
        case Reseal(values=values):
            return tuple(value for _, value in values)
        case _:
            return ()


def _name(pending: PendingKey) -> str:
    return f"csr/{sha256(pending.public_key).hexdigest()}"


def _stored(holder: Holder) -> StoredConfiguration:
    return holder.stored if isinstance(holder, Configuration) else holder.configuration


def _place(holder: Holder) -> str:
    match holder:
        case Configuration():
            return f"configuration/{holder.modify_index}"
        case Change():
            return f"change/{holder.request_id}"
        case PendingCleanup():
            return f"cleanup/{holder.root_id}/{holder.epoch}"
        case _:
            assert_never(holder)
