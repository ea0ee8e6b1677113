"""Sealed values: their keys, and when they leave the state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import get_args

import pytest
from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_command
from caserver.server.state.machine.sealed_paths import sealed_paths
from caserver.server.state.machine.sealing import (
    erases,
    keys_in_command,
    keys_in_state,
    purpose_of,
    sealed_values,
    with_sealed_values,
)
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    BeginChange,
    Command,
    DistrustRoot,
    EndCleanup,
    ExpireLeaves,
    PruneRoots,
    RaiseLevel,
    Reseal,
    RestoreChunk,
    SetPendingKey,
)
from caserver.server.state.stored.jwt_issuer import JWTIssuer
from caserver.server.state.stored.model import CAState, Index, KeyName, PendingKey, RootID
from caserver.server.state.stored.sealed import Sealed, sealed_key_id
from caserver.server.state.stored.value import Value
from tests.testkit.builders.examples import Examples
from tests.testkit.builders.partner_states import signing_key
from tests.testkit.builders.states import (
    DAY,
    NOW,
    ROOT_IDS,
    applied,
    initialized,
    issue,
    new_root,
    rotated,
    stored,
)


@pytest.mark.parametrize("declared", [each for each in get_args(Command) if each is not RestoreChunk])
def test_finds_the_sealing_keys_of_every_command(declared: type[Command]) -> None:
    examples = Examples()
    command = RaiseLevel(NOW, 2) if declared is RaiseLevel else examples.of(declared)

    assert keys_in_command(encode_command(command)) == set(map(sealed_key_id, examples.secrets))


def test_a_piece_of_a_restore_names_its_keys() -> None:
    examples = Examples()
    chunk = examples.of(RestoreChunk)

    assert keys_in_command(encode_command(chunk)) == {*chunk.key_ids, *map(sealed_key_id, examples.secrets)}


def test_a_key_in_a_device_needs_no_sealing_key() -> None:
    pending = PendingKey(Sealed(b""), b"public", "CSR", KeyName("pkcs11", "label"))

    assert not keys_in_command(encode_command(SetPendingKey("r", NOW, pending)))
    assert not sealed_values(CAState(pending_key=pending))


def test_every_secret_of_the_state_has_its_own_name_and_uses_its_key() -> None:
    examples = Examples()
    state = examples.state()

    assert sorted(sealed_values(state).values()) == sorted(examples.secrets)
    assert keys_in_state(state) == {*map(sealed_key_id, examples.secrets), *state.restoring.key_ids}


def test_every_secret_can_be_resealed_and_then_leaves_the_log() -> None:
    examples = Examples()
    state = examples.state()
    names = {value: name for name, value in sealed_values(state).items()}

    for value, path in examples.secrets.items():
        after = applied(state, Reseal(NOW, state.roots_index, ((names[value], Sealed(b"resealed")),)))

        assert examples.secrets_in(after).keys() == examples.secrets.keys() - {value}, path
        assert replace(with_sealed_values(after, {names[value]: value}), index=state.index) == state, path
        assert erases(state, after), path


def test_names_and_purposes_stay_as_released() -> None:
    state = begun(rotated(with_operator_key(), ROOT_IDS[2], cleanup_not_before=NOW))
    pending = PendingKey(Sealed(b"sealed"), b"", "CSR")
    state = replace(state, pending_key=pending, jwt=JWTIssuer(keys=(signing_key("k1"),)))

    assert {name: purpose_of(name) for name in sealed_values(state)} == {
        "hmac": "acl/hmac-key",
        **{f"root/{each}": f"ca-root/{each}" for each in ROOT_IDS},
        "configuration/5/PrivateKey": "ca-configuration/PrivateKey",
        "change/x/PrivateKey": "ca-configuration/PrivateKey",
        "cleanup/1b:1b/2/PrivateKey": "ca-configuration/PrivateKey",
        "csr/e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855": "ca-csr-key",
        "jwt/k1": "jwt-key/k1",
    }


@pytest.mark.parametrize("name", ["later/1", "configuration/5/Later"])
def test_an_unknown_name_has_no_purpose(name: str) -> None:
    with pytest.raises(Corrupt, match="this release does not know"):
        purpose_of(name)


class Nested(Value, frozen=True):
    plain: bytes
    table: Map[str, tuple[tuple[int, Sealed | None], ...]] | UnsetType = UNSET


def test_a_secret_is_found_within_maps_tuples_and_unions() -> None:
    (path,) = sealed_paths(Nested | None)
    value = Nested(b"plain", Map({"a": ((1, b"secret"), (2, None))}))

    assert (str(path), path.read(value), path.read(Nested(b"plain")), path.read(None)) == (
        "table",
        [b"secret", None],
        [],
        [],
    )
    assert path.rewrite(value, lambda _, owners: owners[1:]).table["a"] == ((1, ("a", 1)), (2, None))


@pytest.mark.parametrize("declared", [list[Sealed], Mapping[str, Nested], Map[Sealed, int]])
def test_a_secret_in_another_container_is_refused(declared: object) -> None:
    with pytest.raises(TypeError, match="cannot be resealed"):
        sealed_paths(declared)


SECRET = b"sealed-operator-key"


def with_operator_key() -> CAState:
    """Return a state with an active root of an operator's key, and a rotated-out one."""
    return rotated(
        initialized(),
        ROOT_IDS[1],
        configuration=stored(secret=SECRET, given='{"a": 1}'),
        cleanup_not_before=NOW + 10,
        sealed_key=b"sealed-second-root-key",
    )


def begun(state: CAState) -> CAState:
    assert state.configuration is not None
    index = state.configuration.modify_index
    return applied(state, BeginChange("x", NOW, index, state.ca_epoch, stored(secret=b"sealed-other-key")))


LATER = NOW + 30 * DAY


@pytest.mark.parametrize(
    ("state", "command", "erased"),
    [
        (with_operator_key(), PruneRoots(LATER, 2, (RootID(ROOT_IDS[0]),)), True),
        (with_operator_key(), PruneRoots(LATER, 2, (RootID(ROOT_IDS[1]),)), False),  # refused
        (with_operator_key(), DistrustRoot("r", NOW, RootID(ROOT_IDS[0])), True),
        (with_operator_key(), DistrustRoot("r", NOW, RootID(ROOT_IDS[1])), False),  # refused: it is active
        (with_operator_key(), EndCleanup(NOW + 20, RootID(ROOT_IDS[0]), 1), False),  # it holds no secret
        (with_operator_key(), ExpireLeaves(LATER), False),
        (with_operator_key(), issue(with_operator_key(), "web"), False),
        (begun(with_operator_key()), AbortChange("x", NOW, "no"), True),
        (begun(with_operator_key()), ActivateRoot("x", NOW, 2, new_root(ROOT_IDS[2]), None), True),
        (with_operator_key(), Reseal(NOW, Index(5), (("hmac", Sealed(b"resealed")),)), True),
    ],
)
def test_erases_returns_whether_a_sealed_value_is_removed(state: CAState, command: Command, *, erased: bool) -> None:
    after, result = apply(state, command)
    assert erases(state, after) == erased, result
