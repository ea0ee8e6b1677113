"""Sign leaves, with a fast path for P-256 and ML-DSA leaf keys.

Leaves of one batch differ only in serial number, key and names. ``LeafSigner`` encodes everything between these values once for
each validity and length of the names. Other key types use the builder of ``certificates``; a test compares the bytes of both
paths.
"""

from __future__ import annotations

import hashlib
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.key_types import MLDSAPrivateKey, PrivateKey
from caserver.pki import certificates, keys
from caserver.pki.certificates import LeafTemplate
from caserver.pki.der import element, header
from caserver.pki.post_quantum.parameters import SETS, name_of_key

# DER tags (X.690): universal types, and the context tags of RFC 5280.
_INTEGER, _BIT_STRING, _OCTET_STRING, _UTC_TIME, _GENERALIZED_TIME, _SEQUENCE = 0x02, 0x03, 0x04, 0x17, 0x18, 0x30
_KEY_ID_TAG, _DNS_TAG, _URI_TAG, _IP_TAG, _EXTENSIONS_TAG = 0x80, 0x82, 0x86, 0x87, 0xA3

_VERSION_3 = bytes.fromhex("a003020102")
_ECDSA_SHA256 = bytes.fromhex("300a06082a8648ce3d040302")
_RSA_SHA256 = bytes.fromhex("300d06092a864886f70d01010b0500")
_P256_BYTES = 91
# The complete extensions for key usage, extended key usage and basic constraints.
_FIXED_EXTENSIONS = bytes.fromhex(
    "300e0603551d0f0101ff0404030203b8"
    "301d0603551d250416301406082b0601050507030206082b06010505070301"
    "300c0603551d130101ff04023000"
)
_MLDSA_EXTENSIONS = _FIXED_EXTENSIONS.replace(bytes.fromhex("030203b8"), bytes.fromhex("03020780"))  # only signatures
_MLDSA_ALGORITHM = slice(4, 17)  # in a SubjectPublicKeyInfo; signatures have the same AlgorithmIdentifier
_KEY_ID_HEAD = bytes.fromhex("30290603551d0e0422") + bytes.fromhex("0420")
_AUTHORITY_ID = bytes.fromhex("0603551d23")
_SAN, _CRITICAL = bytes.fromhex("0603551d11"), bytes.fromhex("0101ff")
_FIRST_GENERALIZED = datetime(2050, 1, 1, tzinfo=UTC).timestamp()  # RFC 5280 4.1.2.5
_KEY_ID_BYTES = 32
_FORMS_MAX = 256
_ECDSA = ec.ECDSA(hashes.SHA256(), deterministic_signing=True)


def _time(instant: int) -> bytes:
    moment = datetime.fromtimestamp(instant, UTC)
    if instant >= _FIRST_GENERALIZED:
        return element(_GENERALIZED_TIME, f"{moment:%Y%m%d%H%M%SZ}".encode())
    return element(_UTC_TIME, f"{moment:%y%m%d%H%M%SZ}".encode())


def _alternative_name_header(size: int, *, critical: bool) -> bytes:
    """Return the SAN extension up to its names, which have ``size`` bytes."""
    names = header(_SEQUENCE, size)
    head = _SAN + (_CRITICAL if critical else b"") + header(_OCTET_STRING, len(names) + size) + names
    return header(_SEQUENCE, len(head) + size) + head


class LeafSigner:
    """A signing certificate and its key; thread-safe. Except with ML-DSA, a template always gives the same bytes."""

    def __init__(self, certificate_pem: str, key: PrivateKey) -> None:
        self._certificate = certificates.load_certificate(certificate_pem)
        self._key = key
        self._algorithm = _ECDSA_SHA256 if keys.is_ec(key) else _RSA_SHA256
        if keys.is_mldsa(key):
            self._algorithm = keys.public_key_der(key.public_key())[_MLDSA_ALGORITHM]
        self._head = self._algorithm + self._certificate.subject.public_bytes()
        digest = certificates.key_id(self._certificate)
        self._authority = b"" if digest is None else _authority_extension(digest)
        self._forms: dict[tuple[int, ...], tuple[bytes, ...]] = {}

    def sign(self, template: LeafTemplate) -> str:
        """Sign a leaf and return it as PEM with a final newline."""
        if not is_plain_key(template.public_key):
            return self.sign_by_builder(template)
        unsigned = self._unsigned(template)
        signature = self._signature(unsigned)
        return keys.encode_pem(
            "CERTIFICATE", element(_SEQUENCE, unsigned + self._algorithm + element(_BIT_STRING, b"\0" + signature))
        )

    def sign_by_builder(self, template: LeafTemplate) -> str:
        """Sign the same leaf with the builder of cryptography: slower, but for every key type."""
        builder = certificates.leaf_builder(template, self._certificate)
        signed: x509.Certificate = certificates.sign_certificate(builder, self._key, hashes.SHA256())
        return signed.public_bytes(Encoding.PEM).decode()

    def _unsigned(self, template: LeafTemplate) -> bytes:
        serial = template.serial.to_bytes(template.serial.bit_length() // 8 + 1, "big")
        names = element(_URI_TAG, template.spiffe_uri.encode("ascii"))
        for name in template.dns_names:
            names += element(_DNS_TAG, name.encode("ascii"))
        for address in template.ip_addresses:
            names += element(_IP_TAG, address)
        common_name, key = template.common_name.encode("ascii"), template.public_key
        lengths = len(serial), len(common_name), len(key), len(names), template.not_before, template.not_after
        form = self._forms.get(lengths)
        if form is None:
            if len(self._forms) >= _FORMS_MAX:
                self._forms.clear()
            form = self._forms[lengths] = self._form(template, len(serial), len(names))
        start, middle, extensions, end = form
        return b"".join((start, serial, middle, common_name, key, extensions, hashlib.sha256(key).digest(), end, names))

    def _form(self, template: LeafTemplate, serial_size: int, names_size: int) -> tuple[bytes, ...]:
        """Return the bytes before the serial number, the common name with the key, the ID of the key, and the names."""
        start = _VERSION_3 + header(_INTEGER, serial_size)
        validity = element(_SEQUENCE, _time(template.not_before) + _time(template.not_after))
        middle = self._head + validity + certificates.leaf_subject(template).public_bytes()
        end = self._authority + _alternative_name_header(names_size, critical=not template.common_name)
        fixed = _MLDSA_EXTENSIONS if name_of_key(template.public_key) else _FIXED_EXTENSIONS
        size = len(fixed) + len(_KEY_ID_HEAD) + _KEY_ID_BYTES + len(end) + names_size
        listed = header(_SEQUENCE, size)
        extensions = header(_EXTENSIONS_TAG, len(listed) + size) + listed + fixed + _KEY_ID_HEAD
        rest = size - len(fixed) - len(_KEY_ID_HEAD)
        total = len(start) + serial_size + len(middle) + len(template.public_key) + len(extensions) + rest
        return header(_SEQUENCE, total) + start, middle.removesuffix(template.common_name.encode()), extensions, end

    def _signature(self, unsigned: bytes) -> bytes:
        if isinstance(self._key, ec.EllipticCurvePrivateKey):
            return self._key.sign(unsigned, _ECDSA)
        if isinstance(self._key, MLDSAPrivateKey):
            return self._key.sign(unsigned)
        return self._key.sign(unsigned, padding.PKCS1v15(), hashes.SHA256())


def is_plain_key(public_key: bytes) -> bool:
    """Whether a SubjectPublicKeyInfo (DER) is a P-256 or ML-DSA key in its usual form."""
    if len(public_key) == _P256_BYTES:
        return public_key.startswith(keys.P256_HEAD)
    return bool(name := name_of_key(public_key)) and len(public_key) == SETS[name].key_bytes


def _authority_extension(digest: bytes) -> bytes:
    identifier = element(_SEQUENCE, element(_KEY_ID_TAG, digest))
    return element(_SEQUENCE, _AUTHORITY_ID + element(_OCTET_STRING, identifier))
