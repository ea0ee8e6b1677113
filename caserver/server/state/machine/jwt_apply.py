"""``apply`` for the settings and keys of JWT-SVIDs."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.commands import AddJWTKeys, SetJWTSettings
from caserver.server.state.stored.jwt_issuer import TTL_MAX, JWTIssuer, RetiredKey
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

RETIRED_MAX = 16  # only forced rotations reach it
_KEPT = TTL_MAX + 60  # seconds after which no verifier accepts a token of a retired key
_KEYS = 2

Step = tuple[CAState, Result]


def set_jwt_settings(state: CAState, command: SetJWTSettings) -> Step:
    """Turn JWT-SVIDs on, change their settings, or turn them off and erase the keys."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    before = state.jwt or JWTIssuer()
    if before.settings != command.former:
        return state, Refused(Reason.STALE_INDEX, "the settings of JWT-SVIDs have changed")
    after = _published(state, replace(before, settings=command.settings) if command.settings else JWTIssuer())
    requests = with_request(state, command.request_id, RequestRecord(command.at, after.index, "configured"))
    return replace(after, requests=requests), Applied(after.index)


def add_jwt_keys(state: CAState, command: AddJWTKeys) -> Step:
    """Store the first two keys, replace the successor, or let the successor sign and store its own."""
    issuer = state.jwt
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if not issuer or issuer.settings is None or issuer.index != command.expect_index:
        return state, Refused(Reason.STALE_INDEX, "the settings or keys of JWT-SVIDs have changed")
    keys = (*(issuer.keys[1:] if command.rotates else issuer.keys[:1]), *command.keys)
    if len(keys) != _KEYS:
        return state, Refused(Reason.INVALID, f"there would be {len(keys)} keys")
    if command.rotates or not issuer.keys:
        # A time in the future comes from a wrong clock, and must not keep a key for ever.
        earlier = [RetiredKey(each.public, min(each.retired_at, command.at)) for each in issuer.retired]
        retired = [each for each in earlier if each.retired_at + _KEPT > command.at]
        retired += [RetiredKey(each.public, command.at) for each in issuer.keys[:1]]
        issuer = replace(issuer, retired=tuple(retired[-RETIRED_MAX:]), rotated_at=command.at)
    after = _published(state, replace(issuer, keys=keys))
    requests = with_request(state, command.request_id, RequestRecord(command.at, after.index, "rotated"))
    return replace(after, requests=requests), Applied(after.index)


def without_jwt_keys(state: CAState) -> CAState:
    """Erase all keys, because the thief of a root key may have them, too. The leader then makes new ones.

    This is a part of another command, which raises the index of the state.
    """
    if not (state.jwt and state.jwt.keys):
        return state
    return replace(_published(state, JWTIssuer(state.jwt.settings)), index=state.index)


def restored_issuer(restore: RestoreInputs) -> JWTIssuer | UnsetType:
    """Keep the issuer of the same CA. A backup gives only its settings, so no restore brings an erased key back."""
    if restore.cluster.jwt and restore.is_same_ca:
        return restore.cluster.jwt
    saved = restore.snapshot.jwt
    return JWTIssuer(saved.settings, index=restore.index) if saved else UNSET


def _published(state: CAState, issuer: JWTIssuer) -> CAState:
    """Return the next state. Hosts wait for the index of the roots."""
    index = state.next_index
    return replace(state, index=index, roots_index=index, jwt=replace(issuer, index=index))
