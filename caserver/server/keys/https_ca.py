"""The CA of the HTTPS certificates that servers issue for themselves, derived from the cluster secret.

It needs neither a leader nor a provider, and it is never a root of the mesh. Clients keep its certificate, and join strings
name its hash, so every release must derive the same bytes. The CAs of two secrets never certify each other: such a
certificate would let a stolen secret pose as a server after it was replaced.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from caserver.common.environment import Entropy
from caserver.common.text.fields import Secret
from caserver.pki.ca_list import SUBJECT, CAList, signed_list
from caserver.pki.certificates import to_pem
from caserver.pki.keys import pkcs8_pem
from caserver.pki.serials import SERIAL_BYTES, serial_from
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import authority

RENEW_AFTER = timedelta(days=1)
BACKDATED = timedelta(days=30)  # clients with a wrong clock can still connect
_LIFETIME = timedelta(days=90)
_SIGNS_ONLY = x509.KeyUsage(True, False, False, False, False, False, False, False, False)


class HttpsCA:
    """The CAs of the present secrets of a keyring, current first. Their certificates are made when they are needed."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring
        self._made: tuple[tuple[str, ...], list[x509.Certificate]] = ((), [])  # for these key IDs

    @property
    def _authorities(self) -> list[x509.Certificate]:
        key_ids = self._keyring.key_ids
        if key_ids != self._made[0]:
            pairs = zip(self._keyring.https_ca_keys, key_ids, strict=True)
            self._made = key_ids, [authority(SUBJECT, *each) for each in pairs]
        return self._made[1]

    @property
    def pems(self) -> tuple[str, ...]:
        """The certificates."""
        return tuple(map(to_pem, self._authorities))

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """The SHA-256 of each certificate in hex."""
        return tuple(each.fingerprint(hashes.SHA256()).hex() for each in self._authorities)

    def listed(self, nonce: str, document: bytes = b"") -> CAList:
        """Return the certificates, with a signature of each CA for the client that chose ``nonce``, and for a document."""
        return signed_list(self.pems, self._keyring.https_ca_keys, nonce, document)

    def issue(self, names: Iterable[str], now: datetime, entropy: Entropy) -> tuple[str, Secret]:
        """Return a new certificate for DNS names and IP addresses, and its key; both as PEM."""
        issuer, key = self._authorities[0], entropy.private_key("ec", 256)
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "caserver HTTPS")]))
            .issuer_name(issuer.subject)
            .public_key(key.public_key())
            .serial_number(serial_from(entropy.bytes(SERIAL_BYTES)))
            .not_valid_before(day_of(now) - BACKDATED)
            .not_valid_after(day_of(now) + _LIFETIME)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_SIGNS_ONLY, critical=True)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._keyring.https_ca_keys[0].public_key()),
                critical=False,
            )
            .add_extension(x509.SubjectAlternativeName(dict.fromkeys(map(_general_name, names))), critical=False)
            .sign(self._keyring.https_ca_keys[0], hashes.SHA256())
        )
        return to_pem(certificate), pkcs8_pem(key)


def day_of(now: datetime) -> datetime:
    """Return the beginning of the period in which a server uses one certificate."""
    return now - (now - datetime.fromtimestamp(0, UTC)) % RENEW_AFTER


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name.partition("%")[0]))
    except ValueError:
        return x509.DNSName(name.lower().removesuffix("."))
