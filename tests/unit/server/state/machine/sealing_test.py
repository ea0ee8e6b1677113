"""Sealed values: their keys, and when they leave the state."""

from __future__ import annotations

import pytest
from hypothesis import given, settings

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_command
from caserver.server.state.machine.sealing import erases, keys_in_command
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    AddJWTKeys,
    BeginChange,
    Command,
    DistrustRoot,
    EndCleanup,
    ExpireLeaves,
    Initialize,
    PruneRoots,
    Reseal,
    RestoreChunk,
    SetConfiguration,
    SetOwnIntermediate,
    SetPendingKey,
)
from caserver.server.state.stored.model import CAState, Index, RootID
from caserver.server.state.stored.sealed import Sealed, sealed_key_id
from tests.testkit.builders.states import (
    DAY,
    NOW,
    ROOT_IDS,
    applied,
    commands,
    initialized,
    issue,
    new_root,
    rotated,
    stored,
)


@settings(max_examples=40)
@given(commands)
def test_finds_the_sealing_keys_of_every_command(command: Command) -> None:
    match command:
        case RestoreChunk():
            assert keys_in_command(encode_command(command)) == set(command.key_ids)
            return
        case Initialize():
            values = [command.sealed_hmac_key, *(value for _, value in command.configuration.secrets)]
        case BeginChange() | SetConfiguration():
            values = [value for _, value in command.configuration.secrets]
        case ActivateRoot():
            values = [value for value in (command.root.sealed_key,) if value is not None]
        case SetOwnIntermediate():
            values = [] if command.sealed_key is None else [command.sealed_key]
        case SetPendingKey():
            values = [command.key.sealed_key] if command.key else []
        case AddJWTKeys():
            values = [each.sealed for each in command.keys]
        case Reseal():
            values = [value for _, value in command.values]
        case _:
            values = []

    assert keys_in_command(encode_command(command)) == {sealed_key_id(value) for value in values}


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
