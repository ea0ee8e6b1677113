"""Every signed leaf is checked: field by field, or byte by byte with the same result."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from msgspec.structs import replace

from caserver.pki import certificates
from caserver.pki.certificates import LeafTemplate, load_certificate, sign_certificate, to_pem
from caserver.pki.chain import check_leaf
from caserver.pki.leaf_check import LeafCheck
from caserver.pki.leaf_der import LeafSigner
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import root
from tests.testkit.keys import private_key

R0, R1 = root("ec-256"), root("rsa-2048")
LEAF_0 = mesh.leaf(R0, "ec-256")
Check = Callable[[str, LeafTemplate, str], None]


def by_bytes(leaf_pem: str, template: LeafTemplate, issuer_pem: str) -> None:
    LeafCheck(issuer_pem).require(leaf_pem, template)


@pytest.fixture(params=[check_leaf, by_bytes], ids=["by field", "by bytes"])
def check(request: pytest.FixtureRequest) -> Check:
    found: Check = request.param
    return found


def test_a_leaf_that_matches_its_order_is_accepted(check: Check):
    check(LEAF_0, mesh.order(), R0)


@pytest.mark.parametrize(
    ("template", "difference"),
    [
        (mesh.order("db"), "wrong names"),
        (mesh.order(key_name="ec-384"), "wrong public key"),
        (replace(mesh.order(), serial=1), "wrong serial number"),
        (replace(mesh.order(), not_after=mesh.order().not_after + 1), "wrong validity"),
        (replace(mesh.order(), not_before=mesh.order().not_before - 1), "wrong validity"),
    ],
)
def test_a_leaf_that_differs_from_its_order_is_refused(check: Check, template: LeafTemplate, difference: str):
    with pytest.raises(RuntimeError, match=f"does not match its order: {difference}"):
        check(LEAF_0, template, R0)


def test_a_leaf_of_another_issuer_is_refused(check: Check):
    with pytest.raises(RuntimeError, match="not signed by the issuer"):
        check(LEAF_0, mesh.order(), R1)


def test_a_leaf_signed_with_another_key_is_refused(check: Check):
    """Consul issues such leaves when the operator's key does not belong to the certificate."""
    forged = LeafSigner(R0, private_key("ec-256-b")).sign(mesh.order())

    with pytest.raises(RuntimeError, match="not signed by the issuer"):
        check(forged, mesh.order(), R0)


def test_a_leaf_that_expires_after_its_issuer_is_refused(check: Check):
    short = root("ec-256", days=2)

    with pytest.raises(RuntimeError, match="expires after its issuer"):
        check(mesh.leaf(short, "ec-256"), mesh.order(), short)


def test_a_leaf_with_a_second_name_is_refused(check: Check):
    template = mesh.order()
    issuer = certificates.load_certificate(R0)
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(template.spiffe_uri), x509.DNSName("web")])
    builder = certificates.leaf_builder(template, issuer)
    builder._extensions = [
        each for each in builder._extensions if not isinstance(each.value, x509.SubjectAlternativeName)
    ]
    doctored = certificates.to_pem(
        builder.add_extension(names, critical=False).sign(private_key("ec-256"), hashes.SHA256())
    )

    with pytest.raises(RuntimeError, match="order: wrong names"):
        check(doctored, template, R0)


NAMES = ("web.mesh.internal", "web.service.consul")


def test_a_leaf_with_its_dns_names_is_accepted(check: Check):
    template = replace(mesh.order(), dns_names=NAMES)

    check(mesh.leaf(R0, "ec-256", template), template, R0)


@pytest.mark.parametrize("names", [(), NAMES[:1], (*NAMES, "web.other"), ("db.mesh.internal", NAMES[1])], ids=str)
def test_other_dns_names_are_refused(check: Check, names: tuple[str, ...]):
    leaf = mesh.leaf(R0, "ec-256", replace(mesh.order(), dns_names=names))

    with pytest.raises(RuntimeError, match="order: wrong names"):
        check(leaf, replace(mesh.order(), dns_names=NAMES), R0)


@pytest.mark.parametrize("issuer_key", ["ec-224", "ec-384", "ec-521", "rsa-2048"])
@pytest.mark.parametrize("leaf_key", [mesh.LEAF_KEY, "ec-384", "rsa-2048"])
def test_leaves_of_all_key_types_are_accepted(check: Check, issuer_key: str, leaf_key: str):
    issuer, template = root(issuer_key), mesh.order(key_name=leaf_key)

    check(mesh.leaf(issuer, issuer_key, template), template, issuer)


def test_one_check_serves_many_leaves():
    check = LeafCheck(R0)
    for service in ("web", "db", "api", "x" * 200):
        for start in range(3):
            names = tuple(f"{service[:63]}.{domain}" for domain in ("a", "b.c")[:start])
            template = replace(
                mesh.order(service), serial=2**126 + start, not_before=1_900_000_000 + start, dns_names=names
            )
            check.require(mesh.leaf(R0, "ec-256", template), template)
            with pytest.raises(RuntimeError, match="wrong serial number"):
                check.require(mesh.leaf(R0, "ec-256", template), replace(template, serial=2**126 + 9))


def test_subjects_and_addresses_are_checked_whatever_they_resemble():
    check, issuer = LeafCheck(R0), LeafSigner(R0, private_key("ec-256"))
    subjects, addresses = ("consul", "db.org", ""), (b"\x87\x04\x87\x04", b"%b%%", bytes(16))
    orders = [replace(mesh.order(), common_name=name, ip_addresses=(each,)) for name in subjects for each in addresses]
    for template in orders:
        check.require(leaf := issuer.sign(template), template)
        for other in (each for each in orders if each != template):
            with pytest.raises(RuntimeError, match=r"the subject is not|wrong names"):
                check.require(leaf, other)


def test_an_unusual_encoding_is_refused():
    """The values are right, but extensions stand in another order."""
    template = mesh.order()
    builder = certificates.leaf_builder(template, load_certificate(R0))
    builder._extensions = builder._extensions[::-1]
    leaf = to_pem(sign_certificate(builder, private_key("ec-256"), hashes.SHA256()))
    check_leaf(leaf, template, R0)

    with pytest.raises(RuntimeError, match="encoded in another way"):
        LeafCheck(R0).require(leaf, template)
