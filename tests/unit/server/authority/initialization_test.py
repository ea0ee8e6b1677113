"""Initialization of a cluster whose first configuration was wrong, without a restart."""

from __future__ import annotations

import asyncio
import json

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import Conflict, InvalidConfig, NotInitialized, ProviderUnavailable
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.ca import ChangeConfiguration
from caserver.server.state.stored.commands import Initialize
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.initialization import WANTED, scene, seed
from tests.testkit.rigs.nodes import CLUSTER_ID, Node, build_node, initial_configuration, operator_root, running


async def assert_not_initialized(node: Node) -> None:
    await node.clock.advance(300)  # several attempts
    assert node.state.cluster_id is None
    reason = degraded(node.authority)["CATrouble"]
    assert "the Vault token was refused" in reason
    assert "correct ca_config" in reason
    with pytest.raises(NotInitialized):
        await node.sign("web")


async def test_a_corrected_file_initializes_the_ca_at_once() -> None:
    node, _ = scene()
    async with running(node):
        await assert_not_initialized(node)
        node.authority.set_initial(seed(token="s.good"))
        await settle()
        assert node.state.active_root is not None
        assert await node.sign("web")
        assert "CATrouble" not in degraded(node.authority)


async def test_dns_names_that_the_root_excludes_do_not_initialize_the_ca() -> None:
    root = operator_root("ec-256", permitted="service.consul")
    node, _ = scene(initial_configuration(**root, leaf_dns_names="{service}.mesh"))
    async with running(node):
        assert node.state.cluster_id is None
        assert "LeafDNSNames: the Name Constraints of the root" in degraded(node.authority)["CATrouble"]
        node.authority.set_initial(initial_configuration(**root, leaf_dns_names="{service}.service.consul"))
        await settle()
        assert await node.sign("web")


async def test_a_changed_file_has_no_effect_after_the_initialization() -> None:
    node, _ = scene(seed(token="s.good"))
    async with running(node):
        root = node.state.active_root
        assert root is not None
        assert node.authority.is_initialized
        node.authority.set_initial(seed(token="s.good", root_pki_path="root-b"))
        await node.clock.advance(300)
        assert node.state.active_root == root


async def test_a_written_configuration_initializes_the_ca() -> None:
    node, _ = scene()
    async with running(node):
        await assert_not_initialized(node)
        changed = await node.configure(WANTED, provider="vault", request_id="r1")
        assert changed.rotated
        assert len(node.state.roots) == 1
        assert await node.sign("web")
        assert (await node.configure(WANTED, provider="vault", request_id="r1")).index == changed.index
        await node.clock.advance(60)
        assert degraded(node.authority) == {}
        assert len(node.state.roots) == 1


async def test_a_written_configuration_takes_the_cluster_id_from_the_file() -> None:
    node, _ = scene()
    async with running(node):
        await assert_not_initialized(node)
        await node.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0}, cas=0)
        assert node.state.cluster_id == CLUSTER_ID
        assert await node.sign("web")


async def test_a_wrong_written_configuration_is_refused() -> None:
    node, server = scene()
    async with running(node):
        await assert_not_initialized(node)
        with pytest.raises(InvalidConfig, match="the Vault token was refused"):
            await node.configure({**WANTED, "Token": "bad"}, provider="vault")
        with pytest.raises(InvalidConfig, match="RootPKIPath"):
            await node.configure({**WANTED, "RootPKIPath": None}, provider="vault")
        with pytest.raises(Conflict):
            await node.configure(WANTED, provider="vault", cas=7)
        server.down = ProviderUnavailable("asleep")
        with pytest.raises(ProviderUnavailable):
            await node.configure(WANTED, provider="vault")
        assert node.state.cluster_id is None
        server.down = None
        assert (await node.configure(WANTED, provider="vault")).rotated


async def test_an_omitted_secret_comes_from_the_file() -> None:
    node, server = scene(seed(token="s.good"))
    server.down = ProviderUnavailable("asleep")
    async with running(node):
        await node.clock.advance(300)
        assert node.state.cluster_id is None
        server.down = None
        body = {key: value for key, value in WANTED.items() if key != "Token"} | {"LeafCertTTL": "24h"}
        request = ChangeConfiguration(body=Secret(json.dumps({"Provider": "vault", "Config": body})))
        await node.execute(Caller(), request)
        assert await node.sign("web")
        configuration = node.state.configuration
        assert configuration is not None
        assert configuration.stored.effective.leaf_ttl == 24 * 3600


async def test_file_and_request_at_the_same_time_create_one_root() -> None:
    node, server = scene()
    async with running(node):
        await assert_not_initialized(node)
        server.latency = 0.01
        node.authority.set_initial(seed(token="s.good"))
        await node.configure(WANTED, provider="vault")
        server.latency = 0.0
        await node.clock.advance(60)
        assert len(node.state.roots) == 1
        assert len(server.roots["root-a"]) == 1
        assert await node.sign("web")


async def test_one_of_two_requests_to_initialize_gets_a_conflict() -> None:
    node, _ = scene()
    async with running(node):
        await assert_not_initialized(node)
        node.log.hold(Initialize)
        vault = asyncio.create_task(node.configure(WANTED, provider="vault", cas=0))
        await settle()
        own = asyncio.create_task(node.configure({**operator_root("ec-256"), "CSRMaxPerSecond": 0}, cas=0))
        await settle()
        assert node.log.held == 2
        node.log.release()
        answers = await asyncio.gather(vault, own, return_exceptions=True)
        await settle()

        assert [isinstance(each, Conflict) for each in answers] == [False, True]
        assert [root.provider for root in node.state.roots] == ["vault"]


async def test_a_follower_uses_its_changed_file_when_it_becomes_leader() -> None:
    log = FakeLog()
    node = build_node(log.elsewhere("n2"), initial=initial_configuration())
    async with running(node):
        node.authority.set_initial(initial_configuration(leaf_cert_ttl="24h"))
        await settle()
        assert node.state.cluster_id is None
        node.log.become_leader()
        await settle()
        configuration = node.state.configuration
        assert configuration is not None
        assert configuration.stored.effective.leaf_ttl == 24 * 3600


@pytest.mark.parametrize("template", ["{service}.mesh", ""])
async def test_a_common_name_needs_level_3(template: str) -> None:
    node = build_node(FakeLog())
    node.log.releases[node.log.node] = Release("0.2.0", 2)
    async with running(node):
        before = node.state.configuration
        with pytest.raises(Conflict, match="LeafCommonName needs cluster level 3, but the cluster is at level 2"):
            await node.configure({"LeafDNSNames": "{service}.mesh", "leaf_common_name": template})
        assert node.state.configuration == before
