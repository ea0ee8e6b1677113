"""The key types of leaves, and the way back to a classical root."""

from datetime import timedelta

import msgspec
import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from caserver.common.key_types import MLDSA_KEYS
from caserver.common.text.fields import Secret
from caserver.pki.certificates import uses_mldsa
from caserver.pki.diagnosis import TrustBundle, check_bundle
from caserver.pki.keys import key_info, public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.authority.rotation.former_roots import configuration_with
from caserver.server.operations.ca import ServiceKey, SignForClients
from caserver.server.state.views.leaf_contents import OUTDATED
from tests.features.post_quantum.rig import CA, EC, MLDSA, able_fleet, configure, key_of, to_mldsa, with_trial
from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.revoking import new_key, read
from tests.testkit.rigs.nodes import operator_root, split_chain

P256 = ("ec", 256)


@pytest_asyncio.fixture
async def fleet():
    async with able_fleet() as found:
        await found.agent("web-1")
        yield found


async def cached(fleet, service="web"):
    """Return the key type of the leaf in the cache of the server, after the window in which it follows a change."""
    path = f"/v1/agent/connect/ca/leaf/{service}"
    await get(fleet.world, path)
    for _ in range(4):
        await fleet.world.clock.advance(10)
    leaf = read(await get(fleet.world, path))
    key = load_pem_private_key(leaf["PrivateKeyPEM"].encode(), None).public_key()
    assert key == x509.load_pem_x509_certificate(leaf["CertPEM"].encode()).public_key()
    return key_info(key)


async def granted(fleet, service="web"):
    body = f'{{"Services": ["{service}"]}}'.encode()
    (found,) = read(await fleet.world.fetch("POST", f"{CA}/grants", {"X-Consul-Token": MASTER}, body))
    return found


async def grant(fleet, service, key_type, query="allow-unchecked", verdicts=None):
    return await with_trial(fleet, "PUT", f"{CA}/service/{service}?{query}", {"KeyType": key_type}, verdicts)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("bits", [44, 65, 87])
async def test_roots_and_leaves_follow_the_profile_of_rfc_9881(fleet, bits):
    (web,) = fleet.holders
    await to_mldsa(fleet, PrivateKeyBits=bits, LeafKeyType=f"mldsa-{bits}")
    read(await web.renew(MLDSA_KEYS[bits].generate()))

    leaf, root = (x509.load_pem_x509_certificate(each.encode()) for each in (web.chain, fleet.state.active_root.pem))
    for certificate, allowed in (
        (leaf, {"digital_signature"}),
        (root, {"digital_signature", "key_cert_sign", "crl_sign"}),
    ):
        usage = certificate.extensions.get_extension_for_class(x509.KeyUsage).value
        assert {name.lstrip("_") for name, is_set in vars(usage).items() if is_set} == allowed
        oid = f"2.16.840.1.101.3.4.3.{17 + [44, 65, 87].index(bits)}"
        assert {
            certificate.signature_algorithm_oid.dotted_string,
            certificate.public_key_algorithm_oid.dotted_string,
        } == {oid}
        certificate.verify_directly_issued_by(root)


@pytest.mark.slow
async def test_an_mldsa_csr_needs_the_key_type_of_its_service_and_a_classical_one_always_works(fleet):
    (web,) = fleet.holders

    async def status(bits):
        return (await web.renew(MLDSA_KEYS[bits].generate() if bits else None)).status

    assert await status(65) == 400
    await to_mldsa(fleet)
    assert await status(65) == 400
    read(await configure(fleet, {"LeafKeyType": "mldsa-65"}, "allow-unchecked"))
    assert [await status(each) for each in (65, 44, 0)] == [200, 400, 200]


@pytest.mark.slow
async def test_the_setting_and_the_grant_choose_the_keys_of_cached_leaves(fleet):
    await to_mldsa(fleet)
    assert await cached(fleet) == P256

    read(await grant(fleet, "web", "mldsa-44"))
    assert [await cached(fleet), await cached(fleet, "db")] == [("mldsa", 44), P256]

    read(await configure(fleet, {"LeafKeyType": "mldsa-65"}, "allow-unchecked"))
    assert [await cached(fleet), await cached(fleet, "db")] == [("mldsa", 44), ("mldsa", 65)]

    read(await grant(fleet, "db", "ec", query=""))
    read(await with_trial(fleet, "DELETE", f"{CA}/service/web?allow-unchecked"))
    assert [await cached(fleet), await cached(fleet, "db")] == [("mldsa", 65), P256]
    assert [
        (each["Service"], each["KeyType"]) for each in read(await get(fleet.world, f"{CA}/services"))["Services"]
    ] == [("db", "ec")]


@pytest.mark.slow
async def test_the_setting_alone_changes_cached_leaves_and_the_revision_in_both_directions(fleet):
    await to_mldsa(fleet)
    seen = []
    for key_type in ("ec", "mldsa-65", "ec"):
        read(await configure(fleet, {"LeafKeyType": key_type}, "allow-unchecked"))
        header = (await get(fleet.world, f"{CA}/roots")).headers.get("X-Caserver-Grants")
        seen.append(
            (
                await cached(fleet),
                (await granted(fleet)).get("KeyType"),
                bool((await granted(fleet))["Revision"]),
                bool(header),
            )
        )

    assert seen == [(P256, None, False, False), (("mldsa", 65), "mldsa-65", True, True), (P256, None, False, False)]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("way", ["setting", "grant", "end of an exemption"])
async def test_every_way_to_mldsa_leaves_has_a_trial(fleet, way):
    await to_mldsa(fleet)
    refusal = {"web": "NotOffered"}
    if way == "setting":
        answer = await configure(fleet, {"LeafKeyType": "mldsa-65"}, "allow-unchecked", refusal)
    elif way == "grant":
        answer = await grant(fleet, "web", "mldsa-65", verdicts=refusal)
    else:
        read(await grant(fleet, "web", "ec"))
        read(await configure(fleet, {"LeafKeyType": "mldsa-65"}, "allow-unchecked"))
        answer = await with_trial(fleet, "DELETE", f"{CA}/service/web?allow-unchecked", verdicts=refusal)

    assert answer.status == 400
    assert "Trial of chains with an mldsa-65 root and mldsa-65 leaves:" in answer.text
    assert "KeyType" not in await granted(fleet)


@pytest.mark.parametrize(("key_type", "text"), [("mldsa-65", "need an ML-DSA root"), ("rsa", '"rsa" is not known')])
async def test_a_wrong_grant_is_refused(fleet, key_type, text):
    answer = await grant(fleet, "web", key_type)

    assert (answer.status, text in answer.text, bool(fleet.state.grants)) == (400, True, False)


@pytest.mark.slow
async def test_undo_gives_chains_without_any_mldsa_and_a_return_tries_the_leaves_again(fleet):
    (web,) = fleet.holders
    await to_mldsa(fleet, LeafKeyType="mldsa-65")
    read(await grant(fleet, "db", "mldsa-44"))
    before = web.roots

    plan = read(await put(fleet.world, f"{CA}/undo"))
    await web.follow()

    assert not any(map(uses_mldsa, split_chain(web.chain)))
    assert (web.roots, web.accepts(web.chain)) == (before, True)
    assert [await cached(fleet), await cached(fleet, "db")] == [P256, P256]
    assert any(each.startswith("all leaves get P-256 keys again") for each in plan["Warnings"])
    again = read(await with_trial(fleet, "PUT", f"{CA}/undo?allow-unchecked"))
    assert again["Trial"]["Leaves"] == ["mldsa-44", "mldsa-65"]
    assert any(each.startswith("Leaves get ML-DSA keys, too") for each in again["Effects"])


async def test_a_new_classical_root_is_cross_signed_and_the_plan_says_what_that_means(fleet):
    (web,) = fleet.holders
    await to_mldsa(fleet)

    plan = read(await configure(fleet, EC))
    await web.renew()

    assert web.accepts(web.chain)
    assert any("programs without ML-DSA cannot load them yet" in each for each in plan["Warnings"])


async def test_no_csr_for_a_company_has_an_mldsa_key(fleet):
    await to_mldsa(fleet)

    answer = await put(fleet.world, f"{CA}/csr")

    assert (answer.status, bool(fleet.state.pending_key)) == (400, False)


async def test_a_new_cluster_can_begin_with_mldsa():
    async with able_fleet(config=MLDSA | {"LeafKeyType": "mldsa-65"}) as fleet:
        assert key_of(fleet.state.active_root.pem) == await cached(fleet) == ("mldsa", 65)


@pytest.mark.slow
async def test_a_return_to_an_own_root_ends_the_setting_so_that_a_distrust_needs_no_trial(fleet):
    """``undo`` leads there if the own root was in a device, and the next root was an ML-DSA root."""
    start = fleet.world.clock.now() - timedelta(days=1)
    read(await configure(fleet, operator_root("ec-384", trust_domain=fleet.state.trust_domain, start=start)))
    own, keys = fleet.state.active_root, fleet.world.hop.servers["n1"].authority._keys
    read(await put(fleet.world, f"{CA}/rotate"))
    await to_mldsa(fleet)

    wanted = configuration_with(own, keys.configuration(fleet.state.configuration.stored), keys)

    assert (wanted.custody.own, wanted.effective.private_key_type, wanted.given["PrivateKeyBits"]) == (True, "ec", 256)


async def test_mldsa_leaves_need_the_flag_because_no_trial_sees_the_calls_of_a_program(fleet):
    await to_mldsa(fleet)

    answer = await configure(fleet, {"LeafKeyType": "mldsa-87"})

    assert answer.status == 400
    assert "  accept     web\n  unchecked  (calls): " in answer.text
    assert "TLSv1_3, and mldsa87 in signature_algorithms" in answer.text


async def test_a_rotation_after_an_undo_does_not_fail_the_check_of_the_chains(fleet):
    """Every trust bundle with the undone root also has the older root, which accepts the new leaves."""
    await to_mldsa(fleet)
    read(await put(fleet.world, f"{CA}/undo"))
    read(await put(fleet.world, f"{CA}/rotate"))

    bundle = msgspec.json.decode((await get(fleet.world, f"{CA}/roots")).text, type=TrustBundle)
    check = check_bundle(bundle, fleet.world.clock.now())

    assert (len(bundle.roots), check.is_warning) == (3, True)


async def test_a_server_that_lags_must_ask_again_for_a_key_of_the_former_type(fleet):
    await to_mldsa(fleet, LeafKeyType="mldsa-65")
    keys = new_key(), MLDSA_KEYS[44].generate(), MLDSA_KEYS[65].generate()
    wanted = tuple(ServiceKey("web", public_key_der(each.public_key()), Secret(MASTER), "") for each in keys)

    answer = await fleet.world.node.leader.execute(Caller(source="n1"), SignForClients(wanted))

    assert [each.revision for each in answer.results] == [OUTDATED, OUTDATED, (await granted(fleet))["Revision"]]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("before", [(), (MLDSA, EC)])
async def test_an_undo_warns_if_the_chain_of_the_former_root_has_mldsa(fleet, before):
    (web,) = fleet.holders
    for settings in (*before, MLDSA):
        read(await configure(fleet, settings, "allow-unchecked"))

    plan = read(await put(fleet.world, f"{CA}/undo"))
    await web.renew()

    is_warned = any("programs without ML-DSA cannot load them yet" in each for each in plan["Warnings"])
    assert is_warned == any(map(uses_mldsa, split_chain(web.chain))) == bool(before)
