"""Chains from company CAs are read, or refused once with every true cause."""

import base64
import json
import re

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.text.fields import Secret
from caserver.common.text.pem import Block, certificates, ignored_in_chain
from caserver.errors import InvalidConfig
from caserver.pki.certificates import LEAF_EXTENDED_KEY_USAGE, LEAF_KEY_USAGE, load_certificate
from caserver.pki.given_chain import read_chain
from caserver.pki.keys import pkcs8_pem
from caserver.server.operations.ca import ChangeConfiguration, InstallChain
from tests.testkit.builders.company import Company, uris
from tests.testkit.builders.mesh import NOW
from tests.testkit.rigs.below_company import (
    company,
    csr,
    limited,
    node,
    refusal,
    refusals,
)
from tests.testkit.rigs.nodes import TRUST_DOMAIN

__all__ = ["company", "node"]

URI, DNS = x509.UniformResourceIdentifier, x509.DNSName
EXAMPLE = x509.DirectoryName(x509.Name.from_rfc4514_string("O=Example"))
OTHER = x509.DirectoryName(x509.Name.from_rfc4514_string("O=Other"))
NOT_CRITICAL = (x509.BasicConstraints(ca=True, path_length=None), False)


def issuer_always(company):
    root = load_certificate(company.pem)
    key_id = x509.SubjectKeyIdentifier.from_public_key(root.public_key()).digest
    return x509.AuthorityKeyIdentifier(key_id, [x509.DirectoryName(root.issuer)], root.serial_number), False


def edited(pem, old, new):
    der = load_certificate(pem).public_bytes(Encoding.DER)
    assert old in der
    return Block("CERTIFICATE", base64.b64encode(der.replace(old, new)).decode()).pem


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("terms", "warning"),
    [
        ({"extensions": [NOT_CRITICAL]}, "lacks critical Basic Constraints, so strict verifiers"),
        ({"without": [x509.AuthorityKeyIdentifier]}, "lacks Authority Key Identifier, so strict verifiers"),
        (limited(None, [OTHER], critical=False), "dirName:O=Other, so programs with rustls"),
        (limited([URI(TRUST_DOMAIN), URI("https://example.com")]), "URI:https://example.com, but Java reads only"),
    ],
)
async def test_what_only_some_verifiers_reject_is_one_warning_also_in_the_dry_run(node, company, terms, warning):
    chain = company.sign(await csr(node), **terms) + company.pem
    for dry_run in (True, False):
        assert sum(warning in each for each in (await node.change(InstallChain(chain, dry_run=dry_run))).warnings) == 1
    assert await refusals(node) == []


@pytest.mark.slow
async def test_the_dry_run_of_an_own_root_warns_of_java_as_the_real_run_does(node):
    terms = limited([URI(TRUST_DOMAIN), URI("https://example.com")])["extensions"]
    own = Company.root(node.clock.now(), extensions=[*terms, *uris(f"spiffe://{TRUST_DOMAIN}")["extensions"]])
    body = json.dumps(
        {"Provider": "consul", "Config": {"RootCert": own.pem, "PrivateKey": pkcs8_pem(own.key).reveal()}}
    )
    for dry_run in (True, False):
        plan = await node.change(ChangeConfiguration(body=Secret(body), dry_run=dry_run))
        assert sum("but Java reads only" in each for each in plan.warnings) == 1


async def test_an_oid_that_go_cannot_read_is_refused_wherever_it_stands(node, company):
    request, large = x509.load_pem_x509_csr((await csr(node)).encode()), x509.ObjectIdentifier(f"2.25.{1 << 31}")
    for subject, extensions in (
        (x509.Name([x509.NameAttribute(large, "x"), *request.subject]), []),
        (request.subject, [(x509.UnrecognizedExtension(large, b"\5\0"), False)]),
        (request.subject, [(x509.ExtendedKeyUsage([large, *LEAF_EXTENDED_KEY_USAGE]), False)]),
    ):
        own = company.certify(subject, request.public_key(), extensions=extensions)
        assert f"{large.dotted_string}, whose numbers Go" in await refusal(node, own + company.pem)


async def test_the_first_refusal_names_every_fault_of_every_certificate(node, company):
    await node.configure({"LeafDNSNames": "{service}.mesh.internal"})
    limits = x509.NameConstraints([DNS("example.com"), URI(".example.com")], None)
    issuing = company.below(pathlen=0, extensions=[(limits, True), issuer_always(company)])
    request = await csr(node, subject="/CN=MeshCA")
    own = issuing.sign(request, days=2, extensions=[NOT_CRITICAL, (LEAF_KEY_USAGE, True)])

    text = await refusal(node, own + issuing.pem + company.pem)

    for cause in (
        "before a leaf of 72h",
        "lacks keyCertSign",
        "limits the path length to 0",
        "exclude spiffe://",
        "exclude {service}.mesh.internal",
        "without issuer:always",
        "lacks critical Basic Constraints",
        "Java takes for a host name",
    ):
        assert text.count(cause) == 1, cause


async def test_the_defaults_of_easy_rsa_are_refused_only_for_the_serial_number_of_the_issuer(node, company):
    own = company.sign(await csr(node), extensions=[NOT_CRITICAL, issuer_always(company)])

    assert "without issuer:always" in await refusal(node, own + company.pem)
    await node.change(InstallChain(own + company.pem, without_cross_signing=True))


async def test_a_refusal_names_the_constraint(node, company):
    request, bare = await csr(node), f"write the bare name, URI:{TRUST_DOMAIN}"
    for terms, cause in (
        (limited([URI(f"spiffe://{TRUST_DOMAIN}")]), f"(permitted URI:spiffe://{TRUST_DOMAIN}; {bare})"),
        (limited([URI("consul")]), f"(permitted URI:consul; {bare})"),
        (limited(None, [URI(".consul")]), "(excluded URI:.consul)"),
        (
            limited([URI(".consul"), EXAMPLE], critical=False),
            "limits subjects with the Name Constraint dirName:O=Example",
        ),
        (limited(None, [OTHER]), "dirName:O=Other in a critical extension, and Go does not know"),
        (limited([DNS("example.com.")]), "DNS:example.com., which Go cannot read"),
    ):
        fault, _remedy, *notes = (await refusal(node, company.sign(request, **terms) + company.pem)).split("\n")
        assert cause in fault
        assert all("note for the next signature" in each for each in notes)


async def test_constraints_of_a_higher_ca_apply_to_the_subject_of_the_csr(node, company):
    request = await csr(node, subject="/O=other/emailAddress=ca@other.org")
    issuing = company.below(**limited([x509.RFC822Name("example.com")], [OTHER], critical=False))

    text = await refusal(node, issuing.sign(request) + issuing.pem + company.pem)

    assert "exclude ca@other.org (permitted email:example.com)" in text
    assert re.search(r"exclude CN=pri-.*,O=other \(excluded dirName:O=Other\)", text)


async def test_a_part_that_cannot_be_read_is_named(node, company):
    own = company.sign(await csr(node), **limited([DNS("x.example.com")]))
    t61 = (b"\x0c\x07Example", b"\x14\x07Ex\xe4mple")
    for chain, cause in (
        (own + edited(company.pem, *t61), "the subject of a certificate cannot be read: it is not UTF-8"),
        (edited(own, *t61) + company.pem, "the issuer name of a certificate cannot be read: it is not UTF-8"),
        (
            edited(own, b"x.example", b"*.example") + company.pem,
            "extensions of a certificate cannot be read: .*wildcard",
        ),
    ):
        text = await refusal(node, chain)
        assert re.search(cause, text)
        assert "damaged" not in text
    with pytest.raises(InvalidConfig, match="T61String") as refused:
        await node.configure({"RootCert": edited(company.pem, *t61), "PrivateKey": pkcs8_pem(company.key).reveal()})
    assert "in PEM" not in refused.value.detail


@pytest.mark.slow
async def test_the_output_of_vault_is_read_in_each_format(node, company):
    pems = [company.sign(await csr(node)), company.pem]
    own, root = (each.strip() for each in pems)
    table = (
        f"Key              Value\n---              -----\nca_chain         [{own} {root}]\n"
        f"certificate      {own}\nexpiration       1900000000\nissuing_ca       {root}\nserial_number    01:02\n"
    )
    assert read_chain(f"ca_chain    [{own} {root}]\r\n") == read_chain(json.dumps({"ca_chain": [own, root]})) == pems
    assert (read_chain(table), ignored_in_chain(table)) == (pems, None)

    await node.change(InstallChain(table))

    assert await refusals(node) == []


def test_an_ignored_certificate_is_named_with_its_line():
    pem = Company.root(NOW).pem
    for read, text in ((read_chain, f"\nold: {pem}"), (certificates, f"\nissuing_ca  {pem}")):
        with pytest.raises(ValueError, match="ignored because text stands before its BEGIN, in line 2"):
            read(text)
    assert ignored_in_chain(f"old: {pem}{pem}").endswith("in line 1")
