"""A trust domain that the operator chose: valid names, the first start, and later changes."""

import json

import pytest

from caserver.errors import InvalidConfig
from caserver.pki.certificates import describe, load_certificate
from caserver.server.acl.permissions import Caller
from caserver.server.ca_settings.comparison import not_in_force
from caserver.server.internode.releases import Release
from caserver.server.operations.ca import SignLeaves
from caserver.server.providers.builtin.factory import initial_root_faults
from tests.testkit.builders.formats import open_stored, parse_initial
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.initialization import WANTED, scene, seed
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
    KEYRING,
    TRUST_DOMAIN,
    active,
    build_node,
    csr_for,
    leading_node,
    operator_root,
    running,
    why_not,
)

NAME = "example.org"
LONGEST = ("x" * 63 + ".") * 3 + "y" * 61


def chosen(name=NAME, **more):
    return parse_initial("consul", {"trust_domain": name, **more})


@pytest.mark.parametrize(
    "name",
    [
        "Example.org",
        "spiffe://a",
        "a:1",
        "a_b.org",
        "a..b",
        "a.",
        "-a.b",
        "a-.b",
        "a.1b",
        "192.0.2.1",
        "ü.de",
        "a\n",
        "x" * 64,
        LONGEST + "y",
        TRUST_DOMAIN,
        ["a"],
    ],
)
def test_a_name_that_some_verifier_cannot_read_is_refused(name):
    with pytest.raises(InvalidConfig, match=r"ca_config\.trust_domain: "):
        chosen(name)


def test_the_cluster_id_cannot_be_chosen_too():
    with pytest.raises(InvalidConfig, match="cluster_id: is set beside trust_domain"):
        chosen(cluster_id=CLUSTER_ID)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mesh", "1a.b-c.consul", LONGEST])
async def test_roots_and_leaves_have_the_name_after_a_rotation_that_omits_it(name):
    async with running(build_node(FakeLog(), initial=chosen(name), handshakes=True)) as node:
        first = active(node)
        plan = await node.configure({"PrivateKeyBits": 384})
        (leaf,) = (await node.execute(Caller(), SignLeaves((csr_for("web", trust_domain=name),)))).results

        assert ([each.key for each in plan.changes], plan.warnings) == (["PrivateKeyBits"], ())
        assert json.loads(node.state.configuration.stored.given)["TrustDomain"] == name
        for root in (first, active(node)):
            assert why_not(leaf, root.pem, node.clock.now()) is None
            assert describe(root.pem).uri_sans == (f"spiffe://{name}",)
            assert (
                load_certificate(root.pem).subject.rfc4514_string().endswith(f".ca.{node.state.cluster_id[:8]}.consul")
            )


@pytest.mark.parametrize("name", [NAME, ""])
async def test_neither_a_request_nor_a_file_changes_it(name):
    async with leading_node(chosen(name)) as node:
        for same in ({"TrustDomain": name}, {"trust_domain": None}, {"trust_domain": ""}, {}):
            await node.configure({**same, "CSRMaxPerSecond": node.state.index})
            with pytest.raises(InvalidConfig, match="only a new CA can choose one"):
                await node.configure({"TrustDomain": "other.org"})
            stored = open_stored(node.state.configuration.stored, KEYRING)
            assert [not_in_force(chosen(each), stored, names_provider=False) for each in (name, "other.org")] == [
                (),
                ("TrustDomain",),
            ]


async def test_a_request_that_corrects_the_first_configuration_keeps_the_name_of_the_file():
    node, _ = scene(seed(cluster_id=None, trust_domain=NAME))
    async with running(node):
        await node.configure(WANTED, provider="vault")
        assert describe(active(node).pem).uri_sans == (f"spiffe://{NAME}",)


async def test_the_ca_waits_until_all_servers_know_level_3():
    node = build_node(FakeLog(), initial=chosen())
    node.log.releases[node.log.node] = Release("0.2.0", 2)
    async with running(node):
        assert "TrustDomain needs cluster level 3" in degraded(node.authority)["CATrouble"]
        assert node.state.cluster_id is None
        node.log.releases.clear()
        await node.clock.advance(300)
        assert node.state.trust_domain == NAME


@pytest.mark.parametrize("of_root", [NAME, f"{NAME}.other", TRUST_DOMAIN])
async def test_an_own_root_must_have_the_name(of_root):
    initial = chosen(**operator_root("ec-256", trust_domain=of_root, name="Own"))
    async with running(build_node(FakeLog(), initial=initial)) as node:
        faults = initial_root_faults(initial, now=node.clock.now(), spare_id=CLUSTER_ID, check_validity=True)
        assert (node.state.trust_domain, bool(faults)) == ((NAME, False) if of_root == NAME else (None, True))


async def test_a_cleanup_goes_by_the_cluster_id():
    node, server = scene(seed(cluster_id=None, trust_domain=NAME, token="s.good"))
    async with running(node):
        await node.configure({})
        await node.clock.advance(300)
        assert server.cleaned_for == {node.state.cluster_id}
