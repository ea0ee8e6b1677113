"""The properties that all rows of ``removals.KINDS`` share."""

import random

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.server.state.machine.bars import is_barred
from caserver.server.state.machine.device_keys import keys_in_use
from caserver.server.state.machine.removals import (
    KINDS,
    LEAF_KEYS_MAX,
    bars_of,
    removals_of,
    with_removals,
    withdrawn_ids,
)
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import Removals
from tests.testkit.builders.examples import Examples
from tests.testkit.builders.histories import varied_steps
from tests.testkit.builders.states import NOW, initialized

EMPTY = replace(initialized(), raised_to=HIGHEST_LEVEL)


def test_every_kind_has_a_row():
    assert KINDS.keys() == set(Removals.__struct_fields__)


@pytest.mark.parametrize("kind", Removals.__struct_fields__)
@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (2, 0, 1), (2, 1, 0), (0, 2, 1), (1, 2, 0)])
def test_the_removals_of_all_three_states_outlast_two_restores(kind, order):
    examples = Examples(NOW)
    values = [getattr(examples.of(Removals), kind) for _ in range(2)]
    states = [*(with_removals(EMPTY, Removals(**{kind: each})) for each in values), EMPTY]
    cluster, first, second = (states[each] for each in order)

    after = getattr(removals_of(restored_state(restored_state(cluster, first, NOW), second, NOW)), kind)

    if isinstance(after, int):
        assert after == max(values)
    elif kind == "given_roots":  # a merge may add to a history
        assert {each.id for each in after} == {each.id for value in values for each in value}
    else:
        assert set(after) == {*values[0], *values[1]}


def present(state):
    return {
        *(("root", each.id) for each in state.roots),
        *(("host", each.id) for each in state.acl.hosts.values()),
        *(("host key", each) for each in state.acl.hosts),
        *(("machine", each.principal) for each in state.acl.hosts.values()),
        *(("token", each) for each in state.acl.tokens),
        *(("device key", each) for each in keys_in_use(state)),
        ("csr", state.pending_key and state.pending_key.public_key),
    }


def removed(state):
    removals = removals_of(state)
    # The recordings return to a root with its former intermediate. A leader demands a new one.
    returned = {each.id for each in removals.given_roots or () if each.returns or each.spent}
    kinds = {
        "root": withdrawn_ids(state) - returned,
        "host": removals.hosts,
        "host key": removals.host_keys,
        "machine": [each for each in bars_of(state) if is_barred(state, each)],
        "token": removals.revoked_tokens,
        "device key": removals.destroyed_keys,
        "csr": removals.discarded_keys,
    }
    return {(kind, each) for kind, names in kinds.items() for each in names or ()}


@pytest.mark.slow
def test_a_removed_object_stays_away_after_two_restores():
    chance, earlier, tried = random.Random(0), [], set()
    for before, _, state in varied_steps(HIGHEST_LEVEL, runs=slice(None, None, 3)):
        if earlier and before.index < earlier[-1].index:  # another run begins
            earlier = []
        if state.active_root is None:
            continue
        earlier.append(state)
        if gone := removed(state) - removed(before) - present(state):
            first, second = chance.choice(earlier), before
            after = restored_state(restored_state(state, first, NOW), second, NOW)
            assert not gone & present(after)
            tried |= {kind for kind, _ in gone & present(second)}

    assert tried == {"root", "host", "host key", "machine", "token", "device key", "csr"}


# The roots and the bars have their own limits and tests. Only a restore adds used join tokens, and it drops the expired ones.
@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    "kind", sorted(KINDS.keys() - {"roots", "given_roots", "bars", "name_bars", "hosts_since", "used_join_tokens"})
)
def test_a_limit_keeps_the_latest_removals(kind):
    example = Examples().of(Removals)
    numbers = range(LEAF_KEYS_MAX + 1)
    many = Map(zip(numbers, numbers, strict=True)) if isinstance(getattr(example, kind), Map) else tuple(numbers)

    kept = getattr(removals_of(with_removals(EMPTY, replace(example, **{kind: many}))), kind)

    assert numbers[-1] in kept
    assert numbers[0] not in kept
