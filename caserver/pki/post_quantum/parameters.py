"""The parameter sets of ML-DSA, as the IETF profile for X.509 (RFC 9881) and TLS name them. It loads no library."""

from __future__ import annotations

import re
from typing import NamedTuple

MLDSA = "mldsa"  # as PrivateKeyType
CLASSICAL = "ec"  # as LeafKeyType: a key on P-256
HYBRID_GROUP, HYBRID_GROUP_ID = "X25519MLKEM768", 0x11EC  # the post-quantum key exchange of TLS
KNOWN_VERSIONS = (
    "ML-DSA works with OpenSSL 3.5 and later and with Go 1.27; it fails with OpenSSL 3.0, Go 1.26, Java 17 and Java 25"
)


class ParameterSet(NamedTuple):
    """One of the three strengths of ML-DSA."""

    bits: int  # its number, as PrivateKeyBits
    oid: str  # of the key, and of its signatures
    scheme: int  # SignatureScheme of TLS
    key_head: bytes  # the SubjectPublicKeyInfo up to the key itself
    key_bytes: int  # of the SubjectPublicKeyInfo
    signature_bytes: int

    @property
    def name(self) -> str:
        """Its name as LeafKeyType."""
        return f"{MLDSA}-{self.bits}"


SETS = {
    each.name: each
    for each in (
        ParameterSet(
            44,
            "2.16.840.1.101.3.4.3.17",
            0x0904,
            bytes.fromhex("30820532300b06096086480165030403110382052100"),
            1334,
            2420,
        ),
        ParameterSet(
            65,
            "2.16.840.1.101.3.4.3.18",
            0x0905,
            bytes.fromhex("308207b2300b0609608648016503040312038207a100"),
            1974,
            3309,
        ),
        ParameterSet(
            87,
            "2.16.840.1.101.3.4.3.19",
            0x0906,
            bytes.fromhex("30820a32300b060960864801650304031303820a2100"),
            2614,
            4627,
        ),
    )
}
OIDS = frozenset(each.oid for each in SETS.values())
LEAF_KEY_TYPES = (CLASSICAL, *SETS)
LEAF_KEY_CHOICES = f"{', '.join(LEAF_KEY_TYPES[:-1])} or {LEAF_KEY_TYPES[-1]}"


def name_of(key_type: str, bits: int) -> str:
    """Return the name of the parameter set with this PrivateKeyType and PrivateKeyBits; empty for other key types."""
    return f"{MLDSA}-{bits}" if key_type == MLDSA else ""


def name_of_key(public_key: bytes) -> str:
    """Return the name of the parameter set of a SubjectPublicKeyInfo (DER); empty for other key types."""
    return next((name for name, each in SETS.items() if public_key.startswith(each.key_head)), "")


def type_and_bits(name: str) -> tuple[str, int]:
    """Return the arguments for generating a key with this name; P-256 unless it names a parameter set."""
    return (MLDSA, SETS[name].bits) if name in SETS else ("ec", 256)


def library_remedy(library: str) -> str:
    """Return how a process gets ML-DSA. ``library`` is the one that lacks it, such as "OpenSSL 3.0.17"."""
    found = re.match(r"OpenSSL (\d+)\.(\d+)", library)
    if found and (int(found[1]), int(found[2])) >= (3, 5):
        return "that release has ML-DSA, so allow it in openssl.cnf, or name another file in OPENSSL_CONF, and start caserver again"
    return "install caserver from its package, or run it on a Python with OpenSSL 3.5 or later"
