"""Nothing in a partner's bundle is merged or dropped in silence, and each failure of an endpoint has its own remedy."""

import base64
import json
import ssl
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.pki import tls
from caserver.pki.jwt_svid import key_set
from caserver.pki.spiffe_bundle import Owner, read_bundle
from caserver.server.authority.federation.endpoints import FETCH_MAX
from caserver.server.replication.log import commit
from caserver.server.state.stored.commands import RefreshPartner
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.bundle_endpoints import EU, NEXT, OTHER, SERVER, WEB, endpoint, serve
from tests.testkit.api.partners import internet
from tests.testkit.api.revoking import read
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.partners import Domain
from tests.testkit.keys import private_key

FILE = {"TrustDomain": "eu.example", "Profile": "file"}
COMPANY = Domain("company", "ec-256", extension=x509.SubjectAlternativeName([x509.DNSName("company.example")]))
BELOW_OTHER = OTHER.leaf("spiffe://eu.example", is_ca=True, usage="key_cert_sign").chain[0]
(JWK,), (OTHER_JWK,) = (key_set([each.jwt.public], "jwt-svid") for each in (EU, OTHER))


def root(der, **members):
    return {"use": "x509-svid", "kty": "EC", "x5c": [base64.b64encode(der).decode()], **members}


def bundle(*keys):
    return json.dumps({"keys": keys, "spiffe_refresh_hint": 100}, indent=1)


def title(domain):
    return f"{'*' * 40}\n* {domain.name}\n{'*' * 40}\n"


def of_spire(domain):
    key = {"key_id": domain.jwt.public.id, "public_key": base64.b64encode(domain.jwt.public.der).decode()}
    roots = [{"asn1": base64.b64encode(domain.root).decode(), "tainted": False}]
    return {"trust_domain": domain.name, "x509_authorities": roots, "jwt_authorities": [key], "refresh_hint": "0"}


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


async def following(net, text):
    us = await net.cluster("us")
    serve(net, text)
    read(await us.add(**WEB))
    return us


async def problem_after(net, us, text):
    serve(net, text)
    await net.clock.advance(FETCH_MAX + 20)
    return (await us.problems()).get("PartnerBundleStale", "")


async def test_another_trust_domain_is_left_out_and_named_in_every_form(net):
    us, (ours, theirs) = await net.cluster("us"), (bundle(root(EU.root), JWK), bundle(root(OTHER.root), OTHER_JWK))
    mixed = {
        title(OTHER) + OTHER.bundle.pem + title(EU) + EU.bundle.pem: (),
        title(EU) + EU.bundle.pem + title(OTHER) + COMPANY.bundle.pem: (),  # only the title tells
        EU.bundle.pem + title(OTHER) + COMPANY.bundle.pem: (),
        title(EU) + ours + "\n" + title(OTHER) + theirs: (EU.jwt.public,),
        json.dumps({"bundles": [of_spire(OTHER), of_spire(EU)]}): (EU.jwt.public,),
        json.dumps({"trust_domains": {EU.name: json.loads(ours), OTHER.name: json.loads(theirs)}}): (EU.jwt.public,),
        EU.bundle.pem + OTHER.bundle.pem: (),
        bundle(root(EU.root), root(OTHER.root), OTHER_JWK): (),
    }
    for text, keys in mixed.items():
        serve(net, text)
        for source in (FILE | {"Bundle": text}, WEB):
            warning = read(await us.add(**source, Replace=True))["Warnings"][0]

            assert (us.foreign_roots, us.partner.bundle.jwt_keys) == ({EU.root}, keys), text
            assert ("left out" in warning, "other.example" in warning) == (True, True)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (title(OTHER) + COMPANY.bundle.pem, "it is of other.example, not of eu.example"),
        (json.dumps(of_spire(OTHER)), "it is of other.example, not of eu.example"),
        (OTHER.bundle.pem + Domain("third.example").bundle.pem, "must not speak for eu.example"),
        (bundle(root(EU.root)) + "\n" + bundle(root(COMPANY.root)), "several JSON documents"),
        (bundle(root(EU.root)) + "\n" + COMPANY.bundle.pem, "both JSON and PEM"),
    ],
    ids=["title", "member", "two others", "two documents", "JSON and PEM"],
)
def test_a_text_that_cannot_be_told_apart_is_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        read_bundle(text, Owner("eu.example"))


async def test_no_later_fetch_lets_another_trust_domain_in(net):
    us = await following(net, bundle(root(EU.root), JWK))

    for roots, expected in (([OTHER], EU), ([OTHER, NEXT], NEXT)):
        problem = await problem_after(net, us, bundle(*(root(each.root) for each in roots), JWK, OTHER_JWK))

        assert (us.foreign_roots, us.partner.bundle.jwt_keys) == ({expected.root}, (EU.jwt.public,))
        assert "other.example, which must not speak for eu.example" in problem


async def test_an_upstream_root_and_a_root_without_an_id_go_on_working(net):
    us, successor = await following(net, bundle(root(OTHER.root))), Domain("other.example")

    problem = await problem_after(net, us, bundle(root(successor.root), JWK))
    assert (us.foreign_roots, us.partner.bundle.jwt_keys, problem) == ({successor.root}, (EU.jwt.public,), "")
    assert (await problem_after(net, us, bundle(root(COMPANY.root))), us.foreign_roots) == ("", {COMPANY.root})


async def test_a_partner_moves_below_an_upstream_root_with_a_ca_that_it_has_signed(net):
    us = await following(net, bundle(root(EU.root)))
    serve(net, bundle(root(EU.root), root(OTHER.root)))

    read(await us.add(**FILE, Bundle=bundle(*map(root, (EU.root, OTHER.root, BELOW_OTHER))), Replace=True))
    read(await us.add(**WEB, Replace=True))

    assert us.foreign_roots == {EU.root, OTHER.root}


async def test_the_file_of_this_cluster_or_of_another_partner_gets_a_warning(net):
    us = await net.cluster("us")
    read(await us.add(TrustDomain=OTHER.name, Profile="file", Bundle=OTHER.bundle.pem))

    for name, text in ((OTHER.name, Domain(OTHER.name).bundle.pem), (us.domain, us.state.active_root.pem)):
        added = read(await us.add(**FILE, Bundle=text, Replace=name == us.domain))
        assert any(name in each and "sign" in each for each in added["Warnings"])


async def test_a_new_partner_that_already_speaks_for_another_gets_a_warning(net):
    us = await net.cluster("us")
    read(await us.add(**FILE, Bundle=Domain(OTHER.name).bundle.pem))

    added = read(await us.add(TrustDomain=OTHER.name, Profile="file", Bundle=OTHER.bundle.pem))

    assert "the bundle of eu.example has a root of other.example" in added["Warnings"][-1]


async def test_a_replacement_may_have_another_upstream_ca(net):
    us = await net.cluster("us")
    read(await us.add(**FILE, Bundle=Domain("impostor.example").bundle.pem))

    read(await us.add(**FILE, Bundle=OTHER.bundle.pem, Replace=True))

    assert us.foreign_roots == {OTHER.root}


async def test_a_mixed_bundle_of_an_earlier_release_stays_and_is_reported_until_it_is_replaced(net):
    us, both = await net.cluster("us"), (EU.root, OTHER.root)
    read(await us.add(**FILE, Bundle=EU.bundle.pem))
    await commit(
        us.world.log, RefreshPartner(0, EU.name, us.partner.added_at, replace(us.partner.bundle, roots=both), None)
    )
    assert "other.example, which must not speak" in (await us.problems())["PartnerBundleStale"]

    read(await us.add(**FILE, Bundle=EU.bundle.pem + OTHER.bundle.pem, Replace=True))

    assert us.foreign_roots == {EU.root}


async def test_partners_that_share_a_root_get_a_warning(net):
    us = await net.cluster("us")
    read(await us.add(TrustDomain=OTHER.name, Profile="file", Bundle=COMPANY.bundle.pem))

    assert "shares a root with other.example" in read(await us.add(**FILE, Bundle=COMPANY.bundle.pem))["Warnings"][-1]


@pytest.mark.slow
async def test_an_endpoint_that_becomes_unusable_never_ends_trust_in_silence(net):
    us = await following(net, bundle(root(EU.root), JWK))
    answers = [
        (bundle(root(NEXT.root, use=None), JWK | {"use": None}), {EU.root}, 'none of its 2 entries has "use"'),
        (bundle(JWK | {"use": "sig"}), {EU.root}, "plain JWK set"),
        ("<!doctype html><title>Sign in</title>", {EU.root}, "web page"),
        (f"<html>Our certificate:<pre>\n{COMPANY.bundle.pem}</pre></html>", {EU.root}, "web page"),
        ("", {EU.root}, "it is empty"),
        (NEXT.bundle.pem, {NEXT.root}, "the former JWT keys stay"),
        (bundle(root(EU.root), root(NEXT.root, kty="OKP")), {EU.root}, "Ed25519"),
        (bundle(root(NEXT.root, use=None), JWK), set(), 'entries without "use" (1)'),
        (bundle(root(EU.root, use="new-svid")), set(), "nothing in the bundle is trusted"),
        (bundle(), set(), "no valid root"),
    ]
    for text, roots, reason in answers:
        problem = await problem_after(net, us, text)
        assert (us.foreign_roots, reason in problem) == (roots, True), problem


async def test_add_names_what_it_leaves_out_and_refuses_if_that_is_everything(net):
    us, unknown = await net.cluster("us"), root(NEXT.root, use="new-svid")
    parts = {"Ed25519": root(NEXT.root, kty="OKP"), '"use"': root(NEXT.root, use=None), "neither x509-svid": unknown}
    for reason, part in parts.items():
        for text, status in ((bundle(root(EU.root), part), 200), (bundle(part), 400)):
            serve(net, text)
            for source in (FILE | {"Bundle": text}, WEB):
                answer = await us.add(**source, Replace=True)
                assert (answer.status, reason in answer.text.replace("\\", "")) == (status, True), answer.text

    assert await problem_after(net, us, bundle(root(EU.root), unknown)) == ""


@pytest.mark.slow
async def test_too_many_jwt_keys_do_not_hold_up_a_new_root_or_push_out_a_stored_key(net):
    us = await following(net, bundle(root(EU.root), JWK))
    keys = [JWK, *(JWK | {"kid": f"{number:0200}"} for number in range(300))]

    problem = await problem_after(net, us, bundle(root(NEXT.root), *keys))
    stored = us.partner.bundle
    await problem_after(net, us, bundle(root(NEXT.root), *reversed(keys)))

    assert (us.foreign_roots, us.partner.bundle, EU.jwt.public in stored.jwt_keys) == ({NEXT.root}, stored, True)
    assert "301 JWT keys, of which not all fit" in problem


@pytest.mark.slow
def test_of_thousands_of_jwt_keys_the_stored_and_the_last_ones_count():
    keys = [JWK, *(JWK | {"kid": f"{number:032}"} for number in range(2000))]

    found = read_bundle(bundle(root(NEXT.root), *keys), Owner(EU.name, jwt_keys=(EU.jwt.public,)))

    assert (found.roots, {JWK["kid"], keys[-1]["kid"]} <= {each.id for each in found.jwt_keys}) == ((NEXT.root,), True)
    assert "2001 JWT keys, of which not all fit" in found.fault


async def test_a_service_without_a_leaf_gets_a_warning(net):
    us = await net.cluster("us")
    read(await us.world.fetch("GET", "/v1/agent/connect/ca/leaf/web", {"X-Consul-Token": MASTER}))
    expected = ["wbe has no live leaf; if you expected one, check the name"]

    assert read(await us.add(**FILE, Bundle=EU.bundle.pem, Services=["web", "wbe"]))["Warnings"] == expected
    assert (await us.do("partner/eu.example", {"Services": ["web", "wbe"]}))["Warnings"] == expected


async def test_each_failure_of_an_svid_endpoint_has_its_remedy():
    leaf, text = EU.leaf(SERVER), bundle(root(EU.root))
    async with endpoint(tls.server_context(leaf.chain_pem, leaf.key, require_client=False), text) as (us, url):
        spiffe = WEB | {"URL": url, "Profile": "https_spiffe", "EndpointID": SERVER, "Bundle": text}
        remedies = {
            f"is {SERVER}, give that in -endpoint-id": spiffe | {"EndpointID": "spiffe://eu.example/server"},
            "give its present bundle": spiffe | {"Bundle": NEXT.bundle.pem},
            "use -profile=https_spiffe": WEB | {"URL": url},
        }
        for remedy, source in remedies.items():
            assert remedy in (await us.add(**source)).text

        read(await us.add(**spiffe | {"EndpointID": "spiffe://EU.Example/spire/server"}))
        assert us.partner.endpoint.spiffe_id == SERVER


async def test_each_failure_of_a_web_endpoint_has_its_remedy(tmp_path):
    authority, context = WebCA(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = authority.issue("server", hosts=("other.test",))
    context.load_cert_chain(pair.cert, pair.key)
    async with endpoint(context, "") as (us, url):
        remedies = {
            "use -profile=https_web": {"Profile": "https_spiffe", "EndpointID": SERVER, "Bundle": EU.bundle.pem},
            "give a -url with a name": {"EndpointCA": authority.file.read_text()},
            "if it has a private CA": {},
        }
        for remedy, members in remedies.items():
            assert remedy in (await us.add(**WEB | {"URL": url} | members)).text


async def test_the_cas_of_an_svid_endpoint_are_only_those_of_its_trust_domain(net):
    us = await net.cluster("us")
    serve(net, bundle(root(COMPANY.root)))
    source = WEB | {"TrustDomain": "third.example", "Profile": "https_spiffe", "EndpointID": SERVER}

    assert "must not speak for eu.example" in (await us.add(**source, EndpointCA=EU.bundle.pem + OTHER.bundle.pem)).text
    read(await us.add(**source, EndpointCA=title(EU) + EU.bundle.pem + title(OTHER) + OTHER.bundle.pem))
    assert us.partner.endpoint.ca_pem == EU.bundle.pem


@pytest.mark.slow
def test_the_country_of_spires_helm_chart_causes_no_python_warning():
    with pytest.warns(UserWarning, match="length"):
        name = x509.Name([x509.NameAttribute(x509.NameOID.COUNTRY_NAME, "ARPA", _validate=False)])
    key, now = private_key("ec-256"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(1))
    pem = builder.add_extension(x509.BasicConstraints(True, None), True).sign(key, SHA256()).public_bytes(Encoding.PEM)
    program = "import sys; from caserver.pki.spiffe_bundle import read_file; read_file(sys.stdin.read())"

    done = subprocess.run([sys.executable, "-c", program], input=pem, capture_output=True, check=False)

    assert (done.returncode, done.stderr) == (0, b"")
