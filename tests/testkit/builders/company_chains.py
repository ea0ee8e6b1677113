"""Seeded chains of company CAs: a root, up to two CAs below it, and the intermediate of the mesh.

Each table has usual values and odd ones. A chain has a theme, whose extensions it has on most certificates, because
policies and constraints act on each other.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import ip_address, ip_network

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID, NameOID

from caserver.pki.certificates import LEAF_KEY_USAGE, ROOT_KEY_USAGE, to_pem
from tests.testkit.builders import der
from tests.testkit.keys import private_key

OID, URI, DNS, MAIL = x509.ObjectIdentifier, x509.UniformResourceIdentifier, x509.DNSName, x509.RFC822Name
IP = x509.IPAddress
ANY_POLICY = "2.5.29.32.0"
POLICIES = ("2.999.1", "2.999.1", "2.999.2", "2.999.3", ANY_POLICY, ANY_POLICY)
QUALIFIERS = (None, None, ["https://pki.example.com/cps"], [x509.UserNotice(None, "Internal use only")])
PURPOSES = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
MORE_PURPOSES = [ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE, ExtendedKeyUsageOID.OCSP_SIGNING, OID("2.999.4")]
UPN = x509.OtherName(OID("1.3.6.1.4.1.311.20.2.3"), der.tlv(der.UTF8, b"@example.com"))
PLACES = [URI(each) for each in ("http://pki.example.com/ca", "ldap:///CN=Company CA,DC=example", r"file://\\ca\ca")]
SUBJECTS = (
    *("CN={} CA,O=Example", "CN={} CA,OU=IT,O=Example", "CN={}CA,O=Example", "CN={}.example.com", "OU={},O=Example"),
    *("CN={}-CA,DC=example,DC=com", "CN={}_CA", "CN={}-", "CN=*.{}.example.org", "CN=10.0.0.1,OU={}", "CN=::1,OU={}"),
    *("CN={} Zürich,O=EXAMPLE", "CN=ca.example.com,CN={} CA", "CN={}+OU=IT", "CN={},O=Other", "CN=Company CA", ""),
    *("1.2.840.113549.1.9.1=pki@example.com,CN={} CA", "1.2.840.113549.1.9.1=p=ki@example.org,CN={} CA"),
)


def directory(text):
    return x509.DirectoryName(x509.Name.from_rfc4514_string(text))


def raw(dotted, *content):
    return x509.UnrecognizedExtension(OID(dotted), der.tlv(*content))


NAMES = (
    *map(DNS, ("ca.example.com", "ca.example.org", "*.example.com", "ca_1.example.com", "example.com")),
    *map(
        URI,
        ("https://ca.example.com/a", "https://ca_1.example.com", "urn:example:ca", "ca.example.com", "http://a/b c"),
    ),
    *map(MAIL, ("pki@example.com", "pki@it.example.com")),
    *(IP(ip_address(each)) for each in ("10.0.0.1", "192.0.2.1", "::1")),
    *(UPN, directory("CN=CA,O=Example"), directory("O=Other"), x509.RegisteredID(OID("2.999.5"))),
)
OTHER_SUBTREES = (
    *map(DNS, ("example.com", ".example.com", "ca.example.com", "EXAMPLE.org", "other.example", "")),
    *map(URI, (".example.com", "example.com", "ca.example.com", "https://example.com", "a_b.example", "")),
    *map(MAIL._init_without_validation, ("example.com", ".example.com", "pki@example.com", "example.org", "")),
    *(IP(ip_network(each)) for each in ("10.0.0.0/8", "10.0.0.0/16", "192.0.2.0/24", "0.0.0.0/0", "::/0")),
    *map(directory, ("O=Example", "O=other", "")),
    *(UPN, x509.RegisteredID(OID("2.999.5")), x509.RegisteredID(OID("2.999.6"))),
)
INFORMATIVE = (
    *(x509.CRLDistributionPoints([x509.DistributionPoint([each], None, None, None)]) for each in PLACES),
    *(
        x509.AuthorityInformationAccess([x509.AccessDescription(AuthorityInformationAccessOID.CA_ISSUERS, each)])
        for each in PLACES
    ),
    x509.IssuerAlternativeName([MAIL("pki@example.com")]),
    *(
        raw("2.16.840.1.113730.1.1", der.BIT_STRING, each) for each in (b"\x00\x07", b"\x01\x02", b"\x06\x40")
    ),  # Netscape
    raw("2.16.840.1.113730.1.13", der.IA5, b"OpenSSL Generated Certificate"),
    raw("1.3.6.1.4.1.311.20.2", 0x1E, "SubCA".encode("utf-16-be")),  # Microsoft: name of the template
    raw("1.3.6.1.4.1.311.21.1", der.INTEGER, b"\x00"),  # version of the CA
    raw("1.3.6.1.4.1.311.21.7", der.SEQUENCE, der.oid("1.3.6.1.4.1.311.21.8.1.2"), der.integer(100), der.integer(2)),
    raw("1.3.6.1.4.1.311.21.10", der.SEQUENCE, der.tlv(der.SEQUENCE, der.oid("1.3.6.1.5.5.7.3.1"))),  # purposes
)


@dataclass
class _Issuer:
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | None
    name: x509.Name
    key_id: bytes
    serial: int
    issuer_name: x509.Name


class Chains:
    """Draws chains for a trust domain whose leaves may have DNS names below ``service.consul``."""

    def __init__(self, seed: int, trust_domain: str, now: datetime):
        self._chance, self._trust_domain, self._now, self._theme = random.Random(seed), trust_domain, now, ""

    def draw(self, public_key) -> list[str]:
        """Return a chain from a certificate for this key up to its root."""
        self._theme = self._chance.choice(("policies", "constraints", "constraints", "others"))
        chain, issuer = [], None
        for role in ("Root", *("Policy", "Issuing")[: self._chance.choice((0, 1, 1, 2))], "Mesh"):
            key = None if role == "Mesh" else self._key(len(chain))
            name, serial = self._subject(role), self._chance.getrandbits(self._chance.choice((7, 64, 158))) + 1
            key_id = self._chance.randbytes(self._chance.choice((20, 20, 8, 32)))
            own = _Issuer(key, name, key_id, serial, issuer.name if issuer else name)
            chain.insert(0, self._certify(own, key.public_key() if key else public_key, issuer or own))
            issuer = own
        return chain

    def _odds(self, usual, theme="others", in_theme=None):
        return self._chance.random() < ((in_theme or 3 * usual) if theme == self._theme else usual)

    def _some(self, table, most=2):
        return list(dict.fromkeys(self._chance.choices(table, k=self._chance.randint(1, most))))

    def _key(self, depth):
        if self._odds(0.06) and depth < 2:
            return private_key(("rsa-4096", "rsa-2048")[depth])
        curve = self._chance.choice((ec.SECP224R1, ec.SECP384R1, ec.SECP521R1)) if self._odds(0.05) else ec.SECP256R1
        return ec.derive_private_key(self._chance.getrandbits(200) + 1, curve())

    def _subject(self, role):
        text = self._chance.choice(SUBJECTS) if self._odds(0.3, in_theme=0.5) else SUBJECTS[0]
        name = x509.Name.from_rfc4514_string(text.format(f"{role}{self._chance.randrange(10**6)}"))
        if not self._odds(0.03):
            return name
        kind = self._chance.choice((_ASN1Type.BMPString, _ASN1Type.T61String))
        return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Other", kind), *name])

    def _certify(self, own, public_key, issuer):
        times = self._now - timedelta(days=1), self._now + timedelta(days=900)
        builder = x509.CertificateBuilder(issuer.name, own.name, public_key, own.serial, *times)
        for value, critical in (*self._basics(own, issuer), *self._policies(), *self._names(), *self._informative()):
            builder = builder.add_extension(value, critical)
        digest = self._chance.choice((hashes.SHA256, hashes.SHA384, hashes.SHA512))()
        if isinstance(issuer.key, rsa.RSAPrivateKey) and self._odds(0.3):
            return to_pem(
                builder.sign(issuer.key, digest, rsa_padding=padding.PSS(padding.MGF1(digest), digest.digest_size))
            )
        return to_pem(builder.sign(issuer.key, digest))

    def _basics(self, own, issuer):
        length = self._chance.randrange(5) if self._odds(0.05) else None
        yield x509.BasicConstraints(True, length), not self._odds(0.05)
        if not self._odds(0.02):
            only_signs = x509.KeyUsage(*[False] * 5, True, *[False] * 3)
            yield (
                self._chance.choices((ROOT_KEY_USAGE, only_signs, LEAF_KEY_USAGE), (70, 29, 1))[0],
                not self._odds(0.1),
            )
        if self._odds(0.1):
            yield x509.ExtendedKeyUsage([*PURPOSES[self._odds(0.03) :], *self._some(MORE_PURPOSES)]), self._odds(0.2)
        if not self._odds(0.02):
            yield x509.SubjectKeyIdentifier(own.key_id), self._odds(0.002)
        if not self._odds(0.05):
            named = ([x509.DirectoryName(issuer.issuer_name)], issuer.serial + self._odds(0.05))
            with_serial = self._odds(0.04)
            key_id = None if with_serial and self._odds(0.1) else issuer.key_id
            yield x509.AuthorityKeyIdentifier(key_id, *(named if with_serial else (None, None))), self._odds(0.002)

    def _policies(self):
        pick = self._chance.choice
        if self._odds(0.1, "policies", 0.9):
            found = [x509.PolicyInformation(OID(each), pick(QUALIFIERS)) for each in self._some(POLICIES)]
            yield x509.CertificatePolicies(found), self._odds(0.4, in_theme=0.4)
        if self._odds(0.01, "policies", 0.3):
            pairs = [
                der.tlv(der.SEQUENCE, der.oid(each), der.oid(pick(POLICIES[:5]))) for each in self._some(POLICIES[:5])
            ]
            yield raw("2.5.29.33", der.SEQUENCE, *pairs), self._odds(0.03)
        if self._odds(0.01, "policies", 0.25):
            yield x509.PolicyConstraints(pick((None, None, None, None, 0, 2, 4)), pick((0, 0, 1))), self._odds(0.03)
        if self._odds(0.01, "policies", 0.25):
            yield x509.InhibitAnyPolicy(pick((0, 0, 1))), self._odds(0.03)

    def _names(self):
        if self._odds(0.1, "constraints", 0.25):
            yield x509.SubjectAlternativeName(self._some(NAMES)), self._odds(0.2, in_theme=0.2)
        if not self._odds(0.03, "constraints", 0.65):
            return
        pick = self._chance.choice
        permitted = self._some(OTHER_SUBTREES, 3) if self._odds(0.8) else []
        needed = {URI: (self._trust_domain, ".consul"), DNS: ("consul", ".consul", "service.consul")}
        for kind, values in needed.items():
            if any(type(each) is kind for each in permitted) or self._odds(0.3):
                permitted += [kind(pick(values)), *([kind(pick(("a.consul", "b.consul")))] if self._odds(0.3) else [])]
        self._chance.shuffle(permitted)
        excluded = self._some(OTHER_SUBTREES) if not permitted or self._odds(0.25) else None
        yield x509.NameConstraints(permitted or None, excluded), self._odds(0.4, in_theme=0.4)

    def _informative(self):
        found = {each.oid: each for each in self._some(INFORMATIVE, 4)} if self._odds(0.3) else {}
        return [(each, self._odds(0.005)) for each in found.values()]
