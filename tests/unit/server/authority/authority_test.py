from __future__ import annotations

import asyncio
from typing import Any

import pytest
import structlog

from caserver.common.text.fields import Secret
from caserver.errors import ConnectDisabled, InvalidConfig, NotInitialized, NotLeader, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.acl.permissions import Caller
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.ca import ChangeConfiguration, SignLeaves
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.operations.request import Request
from caserver.server.state.stored.commands import ActivateRoot, BeginChange, Initialize, RaiseLevel
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.keys import key_pem
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
    TRUST_DOMAIN,
    build_node,
    csr_for,
    initial_configuration,
    leading_node,
    operator_root,
    running,
    why_not,
)
from tests.testkit.waiting import HANG_LIMIT


async def test_the_first_leader_initializes_the_ca() -> None:
    async with leading_node() as node:
        assert [type(command) for command in node.log.applied()] == [RaiseLevel, Initialize, BeginChange, ActivateRoot]
        state, root = node.state, node.state.active_root
        assert state.cluster_id == CLUSTER_ID
        assert root is not None
        assert state.sealed_hmac_key is not None
        assert (root.provider, root.name, root.key_type, root.key_bits) == ("consul", "Consul CA Root Cert", "ec", 256)
        assert describe(root.pem).uri_sans == (f"spiffe://{TRUST_DOMAIN}",)
        assert root.intermediates == ()
        assert state.cleanups == ()
        assert degraded(node.authority) == {}


async def test_the_cluster_id_comes_from_the_configured_root() -> None:
    other = "99999999-aaaa-4bbb-8ccc-dddddddddddd"
    root = operator_root("ec-256", trust_domain=f"{other}.consul")
    async with leading_node(parse_initial("consul", root)) as node:
        assert node.state.cluster_id == other
        active = node.state.active_root
        assert active is not None
        assert active.pem == root["RootCert"]


async def test_the_cluster_id_is_random_by_default() -> None:
    async with leading_node(parse_initial(None, {})) as node:
        assert node.state.cluster_id is not None
        assert len(node.state.cluster_id) == 36


async def test_a_generated_root_follows_the_settings() -> None:
    async with leading_node(
        initial_configuration(private_key_type="rsa", private_key_bits=2048, root_cert_ttl="17520h")
    ) as node:
        root = node.state.active_root
        assert root is not None
        assert (root.key_type, root.key_bits) == ("rsa", 2048)
        assert root.not_after - root.not_before == 17520 * 3600
        assert root.not_before == int(node.clock.now().timestamp()) - 300


async def test_a_follower_refuses_requests_and_writes_nothing() -> None:
    log = FakeLog("leader")
    follower = build_node(log.elsewhere("follower"))
    async with running(follower):
        assert log.entries == ()
        for request in (SignLeaves(()), ChangeConfiguration(Secret("{}")), ReadIndex()):
            with pytest.raises(NotLeader):
                await follower.execute(Caller(), request)


@pytest.mark.parametrize("request_", [SignLeaves(()), ChangeConfiguration(Secret("{}"))], ids=str)
async def test_without_connect_the_ca_refuses_every_operation(request_: Request[Any]) -> None:
    async with running(build_node(FakeLog(), connect=False)) as node:
        with pytest.raises(ConnectDisabled):
            await node.execute(Caller(), request_)
        assert node.log.entries == ()
        assert degraded(node.authority) == {}


async def test_without_connect_the_log_can_still_be_read() -> None:
    log = FakeLog()
    async with running(build_node(log, connect=False)) as node:
        assert await node.execute(Caller(), ReadIndex(consistent=True)) == ReadAt(log.state.index)


async def test_a_later_leader_signs_with_the_same_root() -> None:
    async with leading_node() as first:
        (leaf,) = await first.sign("web")
        second = build_node(first.log.elsewhere("n2"), clock=first.clock, seed=2)
        entries = len(first.log.entries)
        async with running(second):
            second.log.become_leader()
            await settle()
            assert len(first.log.entries) == entries
            (again,) = await second.sign("web")
            root = second.state.active_root
            assert root is not None
            assert again.root_id == leaf.root_id == root.id
            assert why_not(again, root.pem, second.clock.now()) is None
            with pytest.raises(NotLeader):
                await first.sign("web")


@pytest.mark.parametrize(
    ("file", "changed", "named"),
    [
        ({"leaf_cert_ttl": "24h"}, {}, "LeafCertTTL"),
        ({"leaf_cert_ttl": "72h0m0s", "rotation_period": "2160h"}, {}, ""),
        ({}, {"LeafCertTTL": "24h"}, ""),  # the file does not set it
        ({"leaf_cert_ttl": "24h"}, {"LeafCertTTL": "24h"}, ""),
        ({"private_key_bits": 384, "leaf_cert_ttl": "48h"}, {"LeafCertTTL": "24h"}, "LeafCertTTL, PrivateKeyBits"),
        (operator_root("ec-256"), {}, "PrivateKey, RootCert"),
    ],
)
async def test_the_leader_warns_of_settings_that_are_ignored(
    file: dict[str, object], changed: dict[str, object], named: str
) -> None:
    async with leading_node() as first:
        if changed:
            await first.configure({**changed, "CSRMaxPerSecond": 0})
        initial = initial_configuration(**file)
        second = build_node(first.log.elsewhere("n2"), clock=first.clock, seed=2, initial=initial)
        async with running(second):
            with structlog.testing.capture_logs() as lines:
                second.log.become_leader()
                await settle()

    found = [each["event"] for each in lines if each["log_level"] == "warning"]
    ignored = "this server's settings differ from the configuration in force and are ignored; change the CA with"
    assert found == ([f"ca_config: {named}: {ignored} `caserver config set`"] if named else [])


async def test_no_root_is_created_before_leadership_is_proven() -> None:
    log = FakeLog()
    log.unproven = True
    async with running(build_node(log)) as node:
        await node.clock.advance(60)
        assert log.entries == ()
        log.unproven = False
        await node.clock.advance(120)
        assert len(node.state.roots) == 1


async def test_a_failing_ca_keeps_leadership_and_reads() -> None:
    broken = initial_configuration(**{**operator_root("ec-256"), "PrivateKey": key_pem("ec-256-b")})
    async with running(build_node(FakeLog(), initial=broken)) as node:
        assert node.log.leadership.is_leader
        assert node.log.state.configuration is None, "a configuration that cannot work is not fixed for ever"
        assert set(degraded(node.authority)) == {"CATrouble", "CANotInitialized"}
        assert await node.execute(Caller(), ReadIndex()) == ReadAt(0)
        with pytest.raises(NotInitialized):
            await node.execute(Caller(), SignLeaves((csr_for("web"),)))


async def test_the_ca_recovers_when_the_provider_does() -> None:
    node = build_node(FakeLog())
    node.control.failures["prepare"] = ProviderUnavailable("the backend is asleep")
    async with running(node):
        assert ("CATrouble", "the backend is asleep") in degraded(node.authority).items()
        with pytest.raises(NotInitialized, match="asleep"):
            await node.execute(Caller(), SignLeaves((csr_for("web"),)))
        await node.clock.advance(5)
        assert node.state.active_root is None
        node.control.failures.clear()
        await node.clock.advance(60)
        assert degraded(node.authority) == {}
        assert await node.sign("web")


async def test_a_bug_in_the_background_task_is_raised() -> None:
    class Stopped(ManualClock):
        async def sleep(self, seconds: float) -> None:
            raise LookupError("a defect")

    node = build_node(FakeLog(), clock=Stopped())
    node.control.failures["prepare"] = ProviderUnavailable("the backend is asleep")

    with pytest.raises(LookupError, match="a defect"):
        await asyncio.wait_for(node.authority.run(), HANG_LIMIT)


async def test_a_new_configuration_can_repair_the_ca() -> None:
    node = build_node(FakeLog())
    node.control.failures["prepare"] = ProviderUnavailable("the backend is asleep")
    async with running(node):
        node.control.failures.clear()
        assert (await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 0})).rotated
        assert len(node.state.roots) == 1
        assert await node.sign("web")
        await node.clock.advance(60)
        assert len(node.state.roots) == 1
        assert degraded(node.authority) == {}


@pytest.mark.parametrize("trouble", ["fail_next", "lose_next_reply", "lose_next_command"])
async def test_log_errors_only_delay_the_first_root(trouble: str) -> None:
    log = FakeLog()
    getattr(log, trouble)(3)
    async with running(build_node(log)) as node:
        await node.clock.advance(60)
        assert len(node.state.roots) == 1
        assert len(log.applied(Initialize)) == 1
        assert await node.sign("web")


async def test_a_wrong_cluster_secret_is_reported_in_degraded() -> None:
    async with leading_node() as first:
        log = first.log.elsewhere("n2")
        authority = build_node(log, clock=first.clock, seed=3, keyring=Keyring([b"?" * 32])).authority
        task = asyncio.ensure_future(authority.run())
        log.become_leader()
        await settle()
        ((code, reason),) = degraded(authority).items()
        assert code == "CATrouble"
        assert "cluster_secret" in reason
        assert await authority.handlers[ReadIndex](Caller(), ReadIndex(consistent=True)) == ReadAt(log.state.index)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_a_consistent_read_proves_leadership_first() -> None:
    async with leading_node() as node:
        steps = len(node.log.tripwire.steps)
        await node.execute(Caller(), ReadIndex(consistent=False))
        assert len(node.log.tripwire.steps) == steps
        await node.execute(Caller(), ReadIndex(consistent=True))
        assert node.log.tripwire.steps[steps:] == ["barrier"]


async def test_an_expired_root_is_reported_in_degraded() -> None:
    async with leading_node(initial_configuration(**operator_root("ec-256", days=32))) as node:
        node.clock.jump(10 * 24 * 3600)
        assert list(degraded(node.authority)) == ["CARootExpired"]


async def test_errors_in_a_configuration_name_the_field() -> None:
    async with leading_node() as node:
        with pytest.raises(InvalidConfig, match="LeafCertTTL"):
            await node.configure({"LeafCertTTL": "1s"})
