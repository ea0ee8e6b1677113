"""Below a company's root: the CSR, its chain, renewals, and the ways off that root. All proofs use real handshakes."""

import itertools
import re
from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from caserver.errors import InvalidConfig, NotFound
from caserver.pki.certificates import LEAF_KEY_USAGE, describe, load_certificate
from caserver.pki.keys import pkcs8_pem
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents.ca import pem_bundle
from caserver.server.authority.upkeep.forecast import is_urgent, notice
from caserver.server.operations.ca import (
    DistrustRoot,
    Effect,
    InstallChain,
    RenewIntermediate,
    RotateRoot,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import BeginChange, SetCSR, SetPendingKey
from caserver.server.state.stored.results import Reason
from tests.testkit.builders.company import Company, uris
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs import below_company
from tests.testkit.rigs.below_company import URI, csr, install, refusals
from tests.testkit.rigs.nodes import (
    DAY,
    TRUST_DOMAIN,
    active,
    build_node,
    initial_configuration,
    operator_root,
    running,
    split_chain,
    why_not,
)

node = below_company.node
company = below_company.company


async def passes(node, seconds):
    await node.clock.advance(seconds)
    await settle()


async def test_the_csr_stays_until_it_is_discarded_or_used(node, company):
    first = await csr(node)
    await node.change(RotateRoot())
    assert await csr(node) == first
    names = x509.load_pem_x509_csr(first.encode()).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert names.value.get_values_for_type(x509.UniformResourceIdentifier) == [URI]

    assert await csr(node, discard=True) == ""
    with pytest.raises(NotFound, match="there is no CSR"):
        await csr(node, discard=True)
    with pytest.raises(InvalidConfig, match="there is no CSR"):
        await node.change(InstallChain(company.sign(first) + company.pem))
    second = await csr(node)
    with pytest.raises(InvalidConfig, match="no certificate has the key of the CSR"):
        await node.change(InstallChain(company.sign(first) + company.pem))

    await install(node, company)
    assert not [name for name in sealed_values(node.state) if name.startswith("csr")]
    assert len({first, second, await csr(node)}) == 3


@pytest.mark.slow
async def test_a_csr_that_waits_gets_another_subject_and_keeps_its_key(node, company):
    first = await csr(node, subject="/O=Example")
    second = await csr(node, subject="CN=Mesh CA,O=Example,C=DE")
    before = node.state
    assert await csr(node) == await csr(node, subject="/C=DE/O=Example/CN=Mesh CA") == second
    assert node.state is before
    old, new = (x509.load_pem_x509_csr(each.encode()) for each in (first, second))
    assert re.fullmatch(r"CN=pri-\w{8} mesh CA \w{8},O=Example", old.subject.rfc4514_string())
    assert (new.subject.rfc4514_string(), new.is_signature_valid) == ("CN=Mesh CA,O=Example,C=DE", True)
    assert (new.public_key(), list(new.extensions)) == (old.public_key(), list(old.extensions))

    await node.change(InstallChain(company.sign(first) + company.pem))

    assert await refusals(node) == []
    late = SetCSR("late", 0, before.pending_key.public_key, second)
    assert apply(node.state, late)[1].reason is Reason.INVALID
    await csr(node)
    assert apply(node.state, late)[1].reason is Reason.INVALID


@pytest.mark.slow
async def test_leaves_verify_under_the_company_root_and_the_former_one(node, company):
    issuing = company.below()
    chain = (issuing.sign(await csr(node), pathlen=1), issuing.pem, company.pem)
    before = node.state
    plans = [await node.change(InstallChain("".join(each), dry_run=True)) for each in itertools.permutations(chain)]
    assert node.state is before
    assert all(each == plans[0] for each in plans)
    (warning,) = plans[0].warnings
    assert warning.startswith("every other CA below the root CN=Root,O=Example can issue the IDs of this mesh")

    done = await node.change(InstallChain("".join(reversed(chain))))

    assert (done.effect, active(node).pem) == (Effect.ROTATE, company.pem)
    assert await refusals(node) == []
    (leaf,) = await node.sign("web")
    assert (
        len(split_chain(leaf.chain_pem))
        == plans[0].rotation.chain_certificates
        == done.rotation.chain_certificates
        == 4
    )
    assert (await node.change(InstallChain("".join(chain)))).effect is Effect.NOTHING
    stored = await node.configure({"LeafCertTTL": "24h", "RootCert": "".join(chain), "PrivateKey": "<redacted>"})
    assert stored.effect is Effect.STORE


@pytest.mark.slow
async def test_a_renewal_keeps_the_bundle_and_erases_the_former_key(node, company):
    await install(node, company)
    first, bundle, secrets = active(node), pem_bundle(node.state), {*sealed_values(node.state).values()}
    with pytest.raises(InvalidConfig, match="caserver roots csr"):
        await node.change(RenewIntermediate())

    assert (await install(node, company.below(), company.pem)).effect is Effect.RENEW

    assert (active(node).id, active(node).activated_at, pem_bundle(node.state)) == (
        first.id,
        first.activated_at,
        bundle,
    )
    assert active(node).signing_key_id != first.signing_key_id
    assert await refusals(node) == []
    await passes(node, 120)
    former = next(root for root in node.state.roots if not root.active)
    assert secrets & {*sealed_values(node.state).values()} == {node.state.sealed_hmac_key, former.sealed_key}


@pytest.mark.slow
async def test_the_company_may_sign_the_same_csr_again(node, company):
    request = await csr(node)
    short, long = company.sign(request, days=30), company.sign(request, days=300)
    await node.change(InstallChain(short + company.pem))
    following = await csr(node)

    assert (await node.change(InstallChain(short + long + company.pem))).effect is Effect.RENEW

    assert active(node).intermediates[0] == long
    assert await csr(node) == following


def _terms(**terms):
    return lambda company, request: company.sign(request, **terms) + company.pem


def _with(value, *, critical=False):
    return _terms(extensions=[(value, critical)])


def _below(**terms):
    def chain(company, request):
        issuing = company.below(**terms)
        return issuing.sign(request) + issuing.pem + company.pem

    return chain


def _names_serial(company, request):
    root = load_certificate(company.pem)
    key_id = x509.SubjectKeyIdentifier.from_public_key(root.public_key()).digest
    return _with(x509.AuthorityKeyIdentifier(key_id, [x509.DirectoryName(root.issuer)], root.serial_number))(
        company, request
    )


_OTHER_MESH = x509.NameConstraints([x509.UniformResourceIdentifier(".example.com")], None)
WRONG = {
    "no root": (lambda company, request: company.sign(request), "its issuer CN=Root,O=Example is missing"),
    "a gap": (
        lambda company, request: company.below().sign(request) + company.pem,
        "issuer CN=Issuing,O=Example is missing",
    ),
    "another root": (
        lambda company, request: company.sign(request) + Company.root(company.now).pem,
        "but by another one of this name",
    ),
    "only the root": (lambda company, _: company.pem, "no certificate has the key of the CSR"),
    "the CSR": (lambda _, request: request, "there is no certificate, but a PEM block CERTIFICATE REQUEST"),
    "cut": (lambda company, request: company.pem + company.sign(request)[:-40], "cut off"),
    "damaged": (lambda company, request: company.pem + company.sign(request).replace("MII", "MIJ", 1), "damaged"),
    "too many": (lambda company, request: "".join(company.sign(request) for _ in range(21)), "the limit is 20"),
    "expired": (_terms(starts=-9, days=-1), "expired at"),
    "future": (_terms(starts=1), "is not valid before"),
    "short": (_terms(days=2), "before a leaf of 72h"),
    "expired above": (_below(starts=-9, days=-1), r"CN=Issuing.* expired at"),
    "no room above": (_below(pathlen=0), r"CN=Issuing.* limits the path length to 0"),
    "no CA": (_with(x509.BasicConstraints(ca=False, path_length=None), critical=True), "is not a CA"),
    "no constraints": (_terms(without=[x509.BasicConstraints]), "has no Basic Constraints"),
    "usage": (_with(LEAF_KEY_USAGE), "lacks keyCertSign"),
    "servers only": (_with(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])), "lacks clientAuth"),
    "no key ID": (_terms(without=[x509.SubjectKeyIdentifier]), "has no Subject Key Identifier"),
    "names": (_below(extensions=[(_OTHER_MESH, True)]), "Name Constraints that exclude spiffe://"),
    "another mesh": (_terms(**uris("spiffe://other.consul")), "names another trust domain"),
    "policy": (
        _with(x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier(f"2.25.{2**100}"), None)])),
        "Go 1.19 cannot read",
    ),
    "issuer:always": (_names_serial, "without issuer:always"),
}


@pytest.mark.slow
@pytest.mark.parametrize("renewal", [False, True])
async def test_a_wrong_chain_changes_nothing(node, company, renewal):
    if renewal:
        await install(node, company)
    request, before = await csr(node), node.state
    for chain, text in WRONG.values():
        with pytest.raises(InvalidConfig, match=text) as refused:
            await node.change(InstallChain(chain(company, request)))
        assert "openssl req" not in refused.value.detail
        assert (await node.change(InstallChain(chain(company, request), dry_run=True))).faults
    assert node.state is before


@pytest.mark.slow
async def test_dns_names_must_fit_every_certificate_of_the_chain(node, company):
    await install(node, company, extensions=[(x509.NameConstraints([x509.DNSName("mesh.example")], None), True)])

    with pytest.raises(InvalidConfig, match=r"exclude \{service\}\.consul"):
        await node.configure({"LeafDNSNames": "{service}.consul"})
    await node.configure({"LeafDNSNames": "{service}.mesh.example"})
    assert await refusals(node) == []


@pytest.mark.slow
async def test_the_end_of_an_intermediate_needs_no_new_root(node, company):
    await install(node, company, days=365)

    intermediate, root = (expiry for expiry in node.authority.expiries if not expiry.automatic)

    assert intermediate.expires_at < root.expires_at == describe(company.pem).not_after
    assert ["below a new root" in expiry.action for expiry in (intermediate, root)] == [False, True]


@pytest.mark.slow
async def test_people_are_asked_months_before_the_chain_ends_and_no_leaf_outlives_it(node, company):
    issuing = company.below(days=365)
    await install(node, issuing, company.pem, days=900)
    ends, begins = describe(issuing.pem).not_after, int(node.clock.now().timestamp())
    expiry = next(each for each in node.authority.expiries if not each.automatic)
    assert (expiry.expires_at, "caserver roots csr" in expiry.action) == (ends, True)
    assert (notice(expiry, begins), notice(expiry, ends - 140 * DAY)) == (None, 90 * DAY)
    assert is_urgent(expiry, ends - 65 * DAY)

    await passes(node, 364 * DAY)
    (leaf,) = await node.sign("web")
    assert (leaf.not_after, degraded(node.authority)) == (ends, {})
    await passes(node, 2 * DAY)
    assert list(degraded(node.authority)) == ["CAChainExpired"]

    await install(node, replace(company, now=node.clock.now()))
    assert (await refusals(node), degraded(node.authority)) == ([], {})


@pytest.mark.slow
async def test_an_expired_intermediate_does_not_prevent_a_generated_root(node, company):
    await install(node, company, days=10, pathlen=0)
    await passes(node, 11 * DAY)

    assert "the intermediate below root" in (await node.change(RotateRoot())).warnings[-1]
    assert active(node).pem != company.pem


@pytest.mark.slow
async def test_auto_rotate_leaves_the_company_root_alone(node, company):
    await node.configure({"AutoRotate": True, "RotationPeriod": "200h"})
    await install(node, company)
    await passes(node, 300 * DAY)

    assert [root.pem for root in node.state.roots] == [company.pem]


@pytest.mark.slow
async def test_with_room_in_the_chain_rotate_and_undo_keep_every_root_working(node, company):
    await install(node, company.below(), company.pem, pathlen=1)
    for request in (UndoRotation, UndoRotation, RotateRoot):
        planned, done = await node.change(request(dry_run=True)), await node.change(request())
        assert (planned.rotation.cross_signed, done.rotation.cross_signed) == (True, True)
        assert await refusals(node, company.pem) == []
    latest = active(node)

    assert "no room to cross-sign" in (await node.change(UndoRotation())).warnings[0]
    (leaf,) = await node.sign("web")
    assert [root.id for root in node.state.roots if why_not(leaf, root.pem, node.clock.now())] == [latest.id]
    assert active(node).pem == company.pem


@pytest.mark.slow
async def test_a_second_rotation_waits_for_the_removal_of_a_root_without_room(node, company):
    await install(node, company, pathlen=1)
    await node.change(RotateRoot())

    assert "wait until that root is removed" in (await node.change(RotateRoot(dry_run=True))).faults[0]


@pytest.mark.slow
async def test_without_room_the_answers_say_what_the_company_must_do(node, company):
    first = active(node)
    assert "ask for a path length" in (await install(node, company, pathlen=0)).warnings[1]
    for request, otherwise in ((RotateRoot(), "ForceWithout"), (DistrustRoot(), "rotate -force-without-cross-signing")):
        with pytest.raises(InvalidConfig, match=f"would need 1.*first install a chain below that root.*{otherwise}"):
            await node.change(request)

    assert "no room to cross-sign" in (await node.change(UndoRotation())).warnings[-1]
    assert (active(node).id, len(await refusals(node))) == (first.id, 1)

    await node.change(UndoRotation())
    await install(node, company, pathlen=1)
    await node.change(RotateRoot())
    assert await refusals(node) == []


@pytest.mark.slow
@pytest.mark.parametrize("history", ["next root", "two rotations", "one rotation"])
async def test_a_listed_root_can_always_return(node, company, history):
    await install(node, company, pathlen=2)
    if history == "next root":
        await install(node, Company.root(company.now, "Root 2"), pathlen=1)
    for _ in range({"two rotations": 2, "one rotation": 1}.get(history, 0)):
        await node.change(RotateRoot())
    former = node.state.former_root

    signed = company.sign(await csr(node)) + company.pem
    request = partial(InstallChain, signed) if history == "one rotation" else UndoRotation

    planned, done = await node.change(request(dry_run=True)), await node.change(request())

    (leaf,) = await node.sign("web")
    assert (active(node).id, why_not(leaf, former.pem, node.clock.now())) == (former.id, None)
    assert any("no room to cross-sign" in each for each in planned.warnings)
    assert (planned.warnings, planned.rotation.chain_certificates) == (done.warnings, done.rotation.chain_certificates)


@pytest.mark.slow
async def test_undo_does_without_a_cross_signature_whose_names_the_chain_excludes(node, company):
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(URI), x509.DNSName("ca.other")])
    own = Company.root(company.now, "Own", extensions=[(names, False)])
    await node.configure({"PrivateKey": pkcs8_pem(own.key).reveal(), "RootCert": own.pem})
    await passes(node, 8 * DAY)
    await install(node, company, extensions=[(x509.NameConstraints([x509.DNSName("mesh.example")], None), True)])

    planned, done = await node.change(UndoRotation(dry_run=True)), await node.change(UndoRotation())

    assert (planned.rotation.cross_signed, done.rotation.cross_signed) == (False, False)
    assert planned.warnings == done.warnings
    assert (active(node).pem, "no room to cross-sign" in done.warnings[-1]) == (own.pem, True)


@pytest.mark.slow
async def test_a_refusal_names_every_certificate_without_room(node, company):
    await install(node, company.below(pathlen=1), company.pem, pathlen=0)

    with pytest.raises(InvalidConfig, match=r"would need 1; certificate CN=Issuing.* would need 2"):
        await node.change(RotateRoot())


@pytest.mark.slow
async def test_a_chain_that_ends_soon_or_earlier_gets_a_warning(node, company):
    plans = [await install(node, company, days=days) for days in (30, 400, 200)]

    assert ["already ends" in each.warnings[-1] for each in plans] == [True, False, True]
    assert "The intermediate is CN=pri-" in plans[1].effects[-1]


@pytest.mark.slow
async def test_leaves_drop_the_company_chain_with_the_cross_signature(node, company):
    await install(node, company.below(), company.pem)
    await node.change(RotateRoot())
    await passes(node, 11 * DAY)

    (leaf,) = await node.sign("web")
    assert len(split_chain(leaf.chain_pem)) == 1
    assert [each.subject[:5] for each in node.authority.expiries] == ["Root "]


@pytest.mark.slow
async def test_a_root_that_only_strict_verifiers_reject_gets_a_warning(node):
    done = await install(node, Company.root(node.clock.now(), without=[x509.KeyUsage]))

    assert "lacks Key Usage, so strict verifiers" in done.warnings[1]
    for pem in active(node).intermediates:
        usage = load_certificate(pem).extensions.get_extension_for_class(x509.KeyUsage)
        assert (usage.critical, usage.value.key_cert_sign) == (True, True)


@pytest.mark.slow
async def test_the_intermediate_needs_key_usage_and_a_higher_ca_without_it_is_a_warning(node, company):
    with pytest.raises(InvalidConfig, match="keyUsage=critical"):
        await install(node, company, without=[x509.KeyUsage])
    done = await install(node, company.below(without=[x509.KeyUsage]), company.pem)
    assert any("SPIFFE libraries" in each for each in done.warnings)


@pytest.mark.slow
async def test_a_common_name_that_only_java_rejects_is_a_warning(node, company):
    policy = company.below(extensions=[(x509.NameConstraints([x509.DNSName(TRUST_DOMAIN)], None), True)])
    assert "Java" not in str((await install(node, policy, company.pem)).warnings)
    key = x509.load_pem_x509_csr((await csr(node)).encode()).public_key()
    chain = policy.certify(x509.Name.from_rfc4514_string("CN=mesh.example.com"), key) + policy.pem + company.pem
    for request in (InstallChain(chain, dry_run=True), InstallChain(chain), RotateRoot()):
        assert sum("Java takes for a host name" in each for each in (await node.change(request)).warnings) == 1


@pytest.mark.slow
async def test_the_company_can_cross_sign_the_next_root_itself(node, company):
    await install(node, company, pathlen=0)
    following = Company.root(company.now, "Root 2")
    with pytest.raises(InvalidConfig, match="cross-sign the new root, and add"):
        await install(node, following, pathlen=0)

    done = await install(node, following, company.cross_sign(following.pem), company.pem, pathlen=0)
    assert (active(node).pem, await refusals(node)) == (following.pem, [])
    assert not [each for each in done.warnings if "ignored" in each]

    own = operator_root("ec-384")
    await node.configure({**own, "RootCert": following.cross_sign(own["RootCert"]) + own["RootCert"]})
    assert (active(node).pem, await refusals(node)) == (own["RootCert"], [])


@pytest.mark.slow
async def test_a_prolonged_company_root_needs_no_cross_signature(node, company):
    await install(node, company, pathlen=0)
    prolonged = Company.root(company.now, key=company.key, days=7000)

    assert (await install(node, prolonged, pathlen=0)).rotation.cross_signed
    assert (active(node).pem, await refusals(node)) == (prolonged.pem, [])


@pytest.mark.slow
@pytest.mark.parametrize("is_renewed", [False, True])
async def test_a_stolen_intermediate_is_never_accepted_again(node, company, is_renewed):
    issuing, other = company.below(), Company.root(company.now, "Root 2")
    stolen = issuing.below("Mesh", pathlen=1, **uris(URI))
    key = pkcs8_pem(stolen.key).reveal()
    await node.configure({"PrivateKey": key, "RootCert": stolen.pem + issuing.pem + company.pem})
    root, (forged,) = active(node), await node.sign("thief")
    if is_renewed:
        await install(node, company)
    request = await csr(node)

    done = await node.change(DistrustRoot())
    assert any("ask the owner of the root to revoke it" in each for each in done.warnings)
    assert any("Discard the CSR" in each for each in done.steps)
    assert await refusals(node) == []
    assert await csr(node) != request
    await node.execute(Caller(), WithdrawRoot(root.id))
    assert why_not(forged, active(node).pem, node.clock.now())
    assert len(node.state.roots) == 1

    again = Company.root(company.now, key=company.key)
    for attempt in (
        lambda: install(node, company),
        lambda: install(node, again),
        lambda: install(node, replace(issuing, pem=other.cross_sign(issuing.pem)), other.pem),
        lambda: node.configure(
            {"PrivateKey": key, "RootCert": other.cross_sign(stolen.pem) + other.pem, "AllowRootCertWithoutURI": True}
        ),
        lambda: node.configure({"PrivateKey": key}),
    ):
        with pytest.raises(InvalidConfig, match="a key below it is compromised"):
            await attempt()
    await install(node, other)
    assert await refusals(node) == []


@pytest.mark.slow
async def test_the_key_of_an_own_root_can_go_offline(node):
    company = Company.root(node.clock.now(), **uris(URI))
    await node.configure({"PrivateKey": pkcs8_pem(company.key).reveal(), "RootCert": company.pem})

    assert (await install(node, company)).effect is Effect.RENEW
    assert await refusals(node) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_chain", [False, True])
async def test_root_cert_needs_the_uri_or_the_setting(node, company, is_chain):
    def config(name, **terms):
        signer = company.below(name, **terms) if is_chain else Company.root(company.now, name, **terms)
        return {"PrivateKey": pkcs8_pem(signer.key).reveal(), "RootCert": company.pem * is_chain + signer.pem}

    plain, allowed = config("plain"), {"AllowRootCertWithoutURI": True}
    with pytest.raises(InvalidConfig, match=r"does not carry the URI .* AllowRootCertWithoutURI = true"):
        await node.configure(plain)
    for names in (["spiffe://other.consul"], [URI, "spiffe://other.consul"], [f"{URI}.example"]):
        with pytest.raises(InvalidConfig, match="names another trust domain"):
            await node.configure(config("other", **uris(*names)) | allowed)

    await node.configure(config("named", **uris("https://pki.example", URI)))
    assert (await node.configure(allowed)).effect is Effect.STORE
    await node.configure(plain | allowed)
    assert await refusals(node) == []
    assert (await node.configure({"LeafCertTTL": "24h"})).warnings == ()


@pytest.mark.slow
async def test_a_new_certificate_uses_the_stored_key(node):
    await node.configure(operator_root("ec-384"))
    prolonged = operator_root("ec-384", days=7000)["RootCert"]

    await node.configure({"RootCert": prolonged})

    assert active(node).pem == prolonged


async def test_a_new_cluster_starts_below_an_external_root(node, company):
    mesh = company.below("Mesh", **uris("spiffe://99999999-1111-4222-8333-444455556666.consul"))
    initial = initial_configuration(
        cluster_id=None, private_key=pkcs8_pem(mesh.key).reveal(), root_cert=company.pem + mesh.pem
    )

    async with running(build_node(FakeLog(), initial=initial, handshakes=True)) as new:
        assert (new.state.cluster_id[:8], active(new).pem, active(new).intermediates) == (
            "99999999",
            company.pem,
            (mesh.pem,),
        )


@pytest.mark.slow
async def test_a_certificate_without_a_use_is_named(node, company):
    stray = Company.root(company.now + timedelta(hours=1), "Stray")

    assert "CN=Stray" in (await install(node, company, stray.pem)).warnings[-1]
    assert stray.pem.encode() not in pem_bundle(node.state)


async def test_a_csr_is_not_discarded_under_an_announced_change(node):
    await csr(node)
    state = node.state
    begun, _ = apply(state, BeginChange("r1", 0, state.configuration_index, state.ca_epoch, state.configuration.stored))

    assert apply(begun, SetPendingKey("r2", 0, None))[1].reason is Reason.CHANGE_IN_PROGRESS


async def test_each_ignored_certificate_is_named_although_the_subjects_are_equal(node, company):
    links = [Company.root(company.now, name).cross_sign(company.pem) for name in ("Other 1", "Other 2")]

    done = await install(node, company, *links)

    assert sum("is ignored" in warning for warning in done.warnings) == 2
