"""Checks each leaf that this process signed, before anybody gets it.

Step 9 of a leaf: sign the leaves.

``leaf_der`` encodes leaves itself. So this module compares them, byte by byte, with what ``cryptography`` encodes for the
recorded values, and verifies the signature. That takes a third of the time of reading every field of the certificate.
"""

from __future__ import annotations

import binascii
import hashlib
import ssl
from collections.abc import Callable

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.key_types import MLDSA_KEYS, MLDSAPublicKey, PrivateKey
from caserver.pki.certificates import LeafTemplate, leaf_builder, load_certificate, sign_certificate
from caserver.pki.chain import check_leaf
from caserver.pki.keys import key_info
from caserver.pki.leaf_der import is_plain_key
from caserver.pki.serials import SERIAL_BYTES

_FORMS_MAX = 256  # a new second begins a new form for each length of a name
_SCRATCH_KEY = ec.derive_private_key(1, ec.SECP256R1())  # signs forms; nobody sees that signature
_ECDSA = ec.ECDSA(hashes.SHA256())
_LONGEST_KEY = 384  # bits; the DER header of a longer signature has another size
_SCRATCH_SEED = bytes(32)  # of such a key for ML-DSA
_ECDSA_HEADER, _MLDSA_HEADER = 3, 5  # bytes before a signature: BIT STRING, its length, no unused bits
_CERTIFICATE_HEADER = 4  # bytes: SEQUENCE, and a length of two bytes
_BEGIN, _END = "-----BEGIN CERTIFICATE-----\n", "\n-----END CERTIFICATE-----\n"


class LeafCheck:
    """Checks the leaves of one issuing certificate; thread-safe."""

    def __init__(self, issuer_pem: str) -> None:
        self._issuer_pem = issuer_pem
        self._issuer = load_certificate(issuer_pem)
        key = self._issuer.public_key()
        self._verify: Callable[[bytes, bytes], None] | None = None  # None if leaves are not compared as bytes
        self._scratch: PrivateKey = _SCRATCH_KEY
        self._header = _ECDSA_HEADER
        self.is_mldsa = isinstance(key, MLDSAPublicKey)
        if isinstance(key, MLDSAPublicKey):
            self._verify, self._header = key.verify, _MLDSA_HEADER
            self._scratch = MLDSA_KEYS[key_info(key)[1]].from_seed_bytes(_SCRATCH_SEED)
        elif isinstance(key, ec.EllipticCurvePublicKey) and key.key_size <= _LONGEST_KEY:
            self._verify = lambda signature, unsigned: key.verify(signature, unsigned, _ECDSA)
        self._expires = int(self._issuer.not_valid_after_utc.timestamp())
        self._forms: dict[tuple[int, ...], tuple[bytes, bytes]] = {}

    def require(self, leaf_pem: str, template: LeafTemplate) -> None:
        """Raise RuntimeError unless the leaf is exactly what ``template`` says, and signed by the issuer.

        A difference is a bug, never the caller's mistake.
        """
        # The comparison of bytes needs a serial number that occurs only once in the leaf.
        is_usual = is_plain_key(template.public_key) and template.serial.bit_length() // 8 + 1 == SERIAL_BYTES
        if self._verify is None or not is_usual:
            check_leaf(leaf_pem, template, self._issuer_pem)
        elif not self._is_exact(leaf_pem, template, self._verify):
            check_leaf(leaf_pem, template, self._issuer_pem)  # names the difference
            raise RuntimeError(f"the signed leaf for {template.spiffe_uri} is encoded in another way")

    def _is_exact(self, leaf_pem: str, template: LeafTemplate, verify: Callable[[bytes, bytes], None]) -> bool:
        """Whether the leaf is the expected one, with any valid signature."""
        unsigned, algorithm = self._encoded(template)
        signed = unsigned + algorithm
        try:
            der = binascii.a2b_base64(leaf_pem[len(_BEGIN) : -len(_END)])
            signature = der[_CERTIFICATE_HEADER + len(signed) + self._header :]
            size = len(signature) + 1
            length = b"\x82" + size.to_bytes(2, "big") if self.is_mldsa else b"%c" % size
            body = b"%b\x03%b\x00%b" % (signed, length, signature)
            expected = b"\x30\x82%b%b" % (len(body).to_bytes(2, "big"), body)
            if template.not_after > self._expires or ssl.DER_cert_to_PEM_cert(expected) != leaf_pem:
                return False
            verify(signature, unsigned)
        except ValueError, OverflowError, InvalidSignature:
            return False
        return True

    def _encoded(self, template: LeafTemplate) -> tuple[bytes, bytes]:
        """Return the unsigned leaf, and the algorithm of its signature.

        Leaves whose values have the same length differ only in these values.
        """
        key, serial = template.public_key, template.serial
        # Alone, a common name or an address could also occur earlier in the leaf.
        values = (
            serial.to_bytes(serial.bit_length() // 8 + 1, "big"),
            template.common_name.encode() + key,
            hashlib.sha256(key).digest(),
            template.spiffe_uri.encode(),
            *map(str.encode, template.dns_names),
            *[b"\x87%c%b" % (len(each), each) for each in template.ip_addresses],
        )
        common = template.not_before, template.not_after, len(template.dns_names), *map(len, values)
        form = self._forms.get(common)
        if form is None:
            if len(self._forms) >= _FORMS_MAX:
                self._forms.clear()
            form = self._forms[common] = self._form(template, values)
        unsigned, algorithm = form
        return unsigned % values, algorithm

    def _form(self, template: LeafTemplate, values: tuple[bytes, ...]) -> tuple[bytes, bytes]:
        """Return the unsigned leaf with a place for each value, and the algorithm."""
        signed = sign_certificate(leaf_builder(template, self._issuer), self._scratch, hashes.SHA256())
        rest, form = signed.tbs_certificate_bytes, b""
        for value in values:
            before, rest = rest.split(value, 1)
            form += before.replace(b"%", b"%%") + b"%b"
        _, end = signed.public_bytes(Encoding.DER).split(signed.tbs_certificate_bytes, 1)
        return form + rest.replace(b"%", b"%%"), end[: -self._header - len(signed.signature)]
