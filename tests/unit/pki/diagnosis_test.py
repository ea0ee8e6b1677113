"""Each mistake of a user gives its own sentence, and a remedy."""

from __future__ import annotations

import socket
from datetime import timedelta
from ipaddress import ip_address

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from msgspec.structs import replace

from caserver.common.net.tls_errors import GreetsFirst
from caserver.common.text.fields import Secret
from caserver.pki import diagnosis
from caserver.pki.certificates import describe, key_id, load_certificate, to_pem
from caserver.pki.checks import Check, check_clock
from caserver.pki.csr import make_csr
from caserver.pki.diagnosis import Root, TrustBundle, check_bundle, check_certificate, check_csr
from caserver.pki.keys import colon_hex
from caserver.pki.spiffe import ServiceID
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import LEAF_KEY, NOW, TRUST_DOMAIN, crossed, order, special_root
from tests.testkit.keys import key_pem, private_key

OLD, NEW = mesh.root("ec-256"), mesh.root("rsa-2048")
CROSSED = crossed(NEW, old=OLD, old_key="ec-256")
# As with Vault, an intermediate certificate signs the leaves under this root.
TOP, MIDDLE_ROOT = mesh.root("ec-384"), mesh.root("ec-521")
MIDDLE = crossed(MIDDLE_ROOT, old=TOP, old_key="ec-384")
MIDDLE_EXPIRED = crossed(MIDDLE_ROOT, old=TOP, old_key="ec-384", days=0.5)
REMOVED = mesh.root("rsa-2048-b", name="removed root")

LEAF, OLD_LEAF, MIDDLE_LEAF = mesh.leaf(NEW, "rsa-2048"), mesh.leaf(OLD, "ec-256"), mesh.leaf(MIDDLE, "ec-521")
OTHER_DOMAIN = "99999999-2222-3333-4444-555555555555.consul"
FOREIGN = mesh.leaf(NEW, "rsa-2048", replace(order(), spiffe_uri=ServiceID(OTHER_DOMAIN, "dc1", "web").uri))
HOST = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "www.example.com")])
WEB = to_pem(
    x509.CertificateBuilder(HOST, HOST, private_key("ec-256").public_key(), 5, NOW, NOW + timedelta(days=9)).sign(
        private_key("ec-256"), hashes.SHA256()
    )
)
KEY, OTHER_KEY = Secret(key_pem(LEAF_KEY)), Secret(key_pem("ec-256"))
OLD_ID, NEW_ID, TOP_ID = (describe(pem).id[:11] for pem in (OLD, NEW, TOP))


def member(pem: str, *chain: str, active: bool = False, issuer: str = "") -> Root:
    signing_key_id = colon_hex(key_id(load_certificate(issuer or pem)) or b"")
    return Root(describe(pem).id, pem, chain, signing_key_id, active)


ROTATED = TrustBundle(TRUST_DOMAIN, (member(OLD), member(NEW, CROSSED, active=True)))
FORCED = TrustBundle(TRUST_DOMAIN, (member(OLD), member(NEW, active=True)))
VAULT = TrustBundle(TRUST_DOMAIN, (member(TOP, MIDDLE, active=True, issuer=MIDDLE),))


@pytest.mark.parametrize(
    ("chain", "bundle", "root"),
    [
        (LEAF + CROSSED, ROTATED, f"active root {NEW_ID}"),
        (OLD_LEAF, ROTATED, f"former root {OLD_ID}"),
        (MIDDLE_LEAF + MIDDLE, VAULT, f"active root {TOP_ID}"),
        ("web.crt\n" + LEAF + NEW + CROSSED, ROTATED, f"active root {NEW_ID}"),
    ],
)
def test_a_good_certificate_tells_service_expiry_and_root(chain: str, bundle: TrustBundle, root: str) -> None:
    assert check_certificate(chain, bundle, NOW, key=KEY) == [
        Check("leaf", "service web in datacenter dc1"),
        Check("validity", "valid until 2030-06-04T11:59:00Z"),
        Check("chain", f"leads to the {root}"),
        Check("key", "the private key fits"),
    ]


# Mistake: what the service presents, the trust bundle, hours from now, and the expected check, sentence and remedy.
MISTAKES = {
    "DER": ("0\x82", ROTATED, 0, "leaf", "there is no readable certificate in PEM", "use the file"),
    "damaged": (LEAF[:200] + LEAF[210:], ROTATED, 0, "leaf", "there is no readable certificate in PEM", "use the file"),
    "only CAs": (NEW + CROSSED, ROTATED, 0, "leaf", "there are only certificates of CAs, no leaf", "use the file"),
    "an intermediate": (MIDDLE, ROTATED, 0, "leaf", "there are only certificates of CAs, no leaf", "use the file"),
    "self-signed": (
        *(REMOVED, ROTATED, 0, "leaf"),
        "the certificate is self-signed, and neither a leaf nor a root of this mesh",
        "use the file cert.pem of the workload agent",
    ),
    "web certificate": (
        *(WEB, ROTATED, 1, "leaf"),
        "the certificate is for CN=www.example.com, not for a service of this mesh",
        "check the address or the file",
    ),
    "other trust domain": (
        *(FOREIGN, ROTATED, 0, "leaf"),
        f"the leaf of web is from another CA: its trust domain is {OTHER_DOMAIN}, here it is {TRUST_DOMAIN}",
        "get a leaf of this CA",
    ),
    "expired": (LEAF + CROSSED, ROTATED, 72, "validity", "the leaf expired at 2030-06-04T11:59:00Z", "get a new leaf"),
    "not renewed": (
        *(LEAF + CROSSED, ROTATED, 70, "validity"),
        "the leaf expires at 2030-06-04T11:59:00Z, and the service has not loaded the next one",
        "get a new leaf",
    ),
    "clock of the CA": (
        *(LEAF + CROSSED, ROTATED, -1 / 30, "validity"),
        "the leaf is not valid before 2030-06-01T11:59:00Z; for the CA it is 2030-06-01T11:58:00Z",
        "run NTP",
    ),
    "root removed": (
        *(mesh.leaf(REMOVED, "rsa-2048-b"), ROTATED, 0, "chain"),
        "this CA no longer knows the issuer CN=removed root: its root was removed, or the chain is incomplete",
        "get a new leaf",
    ),
    "intermediate missing": (
        *(MIDDLE_LEAF, VAULT, 0, "chain"),
        "an intermediate certificate is missing or expired: all services reject the leaf",
        "give the service the whole file",
    ),
    "intermediate expired": (
        *(MIDDLE_LEAF + MIDDLE_EXPIRED, VAULT, 24, "chain"),
        "an intermediate certificate is missing or expired: all services reject the leaf",
        "give the service the whole file",
    ),
    "cross-signed certificate missing": (
        *(LEAF, ROTATED, 0, "chain"),
        f"an intermediate certificate is missing or expired: services that know only root {OLD_ID} reject the leaf",
        "give the service the whole file",
    ),
    "wrong order": (
        *(CROSSED + LEAF, ROTATED, 0, "chain"),
        "the certificate of a CA comes first, but TLS needs the leaf first",
        "move the leaf to the top",
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_in_a_certificate(mistake: str) -> None:
    chain, bundle, hours, name, sentence, remedy = MISTAKES[mistake]

    (problem,) = (each for each in check_certificate(chain, bundle, NOW + timedelta(hours=hours)) if each.remedy)

    assert (problem.name, problem.result) == (name, sentence)
    assert remedy in problem.remedy


def test_a_key_of_another_certificate() -> None:
    *_, key = check_certificate(LEAF + CROSSED, ROTATED, NOW, key=OTHER_KEY)
    *_, unreadable = check_certificate(LEAF + CROSSED, ROTATED, NOW, key=Secret("secret"))

    assert (key.result, bool(key.remedy)) == ("the private key does not fit", True)
    assert unreadable.result == "error parsing private key: no PEM-encoded data found"


def test_a_command_quotes_the_name_of_a_foreign_service() -> None:
    uri = ServiceID(TRUST_DOMAIN, "dc1", "web; reboot").uri
    hostile = mesh.leaf(NEW, "rsa-2048", replace(order(), spiffe_uri=uri)) + CROSSED

    _, validity, *_ = check_certificate(hostile, ROTATED, NOW + timedelta(days=4))

    assert validity.remedy.endswith("-key-out=leaf.key 'web; reboot'")


@pytest.mark.parametrize(
    ("bundle", "sentence"),
    [
        (ROTATED, "services that know any one of the 2 roots accept new leaves"),
        (VAULT, "services that know the root accept new leaves"),
        (FORCED, f"services that know only root {OLD_ID} reject new leaves"),
        (TrustBundle(TRUST_DOMAIN, (member(TOP, active=True, issuer=MIDDLE),)), f"root {TOP_ID} reject new leaves"),
        (TrustBundle(TRUST_DOMAIN, ()), "the CA has no active root and signs nothing"),
    ],
)
def test_the_chains_of_a_trust_bundle(bundle: TrustBundle, sentence: str) -> None:
    found = check_bundle(bundle, NOW)

    assert found.result.endswith(sentence)
    assert bool(found.remedy) is ("accept new leaves" not in sentence)


@pytest.mark.parametrize(
    ("uri", "sentence"),
    [
        (ServiceID(TRUST_DOMAIN, "dc1", "web").uri, "the CA can sign it for the service web"),
        (ServiceID(OTHER_DOMAIN, "dc1", "web").uri, "SPIFFE ID in CSR from a different trust domain"),
        (ServiceID(TRUST_DOMAIN, "dc2", "web").uri, "SPIFFE ID in CSR from a different datacenter: dc2, we are dc1"),
        ("https://web.example.com", "SPIFFE ID must have 'spiffe' scheme"),
    ],
)
def test_a_csr_is_checked_as_before_signing(uri: str, sentence: str) -> None:
    csr = make_csr(private_key(LEAF_KEY), uri)

    found, *others = check_csr(csr, trust_domain=TRUST_DOMAIN, datacenter="dc1", key=OTHER_KEY)

    assert found.result.startswith(sentence)
    assert ("openssl req" in found.remedy) is not sentence.startswith("the CA can sign")
    assert [each.result for each in others] == ([] if found.remedy else ["the private key does not fit"])


@pytest.mark.parametrize(
    ("minutes", "sentence"),
    [
        (0, "this machine and the CA have the same time"),
        (10, "the clock of this machine is 600 s ahead of the CA: good certificates look invalid here"),
        (-10, "the clock of this machine is 600 s behind the CA: good certificates look invalid here"),
    ],
)
def test_the_clock_of_this_machine(minutes: int, sentence: str) -> None:
    found = check_clock(NOW + timedelta(minutes=minutes), NOW)

    assert (found.result, bool(found.remedy)) == (sentence, minutes != 0)


@pytest.mark.parametrize(
    ("error", "sentence"),
    [
        (socket.gaierror(-2, "Name or service not known"), "nobody knows the name in web:443"),
        (ConnectionRefusedError(111, "Connection refused"), "nothing listens on web:443"),
        (TimeoutError("timed out"), "web:443 does not answer"),
        (ConnectionResetError(104, "reset"), "web:443 ended the TLS handshake without a certificate (reset)"),
    ],
)
def test_a_failed_connection(error: OSError, sentence: str) -> None:
    found = diagnosis.check_connection(error, "web:443")

    assert (found.result, bool(found.remedy)) == (sentence, True)


def test_a_program_that_greets_is_not_told_to_turn_tls_on():
    found = diagnosis.check_connection(GreetsFirst(), "db:3306")

    assert found.result.startswith("db:3306 greets before TLS")
    assert "`check` for this port, remove" in found.remedy


def test_an_intermediate_with_the_subject_of_its_root_counts_towards_the_path_length():
    """OpenSSL does not count it, but Go does."""
    narrow = special_root(constraints=(x509.BasicConstraints(ca=True, path_length=1), True))
    new = mesh.root("ec-384", name="twin")
    issuer = crossed(mesh.root("ec-521", name="twin"), old=new, old_key="ec-384")
    chain = (issuer, crossed(new, old=narrow, old_key="ec-256"))
    bundle = TrustBundle(TRUST_DOMAIN, (member(narrow), member(new, *chain, active=True, issuer=issuer)))

    *_, of_leaf = check_certificate(mesh.leaf(issuer, "ec-521") + "".join(chain), bundle, NOW)

    for check in (check_bundle(bundle, NOW), of_leaf):
        assert f"know only root {describe(narrow).id[:11]}" in check.result
        assert "limits the path length to 1, but this path has the length 2" in check.result
        assert "fetch /v1/connect/ca/roots again" in check.remedy


def test_services_that_know_the_active_root_still_need_its_intermediate() -> None:
    bundle = TrustBundle(TRUST_DOMAIN, (member(OLD), member(TOP, active=True, issuer=MIDDLE)))

    found = check_bundle(bundle, NOW, all_know_active=True)

    assert (found.result, found.is_warning) == (f"services that know only root {TOP_ID} reject new leaves", False)


def test_a_chain_that_ends_at_a_removed_root_fails() -> None:
    bundle = TrustBundle(TRUST_DOMAIN, (member(NEW, CROSSED, active=True),))
    for check in (check_bundle(bundle, NOW), check_certificate(LEAF + CROSSED, bundle, NOW)[2]):
        assert ("not in the trust bundle" in check.result, check.fails_at, check.is_warning) == (True, NOW, False)
    assert not check_certificate(LEAF, bundle, NOW)[2].remedy


def test_a_cross_signed_certificate_that_ends_before_the_leaf_may_be_absent_but_not_expired() -> None:
    short = crossed(NEW, old=OLD, old_key="ec-256", days=0.5)
    bundle = TrustBundle(TRUST_DOMAIN, (member(OLD), member(NEW, short, active=True)))
    assert not check_certificate(LEAF, bundle, NOW)[2].remedy
    check = check_certificate(LEAF + short, bundle, NOW + timedelta(days=1))[2]
    assert ("expired at" in check.result, bool(check.remedy), check.is_warning) == (True, True, False)


@pytest.mark.parametrize(
    ("asked", "is_missing"),
    [("", False), ("WEB.example.org.", False), ("2001:DB8:0::1", False), ("db.example.org", True), ("192.0.2.1", True)],
)
def test_the_names_of_a_leaf_are_shown_and_compared_with_the_one_that_clients_use(asked, is_missing):
    names = {"dns_names": ("web.example.org",), "ip_addresses": (ip_address("2001:db8::1").packed,)}
    leaf = mesh.leaf(NEW, "rsa-2048", replace(order(), **names))

    first, *others = check_certificate(leaf + CROSSED, ROTATED, NOW, server_name=asked)

    assert first.result == "service web in datacenter dc1, with the names web.example.org, 2001:db8::1"
    assert [(each.name, each.is_warning) for each in others if each.remedy] == [("server name", True)] * is_missing


def test_a_leaf_without_names_needs_no_server_name():
    assert not any(each.remedy for each in check_certificate(LEAF + CROSSED, ROTATED, NOW, host="web"))
