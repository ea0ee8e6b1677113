"""Handshakes that prove a rotation: each kind of invalid chain fails with its reason."""

from __future__ import annotations

from datetime import timedelta
from ipaddress import ip_network

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.pki import certificates, keys
from caserver.pki.name_constraints import permits_domain
from caserver.pki.proof import Cell, Credentials, prove
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, crossed, root, special_root
from tests.testkit.keys import private_key

KEY = keys.pkcs8_pem(private_key(mesh.LEAF_KEY))
CA_KEYS = ("ec-224", "ec-256", "ec-384", "ec-521", "rsa-2048")


def quadrants(old: str, new: str, old_leaf: str, new_chain: str) -> list[Cell]:
    before, after = Credentials(old_leaf, KEY), Credentials(new_chain, KEY)
    return [
        Cell("old leaf, old bundle", before, (old,)),
        Cell("old leaf, both", before, (old, new)),
        Cell("new leaf, old bundle", after, (old,)),
        Cell("new leaf, new bundle", after, (new,)),
        Cell("new leaf, both", after, (old, new)),
    ]


def test_validity_is_checked_at_the_given_time():
    cells = [Cell("leaf", Credentials(mesh.leaf(root("ec-256"), "ec-256"), KEY), (root("ec-256"),))]

    assert prove(cells, NOW) == []
    assert prove(cells, NOW + timedelta(days=365))[0].endswith("expired at 2030-06-04T11:59:00Z")


@pytest.mark.slow
@pytest.mark.parametrize("old_key", CA_KEYS)
def test_rotations_between_all_key_types_pass(old_key: str):
    for new_key in (*CA_KEYS, "rsa-4096"):
        if new_key == old_key:
            continue
        old, new = root(old_key), root(new_key)
        chain = mesh.leaf(new, new_key) + crossed(new, old=old, old_key=old_key)

        assert prove(quadrants(old, new, mesh.leaf(old, old_key), chain), NOW) == []


def test_without_cross_signing_only_the_old_bundle_fails():
    old, new = root("ec-256"), root("ec-384")

    failures = prove(quadrants(old, new, mesh.leaf(old, "ec-256"), mesh.leaf(new, "ec-384")), NOW)

    assert [failure.partition(":")[0] for failure in failures] == ["new leaf, old bundle"]
    assert "unable to get local issuer certificate" in failures[0]


SPECIAL_ROOTS: list[tuple[str, str | None]] = [
    (special_root(), None),
    (special_root(usage=None), None),
    (
        special_root(constraints=None, usage=None, id=(x509.SubjectKeyIdentifier(b"1" * 20), False)),
        "is not a CA certificate",
    ),
    (
        special_root(constraints=(x509.BasicConstraints(ca=False, path_length=None), True)),
        "is not a CA certificate",
    ),
    (special_root(usage=(certificates.LEAF_KEY_USAGE, True)), "lacks keyCertSign"),
    (
        special_root(eku=(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False)),
        "cannot issue leaves for TLS",
    ),
    (
        special_root(odd=(x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00"), True)),
        "unknown critical extensions 1.2.3.4",
    ),
    (special_root(limits=(x509.NameConstraints([x509.DNSName("example.com")], None), True)), None),
    (special_root(limits=(x509.NameConstraints([x509.IPAddress(ip_network("10.0.0.0/8"))], None), True)), None),
    (special_root(limits=(x509.NameConstraints([x509.UniformResourceIdentifier(TRUST_DOMAIN)], None), True)), None),
    (
        special_root(limits=(x509.NameConstraints([x509.UniformResourceIdentifier(".other")], None), True)),
        "Name Constraints",
    ),
    (
        special_root(limits=(x509.NameConstraints(None, [x509.UniformResourceIdentifier(".consul")]), True)),
        "Name Constraints",
    ),
]


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize(("pem", "reason"), SPECIAL_ROOTS)
def test_the_extensions_of_a_root_are_enforced(pem: str, reason: str | None):
    failures = prove([Cell("x", Credentials(mesh.leaf(pem, "ec-256"), KEY), (pem,))], NOW)

    assert (failures == []) == (reason is None), failures


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    ("permitted", "excluded"),
    [
        (["consul"], []),
        (["service.consul"], []),
        ([".consul"], []),
        (["other", "service.consul"], []),
        (["vice.consul"], []),
        (["web.service.consul"], []),
        (["other"], []),
        ([], ["other"]),
        ([], ["consul"]),
        ([], [""]),
        (["consul"], ["service.consul"]),
        (["consul"], ["vice.consul"]),
        (["consul"], ["db.service.consul"]),
    ],
    ids=str,
)
def test_dns_names_are_permitted_if_openssl_accepts_all_of_them(permitted: list[str], excluded: list[str]):
    limits = x509.NameConstraints(
        [*map(x509.DNSName, permitted)] or None,
        [*map(x509.DNSName, excluded)] or None,
    )
    pem = special_root(limits=(limits, True))
    orders = [replace(mesh.order(name), dns_names=(f"{name}.service.consul",)) for name in ("web", "db")]
    failures = prove([Cell("x", Credentials(mesh.leaf(pem, "ec-256", each), KEY), (pem,)) for each in orders], NOW)

    assert permits_domain(limits, "service.consul") == (failures == [])


def test_the_path_length_is_enforced():
    narrow = special_root(constraints=(x509.BasicConstraints(ca=True, path_length=0), True))
    new = root("rsa-2048")
    chain = mesh.leaf(new, "rsa-2048") + crossed(new, old=narrow, old_key="ec-256")

    assert prove([Cell("x", Credentials(mesh.leaf(narrow, "ec-256"), KEY), (narrow,))], NOW) == []
    assert prove([Cell("x", Credentials(chain, KEY), (narrow,))], NOW) == [
        "x: the TLS handshake failed: path length constraint exceeded"
    ]


def test_an_expired_intermediate_does_not_count():
    old, new = root("ec-256"), root("rsa-2048")
    chain = mesh.leaf(new, "rsa-2048") + crossed(new, old=old, old_key="ec-256", days=1)
    cells = [Cell("x", Credentials(chain, KEY), (old,))]

    assert prove(cells, NOW) == []
    assert "unable to get local issuer certificate" in prove(cells, NOW + timedelta(days=2))[0]


def test_a_root_without_basic_constraints_fails():
    """Consul accepts the example root of its documentation, but proxies do not."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "bare")])
    key = private_key("rsa-2048")
    builder = (
        x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key()).serial_number(1)
    )
    builder = builder.not_valid_before(NOW - timedelta(days=1)).not_valid_after(NOW + timedelta(days=99))
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"spiffe://{mesh.TRUST_DOMAIN}")])
    bare = certificates.to_pem(builder.add_extension(names, critical=False).sign(key, hashes.SHA256()))

    failures = prove([Cell("new leaf, new bundle", Credentials(mesh.leaf(bare, "rsa-2048"), KEY), (bare,))], NOW)

    assert failures == ["new leaf, new bundle: the TLS handshake failed: invalid CA certificate"]


def test_a_wrong_leaf_key_fails():
    cell = Cell(
        "x", Credentials(mesh.leaf(root("ec-256"), "ec-256"), keys.pkcs8_pem(private_key("ec-256"))), (root("ec-256"),)
    )

    assert prove([cell], NOW) == ["x: the TLS handshake failed: KEY_VALUES_MISMATCH"]


def test_a_leaf_signed_with_a_wrong_key_fails():
    forged = mesh.leaf(root("ec-256"), "ec-256-b")

    (failure,) = prove([Cell("x", Credentials(forged, KEY), (root("ec-256"),))], NOW)

    assert "certificate signature failure" in failure


def test_a_short_leaf_key_fails():
    weak = mesh.order(key_name="ec-224")
    cell = Cell(
        "x",
        Credentials(mesh.leaf(root("ec-256"), "ec-256", weak), keys.pkcs8_pem(private_key("ec-224"))),
        (root("ec-256"),),
    )

    (failure,) = prove([cell], NOW)

    assert failure.startswith("x: the TLS handshake failed: ")


@pytest.mark.parametrize("chain", ["", "garbage"])
def test_an_endpoint_without_a_certificate_fails(chain: str):
    assert prove([Cell("x", Credentials(chain, KEY), (root("ec-256"),))], NOW) == [
        "x: the endpoint presents no certificate"
    ]


def test_an_empty_bundle_fails():
    assert len(prove([Cell("x", Credentials(mesh.leaf(root("ec-256"), "ec-256"), KEY), ())], NOW)) == 1


def test_an_endpoint_does_not_show_its_key():
    assert "<redacted>" in repr(Credentials("chain", Secret("canary")))
    assert "canary" not in repr(Credentials("chain", Secret("canary")))
