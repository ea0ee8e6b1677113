"""Chains that only Java or Go rejects get one warning, also in a dry run. tests/contract/pki compares with the programs."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.server.operations.ca import InstallChain
from tests.testkit.builders.company import Company
from tests.testkit.builders.company_chains import DNS, OID, UPN, URI, directory
from tests.testkit.rigs.below_company import (
    company,
    csr,
    limited,
    node,
    refusal,
)
from tests.testkit.rigs.nodes import TRUST_DOMAIN

__all__ = ["company", "node"]


def policy(*qualifiers, critical):
    value = x509.CertificatePolicies([x509.PolicyInformation(OID("2.999.1"), qualifiers or None)])
    return {"extensions": [(value, critical)]}


WITH_CPS = policy("https://pki.example.com/cps", critical=True)
QUALIFIER = "has critical Certificate Policies with a qualifier"


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("root", "issuing", "own", "warning"),
    [
        ({}, policy(critical=False), WITH_CPS, QUALIFIER),
        ({}, {}, WITH_CPS, None),  # no policy is valid below a CA without one
        (WITH_CPS, {}, {}, f"CN=Root,O=Example {QUALIFIER}"),  # in its cross-signed copy
        ({}, policy("https://pki.example.com/cps", critical=False), policy(critical=True), None),
        ({"key": ec.derive_private_key(7, ec.SECP224R1())}, {}, {}, "has a key on the curve secp224r1"),
        ({}, limited([URI(".consul")]), limited([URI("a.consul"), URI(TRUST_DOMAIN)]), "Java combines the Name"),
        ({}, limited([DNS("example.com")]), limited([DNS("example.org")]), "cannot intersect DNS:example.com with"),
        ({}, {}, {"extensions": [(x509.SubjectAlternativeName([directory("O=IT")]), True)]}, "Go services reject"),
    ],
)
async def test_the_dry_run_has_the_warning_of_the_real_run(node, root, issuing, own, warning):
    top = Company.root(node.clock.now(), **root)
    middle = top.below("Issuing CA", **issuing)
    chain = middle.sign(await csr(node), **own) + middle.pem + top.pem

    for dry_run in (True, False):
        plan = await node.change(InstallChain(chain, dry_run=dry_run))
        found = [each for each in plan.warnings if "services reject new leaves" in each]
        assert [warning in each for each in found] == [True] if warning else found == []


async def test_a_dry_run_refuses_what_only_openssl_rejects(node, company):
    request = await csr(node)
    wrong = x509.AuthorityKeyIdentifier(None, [x509.DirectoryName(company.name)], 0x2A)
    assert "names the serial number 2a for its issuer" in await refusal(
        node, company.sign(request, extensions=[(wrong, False)]) + company.pem
    )

    middle = company.below(**limited([UPN], critical=False))
    own = middle.sign(request, extensions=[(x509.SubjectAlternativeName([UPN]), False)])
    assert "which OpenSSL cannot check" in await refusal(node, own + middle.pem + company.pem)

    middle = company.below(**limited([x509.RFC822Name("example.com")]))
    subject = x509.Name([x509.NameAttribute(x509.NameOID.EMAIL_ADDRESS, "o'neill@example.org")])
    own = middle.certify(subject, x509.load_pem_x509_csr(request.encode()).public_key())
    assert "exclude o'neill@example.org" in await refusal(node, own + middle.pem + company.pem)
