"""Roots, cross-signed roots and leaves of a mesh, with the keys of ``tests/testkit/keys``."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import NameOID

from caserver.pki import certificates, keys
from caserver.pki.certificates import LeafTemplate, cross_sign, make_root
from caserver.pki.leaf_der import LeafSigner
from caserver.pki.spiffe import ServiceID
from tests.testkit.keys import private_key

TRUST_DOMAIN = "11111111-2222-3333-4444-555555555555.consul"
DATACENTER = "dc1"
NOW = datetime(2030, 6, 1, 12, 0, 0, tzinfo=UTC)
LEAF_KEY = "ec-256-b"


def root(key_name: str, *, name: str | None = None, start: datetime = NOW, days: int = 3650) -> str:
    """Create a root."""
    return make_root(
        private_key(key_name),
        trust_domain=TRUST_DOMAIN,
        common_name=name or f"root of {key_name}",
        serial=7,
        not_before=start - timedelta(minutes=5),
        not_after=start + timedelta(days=days),
    )


def crossed(new: str, *, old: str, old_key: str, start: datetime = NOW, days: float = 7, serial: int = 5) -> str:
    """Cross-sign the root ``new`` with ``old``."""
    return cross_sign(
        new,
        issuer_pem=old,
        issuer_key=private_key(old_key),
        serial=serial,
        not_before=start - timedelta(minutes=1),
        not_after=start + timedelta(days=days),
    )


def order(service: str = "web", *, key_name: str = LEAF_KEY, hours: int = 72, start: datetime = NOW) -> LeafTemplate:
    """Return the template of a leaf for ``service``."""
    begins = int(start.timestamp()) - 60
    return LeafTemplate(
        spiffe_uri=ServiceID(TRUST_DOMAIN, DATACENTER, service).uri,
        public_key=keys.public_key_der(private_key(key_name).public_key()),
        serial=2**126 + 77,
        not_before=begins,
        not_after=begins + hours * 3600,
    )


def leaf(issuer: str, issuer_key: str, template: LeafTemplate | None = None) -> str:
    """Sign a leaf."""
    return LeafSigner(issuer, private_key(issuer_key)).sign(template or order())


def special_root(**changes: tuple[x509.ExtensionType, bool] | None) -> str:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "special")])
    usual: dict[str, tuple[x509.ExtensionType, bool] | None] = {
        "constraints": (x509.BasicConstraints(ca=True, path_length=None), True),
        "usage": (certificates.ROOT_KEY_USAGE, True),
    }
    extensions = usual | changes
    builder = (
        x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(private_key("ec-256").public_key())
    )
    builder = (
        builder.serial_number(9).not_valid_before(NOW - timedelta(days=1)).not_valid_after(NOW + timedelta(days=99))
    )
    for each in filter(None, extensions.values()):
        builder = builder.add_extension(each[0], each[1])
    return certificates.to_pem(builder.sign(private_key("ec-256"), hashes.SHA256()))
