"""A refusal waits for no line of the trail, and no caller makes a line long."""

from __future__ import annotations

import asyncio
import errno
import json
from hashlib import sha256
from random import Random

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.errors import CommitFailed, InvalidRequest, Unavailable
from caserver.server.audit.chain import CHANGE_MAX, LINE_MAX, End, record, sealed
from caserver.server.audit.changes import described
from caserver.server.audit.trail import HELD_BYTES_MAX
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.operations.ca import LeavesSigned, SignLeaves
from caserver.server.operations.request import Failure
from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.commands import AddPartner, SetPolicy
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from tests.testkit.builders.acl_states import policy
from tests.testkit.builders.partner_states import partner
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.rigs.audit_trail import CALLER, LEAF, answering, running_trail
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.seeds import seeded

REFUSED = Failure.of(InvalidRequest("the name is not granted"))
FULL = OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("error", [None, FULL])
async def test_a_refusal_does_not_wait_for_the_trail(tmp_path, error):
    async with running_trail(tmp_path, required=True) as found:
        found.file.error = error
        await found.lines() if error is None else await settle()
        execute = found.audit.of_leader(answering(LeavesSigned((REFUSED,))))
        asked = asyncio.ensure_future(execute(CALLER, SignLeaves(("",))))
        await settle()

        assert asked.result().results == (REFUSED,)


async def test_a_trail_without_waiting_lines_is_written(tmp_path):
    async with running_trail(tmp_path, required=True) as found:
        await found.lines()
        waiting = asyncio.ensure_future(found.trail.written())
        await settle()

        assert waiting.done()


async def test_a_refusal_keeps_its_reason_beside_a_leaf_without_a_line(tmp_path):
    async with running_trail(tmp_path, required=True) as found:
        found.file.error = FULL
        execute = found.audit.of_leader(answering(LeavesSigned((REFUSED, LEAF))))
        refused, dropped = (await execute(CALLER, SignLeaves(("", "")))).results

    assert (refused, type(dropped.error)) == (REFUSED, CommitFailed)


@pytest.mark.slow
async def test_waiting_lines_are_bounded_in_bytes_and_a_lost_one_is_not_written(tmp_path):
    async with running_trail(tmp_path, required=True) as found:
        for _ in range(count := HELD_BYTES_MAX // 16_000 + 10):
            found.trail.write("change", rules="x" * 16_000)
        with pytest.raises(Unavailable, match="too many lines"):
            await found.trail.written()
        *kept, lost = await found.lines()

    assert (lost["event"], len(kept) + lost["count"]) == ("records lost", count)


def line(event, **fields):
    (found,) = sealed(AuditKeys(KEYRING).current(), End(10**18 - 2), [record(ManualClock().now(), event, fields)])
    return found


@pytest.mark.parametrize("letter", ["a", '"', "\x01", "ü", "\U0001f600"])
def test_long_audiences_stay_recognisable_and_other_values_whole(letter):
    audiences = [f"https://{number}.example/{letter * 490}" for number in range(8)]
    others = {"accessor": "a" * 36, "address": "10.0.0.5:4711", "through": "ca1", "service": "s" * 63, "id": "j" * 32}
    written = line("jwt issued", **others, audiences=audiences, key="k" * 43, expires="2026-11-23T12:00:00Z")

    assert len(written) <= LINE_MAX
    assert json.loads(written).items() >= others.items()
    for whole, shown in zip(audiences, json.loads(written)["audiences"], strict=True):
        beginning, digest = shown.split("...sha256:")
        assert (beginning[:18], whole.startswith(beginning)) == (whole[:18], True)
        assert digest == sha256(whole.encode()).hexdigest()[:16]


def test_a_long_list_says_how_many_items_are_missing():
    names = [f"service-{number}" for number in range(5000)]
    *kept, rest = json.loads(line("change", changed={"services": [None, names]}))["changed"]["services"][1]

    assert (kept, rest.partition("...")[0]) == (names[: len(kept)], f"{5000 - len(kept)} more")


def test_a_change_at_the_end_of_a_long_list_is_shown():
    names, empty = tuple(f"service-{number:070}" for number in range(999)), CAState(raised_to=HIGHEST_LEVEL)
    old, new = (AddPartner("r", 5, 0, partner(services=each)) for each in (names, (*names, "thief")))
    fields = described(new, apply(empty, old)[0], apply(empty, new)[0], SecretComparer(KEYRING))

    assert json.loads(line("change", **fields))["changed"]["services"] == [
        ["999 unchanged"],
        ["thief", "999 unchanged"],
    ]


def test_a_change_at_the_end_of_long_rules_is_shown():
    rules = "".join(f'service "s{number}" {{ policy = "read" }}\n' for number in range(400))
    states = [with_rules(each) for each in (rules, f'{rules}acl = "write"\n')]
    fields = described(SetPolicy("r", 5, policy(), 0), *states, SecretComparer(KEYRING))

    assert json.loads(line("change", **fields))["changed"]["rules"] == [
        "400 lines unchanged\n",
        '400 lines unchanged\nacl = "write"\n',
    ]


def with_rules(rules):
    return CAState(acl=replace(CAState().acl, policies=Map({policy().id: replace(policy(), rules=rules)})))


@pytest.mark.slow
def test_no_value_makes_a_line_longer_than_its_limit():
    random = Random(seeded(1))

    def value(depth):
        kind, count = random.randrange(5 if depth else 3), random.choice((0, 1, 2, 9, 40 if depth > 1 else 150))
        if kind < 2:
            return random.choice('a\n"ü\ud800') * random.choice((1, 30, 60, 400))
        if kind == 2:
            return random.choice((None, True, 1.5, 10**18))
        return (
            [value(depth - 1) for _ in range(count)]
            if kind == 3
            else {f"{n}{value(0)}": value(depth - 1) for n in range(count)}
        )

    for event, limit in [("refused", LINE_MAX), ("change", CHANGE_MAX)] * 15:
        written = line(event, **{name: value(2) for name in "abcde"})
        assert (len(written) <= limit, written.isascii(), json.loads(written)["event"]) == (True, True, event)
