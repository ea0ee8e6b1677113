"""Recognize the files that caserver writes for a leaf, so that it replaces no other key or certificate."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import accumulate, islice
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.file_marks import FOR_A_CSR, is_marked
from caserver.common.files import read_regular
from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.pki import keys
from caserver.pki.certificates import public_key_der, uri_sans
from caserver.pki.spiffe import parse_service_uri

_SEC1_P256 = "MHcCAQEE"  # how such a key begins in base64
_CHAIN_MAX = 32  # certificates; more than a leaf ever comes with
_FAULTS = (ValueError, CaserverError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension)


def chain_in(data: bytes) -> list[x509.Certificate]:
    """Return the certificates of a file if the first one is the leaf of a service; otherwise none."""
    with suppress(*_FAULTS):
        leaf, *_ = chain = _certificates(pem.blocks(data.decode("latin-1")))
        (spiffe_id,) = uri_sans(leaf)
        parse_service_uri(spiffe_id)
        if leaf.issuer != leaf.subject:
            return chain
    return []


def is_leaf_file(data: bytes, beside: Iterable[bytes] = ()) -> bool:
    """Whether a file has the chain of a leaf or only its key, and no other key. Scripts append roots, parameters and text.

    A root key looks like the key of a leaf. So a key counts only if its leaf is in this file, or in one ``beside`` it.
    """
    blocks, rest = _split(data)
    found = [each for each in blocks if "PRIVATE KEY" in each.label]
    if "PRIVATE KEY" in rest or not (chain_in(data) or (found and found == blocks and not rest)):
        return False
    try:
        leaves = {public_key_der(chain[0]) for each in (data, *beside) if (chain := chain_in(each))}
        private = (keys.load_private_key(Secret(each.pem), trusted=True) for each in found)
        return all(keys.public_key_der(each.public_key()) in leaves for each in private)
    except _FAULTS:
        return False


def may_be_sent_key(data: bytes, certificate: Path) -> bool:
    """Whether a key can have come from the servers with the leaf in ``certificate``. An operator's key with a signed CSR must stay.

    Servers send P-256 keys in SEC1. A script may convert the key, and then only the mark of the leaf shows its origin.
    """
    try:
        leaf = read_regular(certificate)
    except OSError:
        leaf = b""
    if is_for_csr(certificate, leaf):
        return False
    return _had_mark(certificate, leaf) or all(each.body.startswith(_SEC1_P256) for each in _keys(data))


def is_for_csr(path: Path, data: bytes) -> bool:
    """Whether the mark of a file shows that ``sign`` has written its leaf, so that the key belongs to the operator."""
    return _had_mark(path, data, FOR_A_CSR)


def has_no_needed_key(data: bytes, path: Path, copies: Iterable[bytes]) -> bool:
    """Whether each key that a script has added to the leaf in ``path`` came from the servers, or is in one of ``copies``.

    A key that the operator has generated for a CSR exists nowhere else, and the next leaf for that CSR needs it.
    """
    saved = {key.body for each in copies for key in _keys(each)}
    return _had_mark(path, data) or all(key.body in saved for key in _keys(data))


def has_new_key(former: bytes, new: bytes) -> bool:
    """Whether the leaf in ``new`` is for the same service as that in ``former``, and for another key."""
    leaves = [*chain_in(former)[:1], *chain_in(new)[:1]]
    services, public_keys = {uri_sans(each)[0] for each in leaves}, {public_key_der(each) for each in leaves}
    return len(services) == 1 < len(public_keys)


def _had_mark(path: Path, data: bytes, kind: bytes = b"") -> bool:
    """Whether the mark of a file fits its content, or fitted it before a script added keys, roots or text."""
    found = (each.pem.encode() for each in _split(data)[0] if each.label in pem.CERTIFICATE_LABELS)
    return any(is_marked(path, kind + each) for each in (data, *accumulate(islice(found, _CHAIN_MAX))))


def _keys(data: bytes) -> list[pem.Block]:
    return [each for each in _split(data)[0] if "PRIVATE KEY" in each.label]


def is_copy(data: bytes, combined: bytes) -> bool:
    """Whether a file has the leaf or the key of ``combined``, which has both, and no other key."""
    first = chain_in(combined)[:1]
    has_key = b"PRIVATE KEY" in combined and is_leaf_file(combined)
    return has_key and chain_in(data)[:1] in ([], first) and is_leaf_file(data, [combined])


def has_only_roots(data: bytes, roots: Collection[bytes]) -> bool:
    """Whether a file has nothing but some of these certificates, which are in DER."""
    blocks, rest = _split(data)
    try:
        found = [each.public_bytes(Encoding.DER) for each in _certificates(blocks)]
    except _FAULTS:
        return False
    return not rest and len(found) == len(blocks) and all(each in roots for each in found)


def _certificates(blocks: Iterable[pem.Block]) -> list[x509.Certificate]:
    return [
        x509.load_pem_x509_certificate(each.pem.encode()) for each in blocks if each.label in pem.CERTIFICATE_LABELS
    ]


def _split(data: bytes) -> tuple[list[pem.Block], str]:
    """Return the PEM blocks of a file, and its other text without line ends."""
    text = data.decode("latin-1")
    blocks, rest = pem.blocks(text), "".join(text.strip().splitlines())
    for each in blocks:
        rest = rest.replace(each.pem.replace("\n", ""), "")
    return blocks, rest.strip()
