"""The CA of a company: a root, or a CA below it, that signs CSRs as such CAs do."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from caserver.pki.certificates import ROOT_KEY_USAGE, load_certificate, to_pem


def _name(text):
    return x509.Name(
        [x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Example"), x509.NameAttribute(NameOID.COMMON_NAME, text)]
    )


@dataclass(frozen=True)
class Company:
    key: ec.EllipticCurvePrivateKey
    name: x509.Name
    now: datetime
    pem: str = ""
    serial: Callable[[], int] = x509.random_serial_number

    @classmethod
    def root(cls, now, name="Root", *, key=None, days=3650, serial=x509.random_serial_number, **terms):
        key = key or ec.generate_private_key(ec.SECP256R1())
        pem = cls(key, _name(name), now, serial=serial).certify(_name(name), key.public_key(), days=days, **terms)
        return cls(key, _name(name), now, pem, serial)

    def below(self, name="Issuing", *, days=1825, **terms):
        """Return a CA with a new key below this one."""
        key = ec.generate_private_key(ec.SECP256R1())
        return Company(key, _name(name), self.now, self.certify(_name(name), key.public_key(), days=days, **terms))

    def sign(self, csr, **terms):
        """Sign a CSR; its extensions are dropped, as by ``openssl x509 -req``."""
        request = x509.load_pem_x509_csr(csr.encode())
        assert request.is_signature_valid
        return self.certify(request.subject, request.public_key(), **terms)

    def cross_sign(self, pem, **terms):
        other = load_certificate(pem)
        identifier = other.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        return self.certify(other.subject, other.public_key(), extensions=[(identifier, False)], **terms)

    def certify(self, name, public_key, *, days=365, starts=-1, pathlen=None, extensions=(), without=()):
        """``starts`` and ``days`` count from now. ``extensions`` (value, critical) replace those of their type."""
        usual = [
            (x509.BasicConstraints(ca=True, path_length=pathlen), True),
            (ROOT_KEY_USAGE, True),
            (x509.SubjectKeyIdentifier.from_public_key(public_key), False),
            (x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), False),
        ]
        builder = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self.name)
            .public_key(public_key)
            .serial_number(self.serial())
            .not_valid_before(self.now + timedelta(days=starts))
            .not_valid_after(self.now + timedelta(days=days))
        )
        for kind, (value, critical) in {type(each[0]): each for each in (*usual, *extensions)}.items():
            if kind not in without:
                builder = builder.add_extension(value, critical)
        is_ec = isinstance(self.key, ec.EllipticCurvePrivateKey)
        return to_pem(builder.sign(self.key, hashes.SHA256(), ecdsa_deterministic=is_ec or None))


def uris(*values):
    """Return the terms for a certificate with these URIs."""
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(each) for each in values])
    return {"extensions": [(names, False)]}
