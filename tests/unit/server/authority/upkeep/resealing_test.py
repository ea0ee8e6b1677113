from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from caserver.server.authority.clock_guard import STEADY
from caserver.server.authority.upkeep.maintenance import CHECK_AGAIN, RESEAL_RETRY
from caserver.server.keys.keyring import Keyring
from caserver.server.raft.ports import KeyReport
from caserver.server.state.machine.sealing import keys_in_state, sealed_values
from caserver.server.state.stored.commands import Reseal
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.rigs.nodes import Node, build_node, operator_root, running

OLD_SECRET, NEW_SECRET = b"o" * 32, b"n" * 32
OLD, CHANGING = Keyring([OLD_SECRET]), Keyring([NEW_SECRET, OLD_SECRET])
A, B = OLD.key_ids[0], CHANGING.key_ids[0]


async def sealed_with_old(log: FakeLog) -> None:
    """Return a CA after a rotation with operator's keys, sealed with the old secret."""
    async with running(build_node(log, keyring=OLD)) as node:
        await node.configure(operator_root("ec-256"))
        await node.configure(operator_root("ec-384"))
        assert keys_in_state(node.state) == {A}
        assert {name.partition("/")[0] for name in sealed_values(node.state)} >= {
            "hmac",
            "root",
            "configuration",
        }


def successor(log: FakeLog) -> Node:
    """The node after its restart with the new secret in front."""
    return build_node(log, keyring=CHANGING, seed=2)


async def test_all_secrets_are_resealed_in_one_command() -> None:
    log = FakeLog()
    await sealed_with_old(log)
    names, index = set(sealed_values(log.state)), log.state.roots_index

    with capture_logs() as logs:
        async with running(successor(log)) as node:
            await node.clock.advance(STEADY + CHECK_AGAIN)
            assert await node.sign("web")

    assert keys_in_state(log.state) == {B}
    assert set(sealed_values(log.state)) == {each for each in names if not each.startswith("cleanup")}
    assert len(log.applied(Reseal)) == 1
    assert log.state.roots_index == index  # no blocking query on the roots returns
    assert [entry["secrets"] for entry in logs if "sealed with the current key" in entry["event"]] == [len(names)]


async def test_resealed_secrets_open_with_the_new_cluster_secret_alone() -> None:
    log = FakeLog()
    await sealed_with_old(log)
    async with running(successor(log)) as node:
        await node.clock.advance(20)
    async with running(build_node(log, keyring=Keyring([NEW_SECRET]), seed=3)) as node:
        assert await node.sign("web")
        await node.configure({**operator_root("ec-384"), "PrivateKey": "<redacted>", "LeafCertTTL": "48h"})


async def test_resealing_waits_until_all_servers_use_the_new_key() -> None:
    log = FakeLog()
    await sealed_with_old(log)
    log.elsewhere("n2")
    with capture_logs() as logs:
        async with running(successor(log)) as node:
            for report in (None, KeyReport((A,), (A,)), KeyReport((A, B), (A,))):
                log.keys = {} if report is None else {"n2": report}
                await node.clock.advance(30)
                assert keys_in_state(log.state) == {A}
            log.keys = {"n2": KeyReport((B, A), (A,))}
            await node.clock.advance(30)

    assert keys_in_state(log.state) == {B}
    reasons = [entry["reason"] for entry in logs if "not sealed with the current key yet" in entry["event"]]
    assert len(reasons) == 3
    assert "n2 still seals" in reasons[-1]


async def test_a_leader_that_still_seals_with_the_old_key_reseals_nothing() -> None:
    log = FakeLog()
    await sealed_with_old(log)
    log.elsewhere("n2")
    log.keys = {"n2": KeyReport((B, A), (A,))}
    async with running(build_node(log, keyring=Keyring([OLD_SECRET, NEW_SECRET]))) as node:
        await node.clock.advance(120)

    assert not log.applied(Reseal)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("fault", ["fail_next", "lose_next_command", "lose_next_reply"])
async def test_a_failed_resealing_is_retried(fault: str) -> None:
    log = FakeLog()
    await sealed_with_old(log)
    node = successor(log)
    getattr(log, fault)()
    async with running(node):
        assert await node.sign("web")
        await node.clock.advance(2 * RESEAL_RETRY)

    assert keys_in_state(log.state) == {B}


async def test_a_secret_that_does_not_open_is_logged_and_stays() -> None:
    log = FakeLog()
    await sealed_with_old(log)
    name = next(each for each in sealed_values(log.state) if each.startswith("cleanup"))
    damaged = Sealed(bytes.fromhex(A) + bytes(60))
    log.commit(Reseal(at=1, expect_index=log.state.roots_index, values=((name, damaged),)))
    with capture_logs() as logs:
        async with running(successor(log)) as node:
            await node.clock.advance(3 * RESEAL_RETRY)
            assert await node.sign("web")

    warnings = [entry for entry in logs if "current key failed" in entry["event"]]
    assert warnings
    assert "does not open" in warnings[0]["error"]
    assert len(warnings) <= 4
