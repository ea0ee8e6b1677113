"""Foreign bundles and partner strings, as other programs and people write them."""

import base64
import json
from ipaddress import ip_network

import pytest
from cryptography import x509

from caserver.pki.jwt_svid import key_set
from caserver.pki.partner_string import PartnerString, parse_partner
from caserver.pki.spiffe_bundle import read_bundle, read_file
from tests.testkit.doubles.partners import Domain, TokenKey
from tests.testkit.keys import key_pem

EU, OTHER = Domain("eu.example"), Domain("other.example", "rsa-2048")
(JWK,) = key_set([EU.jwt.public], "jwt-svid")
READABLE_URIS = ["urn:example:pki", "https://pki.example:8443/a%20b?c#d", "ldap:///CN=Root CA", "https://me@[::1]:8/"]
READABLE_URIS += ["pki.example/ca", "https://*.example/?q=100%"]
UNREADABLE_URIS = ["https://a..example", "https://a.example:x", "https://a b.example", "https://a/%zz", "://a.example"]
RDN = x509.Name.from_rfc4514_string("CN=C").rdns[0]
STRING = PartnerString("eu.example", ("ca1.example:8501", "[::1]:8501"), ("a" * 64, "b" * 64))


def entry(*certificates, **members):
    return {
        "use": "x509-svid",
        "kty": "EC",
        "x5c": [base64.b64encode(each).decode() for each in certificates],
        **members,
    }


def read(*keys, **members):
    return read_bundle(json.dumps({"keys": keys, **members}))


def test_entries_are_ignored_as_the_standards_demand():
    ignored = [
        entry(OTHER.root, use="wit-svid"),
        entry(OTHER.root, kty="new"),
        entry(),
        JWK | {"use": "sig", "kid": "x"},
    ]

    found = read(entry(EU.root, OTHER.root), entry(EU.root), JWK, *ignored, spiffe_sequence=2**64 - 1, other=[1])

    assert (found.roots, found.jwt_keys, found.sequence) == ((EU.root,), (EU.jwt.public,), 2**64 - 1)
    assert read_bundle('{"keys": null}').roots == ()


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ([entry(EU.root + b"\0")], "not a readable certificate"),
        ([entry(x5c="text")], "x5c"),
        ([entry(x5c=["not base64"])], "x5c"),
        ([entry(EU.root, d="AA")], "private key"),
        (["text"], "not a SPIFFE bundle"),
    ],
)
def test_a_bundle_that_programs_could_not_use_is_refused_whole(keys, text):
    with pytest.raises(ValueError, match=text):
        read(entry(OTHER.root), *keys)


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ([JWK | {"d": "AA"}], "private key"),
        ([JWK | {"kid": None}], "without kid"),
        ([JWK | {"kid": " "}], "kid is not"),
        ([JWK | {"x": "AA"}], "not P-256"),
        ([JWK, *key_set([TokenKey(JWK["kid"]).public], "jwt-svid")], "same ID"),
        ([JWK | {"kty": "OKP"}], "not P-256"),
    ],
)
def test_a_faulty_jwt_key_is_left_out_and_holds_up_nothing_else(keys, text):
    found = read(entry(OTHER.root), *keys, *key_set([OTHER.jwt.public], "jwt-svid"))

    assert (found.roots, found.jwt_keys, text in found.fault) == ((OTHER.root,), (OTHER.jwt.public,), True)


@pytest.mark.parametrize(
    ("root", "text"),
    [
        (EU.leaf().chain[0], "is not a CA"),
        (Domain("a..b").root, "malformed alternative name"),
        (Domain("a", extension=x509.SubjectAlternativeName([x509.IPAddress(ip_network("10.0.0.0/8"))])).root, "name"),
        (
            Domain("a", extension=x509.CRLDistributionPoints([x509.DistributionPoint(None, RDN, None, None)])).root,
            "CRL",
        ),
    ],
    ids=["leaf", "URI", "network", "CRL"],
)
def test_a_root_that_programs_would_refuse_is_left_out_but_not_from_a_file(root, text):
    found = read(entry(OTHER.root), entry(root))

    assert (found.roots, text in found.fault) == ((OTHER.root,), True)
    with pytest.raises(ValueError, match=text):
        read_file(json.dumps({"keys": [entry(OTHER.root), entry(root)]}))


def with_uri(uri):
    """Return a root with another URI of the same length."""
    return Domain("x" * (len(uri) - 9)).root.replace(b"spiffe://" + b"x" * (len(uri) - 9), uri.encode())


@pytest.mark.parametrize("uri", READABLE_URIS)
def test_a_root_may_have_any_uri_that_go_reads(uri):
    assert read(entry(with_uri(uri))).roots


@pytest.mark.parametrize("uri", UNREADABLE_URIS)
def test_a_root_with_a_uri_that_go_cannot_read_is_refused(uri):
    with pytest.raises(ValueError, match="alternative name"):
        read(entry(with_uri(uri)))


@pytest.mark.parametrize("tag", [4, 18, 26, 28], ids=["octets", "numeric", "visible", "universal"])
def test_a_root_with_a_string_that_go_cannot_read_is_refused(tag):
    name = b"\x11eu.example ec-384"
    with pytest.raises(ValueError, match="has a root that"):
        read(entry(EU.root.replace(b"\x0c" + name, bytes([tag]) + name)))


def test_a_root_with_two_signature_algorithms_is_refused():
    with_sha256 = bytes.fromhex("2a8648ce3d040302")
    with pytest.raises(ValueError, match="has a root that"):
        read(entry(EU.root.replace(with_sha256, with_sha256[:-1] + b"\x03", 1)))


def test_a_file_is_a_bundle_or_roots_in_pem():
    assert set(read_file(f"comment\n{EU.bundle.pem}{OTHER.bundle.pem}").roots) == {EU.root, OTHER.root}
    assert read_file(" " + json.dumps({"keys": [entry(EU.root)]})).roots == (EU.root,)
    for wrong in ("text", key_pem("ec-256"), EU.bundle.pem[:-40]):
        with pytest.raises(ValueError) as caught:
            read_file(wrong)
        assert wrong.splitlines()[-2:][0] not in str(caught.value)


@pytest.mark.parametrize("form", ["{}", "\ufeff{}\r\n", 'Here it is: "{}".', "use {0}, or {0}."])
def test_a_partner_string_is_found_in_a_message(form):
    assert parse_partner(form.format(STRING)) == STRING


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "no partner string"),
        (str(STRING)[:-3], "cut or changed"),
        (str(STRING).replace("eu.", "us."), "cut or changed"),
        (f"{STRING} {STRING}0", "several"),
        (str(STRING).replace("-1/", "-2/"), "later release"),
    ],
)
def test_a_damaged_partner_string_is_refused(text, problem):
    with pytest.raises(ValueError, match=problem):
        parse_partner(text)
