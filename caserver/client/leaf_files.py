"""Recognize the files that caserver writes for a leaf, so that it replaces no other key or certificate."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.pki import keys
from caserver.pki.certificates import public_key_der, uri_sans
from caserver.pki.spiffe import parse_service_uri

_PARAMETERS = "DH PARAMETERS"  # public; renewal scripts for HAProxy append them
_FAULTS = (ValueError, CaserverError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension)


def chain_in(data: bytes) -> list[x509.Certificate]:
    """Return the certificates of a file if the first one is the leaf of a service; otherwise none."""
    with suppress(*_FAULTS):
        leaf, *_ = chain = _certificates(pem.blocks(data.decode("ascii")))
        (spiffe_id,) = uri_sans(leaf)
        parse_service_uri(spiffe_id)
        if leaf.issuer != leaf.subject:
            return chain
    return []


def is_leaf_file(data: bytes, beside: Iterable[bytes] = ()) -> bool:
    """Whether a file has only the chain of a leaf, the key of a leaf, or both.

    A root key looks like the key of a leaf. So a key counts only if its leaf is in this file, or in one ``beside`` it.
    """
    try:
        blocks = _only_blocks(data)
        leaves = {public_key_der(chain[0]) for each in (data, *beside) if (chain := chain_in(each))}
        others = [each for each in blocks if each.label not in (*pem.CERTIFICATE_LABELS, _PARAMETERS)]
        if not chain_in(data) and len(others) != len(blocks):
            return False
        private = (keys.load_private_key(Secret(each.pem), trusted=True) for each in others)
        return all(keys.public_key_der(each.public_key()) in leaves for each in private)
    except _FAULTS:
        return False


def has_only_roots(data: bytes, roots: Collection[bytes]) -> bool:
    """Whether a file has nothing but some of these certificates, which are in DER."""
    try:
        blocks = _only_blocks(data)
        found = [each.public_bytes(Encoding.DER) for each in _certificates(blocks)]
    except _FAULTS:
        return False
    return len(found) == len(blocks) and all(each in roots for each in found)


def _certificates(blocks: Iterable[pem.Block]) -> list[x509.Certificate]:
    return [
        x509.load_pem_x509_certificate(each.pem.encode()) for each in blocks if each.label in pem.CERTIFICATE_LABELS
    ]


def _only_blocks(data: bytes) -> list[pem.Block]:
    """Return the PEM blocks of a file; ValueError if it has other text, too."""
    text = data.decode("ascii")
    blocks, rest = pem.blocks(text), "".join(text.split())
    for each in blocks:
        rest = rest.replace("".join(each.pem.split()), "")
    if rest:
        raise ValueError("the file has other text than PEM")
    return blocks
