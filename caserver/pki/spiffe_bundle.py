"""Reads the bundle of another trust domain (SPIFFE Trust Domain and Bundle 4, X509-SVID 6, JWT-SVID 6).

One certificate that a proxy cannot read makes it drop the whole message, with its own leaf. So such a root is left out here.
"""

from __future__ import annotations

import base64
import re
import ssl
import warnings
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network
from typing import Annotated, Any

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta, Struct
from msgspec.structs import replace

from caserver.common.text import pem, untrusted_json
from caserver.errors import InvalidConfig
from caserver.pki import jws, tls
from caserver.pki.certificates import extension, load_certificate, public_key_der, read_all
from caserver.pki.chain import named
from caserver.pki.der import elements
from caserver.pki.jwt_key import JWTKey
from caserver.pki.jwt_svid import is_usable
from caserver.pki.keys import encode_pem, public_key_fault
from caserver.pki.name_constraints import form_problems, is_readable
from caserver.pki.paths import oid_problems

BUNDLE_MAX = 64 << 10  # bytes of all roots and keys as DER
_KEY_ID_MAX = 256  # characters
_TYPES = ("EC", "RSA")
_SEQUENCE = 0x30
# What Go reads. Strings by their tag: UTF8, Numeric, Printable, T61, IA5 and BMP.
_STRINGS = {
    12: rb".*",
    18: rb"[0-9 ]*",
    19: rb"[A-Za-z0-9 '()+,./:=?*&-]*",
    20: rb".*",
    22: rb"[\0-\x7f]*",
    30: rb"(..)*",
}
_TEXT, _LABEL = r"(?:[ -$&-~]|%[0-9A-Fa-f]{2})*", r"[\w~*-]+"
_HOST = rf"(?:[\w.~:-]*@)?(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9A-Fa-f:]+\])(?::\d+)?"
_START = rf"[A-Za-z][A-Za-z0-9+.-]*:(?://(?:{_HOST})?(?=[/?#]|\Z)|(?!//))|[\w.-]+(?=/|\Z)"
_URI = re.compile(rf"(?:{_START}){_TEXT}")
_QUERY = re.compile(r'\A([^?#]*)\?[ -"$-~]*')  # Go does not decode it


class Contents(Struct, frozen=True):
    """The usable parts of a bundle."""

    roots: tuple[bytes, ...]  # DER, sorted
    jwt_keys: tuple[JWTKey, ...]
    sequence: int | None = None
    refresh_hint: int | None = None
    fault: str = ""  # why a root is left out


class _Document(Struct, frozen=True):
    keys: list[dict[str, Any]] | None  # Go writes null for none
    spiffe_sequence: Annotated[int, Meta(ge=0)] | None = None
    spiffe_refresh_hint: Annotated[int, Meta(ge=0)] | None = None


def read_file(text: str) -> Contents:
    """Read a bundle, or roots in PEM; ValueError says what is wrong."""
    if text.lstrip().startswith("{"):
        found = read_bundle(text)
    elif pem.blocks(text):
        found = checked([each.public_bytes(Encoding.DER) for each in read_all(text)], ())
    else:
        raise ValueError("is neither a SPIFFE bundle in JSON nor certificates in PEM")
    if found.fault or not (found.roots or found.jwt_keys):
        raise ValueError(found.fault or "has no usable root or key")
    return found


def read_bundle(text: str) -> Contents:
    """Read a bundle in JSON; ValueError says what is wrong. Entries of unknown type or use are ignored."""
    try:
        document = msgspec.convert(untrusted_json.decode(text), _Document)
    except ValueError as exc:
        raise ValueError(f"is not a SPIFFE bundle: {str(exc)[:200]}") from None
    entries = [each for each in document.keys or () if each.get("kty") in _TYPES]
    if any("d" in each for each in entries):
        raise ValueError("has a private key; tell its owner")
    roots = [_root(each["x5c"]) for each in entries if each.get("use") == "x509-svid" and each.get("x5c")]
    found = checked(roots, [_jwt_key(each) for each in entries if each.get("use") == "jwt-svid"])
    if found.fault and not found.roots:
        raise ValueError(found.fault)
    return replace(found, sequence=document.spiffe_sequence, refresh_hint=document.spiffe_refresh_hint)


def checked(roots: Iterable[bytes], jwt_keys: Iterable[JWTKey]) -> Contents:
    """Return roots and keys in their stored order; ValueError if they are too many, or damaged.

    A sound certificate that programs would refuse is only left out. Otherwise it would hold up every later withdrawal.
    """
    found = Contents(tuple(sorted(set(roots))), tuple(sorted(set(jwt_keys), key=lambda each: each.id)))
    size = sum(map(len, found.roots)) + sum(len(each.id) + len(each.der) for each in found.jwt_keys)
    if size > BUNDLE_MAX:
        raise ValueError(f"has {size} bytes of roots and keys; the limit is {BUNDLE_MAX >> 10} KiB")
    if len({each.id for each in found.jwt_keys}) < len(found.jwt_keys):
        raise ValueError("has two JWT keys with the same ID")
    for key in found.jwt_keys:
        _check_key(key)
    faults = {der: _fault(der) for der in found.roots}
    usable = tuple(der for der, fault in faults.items() if not fault)
    return Contents(usable, found.jwt_keys, fault=next(filter(None, faults.values()), ""))


def _root(chain: object) -> bytes:
    with suppress(ValueError):
        if isinstance(chain, list) and isinstance(chain[0], str):  # further certificates must be ignored
            return base64.b64decode(chain[0], validate=True)
    raise ValueError("has a root whose x5c is not a list of certificates in base64")


def _jwt_key(entry: Mapping[str, Any]) -> JWTKey:
    key_id, der = entry.get("kid"), jws.der_of_jwk(entry)
    if der is None or not isinstance(key_id, str):
        raise ValueError(
            "has a JWT key without kid, or one that is not P-256, P-384, P-521 or RSA of 2048 bits or more"
        )
    return JWTKey(key_id, der)


def _check_key(key: JWTKey) -> None:
    if not (0 < len(key.id) <= _KEY_ID_MAX and key.id.isprintable() and key.id.strip()):
        raise ValueError(f"has a JWT key whose kid is not 1 to {_KEY_ID_MAX} printable characters")
    if not is_usable(key):
        raise ValueError("has a JWT key that is not P-256, P-384, P-521 or RSA of 2048 bits or more")


@lru_cache(maxsize=4096)  # each fetch has the same roots
def _fault(der: bytes) -> str:
    try:
        root = load_certificate(text := encode_pem("CERTIFICATE", der))
        problem = next(_problems(root), None)
        tls.client_context(None, None, ca_pems=[text])  # OpenSSL must read it, too
    except (InvalidConfig, ValueError, UnsupportedAlgorithm, ssl.SSLError):
        raise ValueError("has a root that is not a readable certificate") from None
    return f"has a root that programs would refuse: {named(root)} {problem}" if problem else ""


def _problems(root: x509.Certificate) -> Iterator[str]:
    """Yield the reasons why a certificate is no CA, or why Go or BoringSSL could not even read it."""
    constraints, limits = extension(root, x509.BasicConstraints), extension(root, x509.NameConstraints)
    if constraints is None or not constraints.ca:
        yield "is not a CA"
    if fault := public_key_fault(root.public_key()):
        yield f"has an unusable key: {fault}"
    if public_key_der(root) not in root.tbs_certificate_bytes:
        yield "has its key in an unusual form, such as a compressed point"
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about the number that is checked here
        is_negative = root.serial_number < 0
    if is_negative:
        yield "has a negative serial number"
    yield from oid_problems(root)
    if limits is not None and not is_readable(limits):
        yield from form_problems(limits, critical=False)
    if not all(map(_is_readable_name, extension(root, x509.SubjectAlternativeName) or ())):
        yield "has a malformed alternative name"
    if any(each.relative_name for each in extension(root, x509.CRLDistributionPoints) or ()):
        yield "names its CRL by a relative name"
    yield from _encoding_problems(root)


def _is_readable_name(name: x509.GeneralName) -> bool:
    if not isinstance(name.value, str):
        return not isinstance(name.value, IPv4Network | IPv6Network)
    return name.value.isascii() and (
        not isinstance(name, x509.UniformResourceIdentifier) or bool(_URI.fullmatch(_QUERY.sub(r"\1?", name.value)))
    )


def _encoding_problems(root: x509.Certificate) -> Iterator[str]:
    ((_, whole),) = elements(root.public_bytes(Encoding.DER))
    (_, signed), outer, _ = elements(whole)
    inner, issuer, _, subject = [each for each in elements(signed) if each[0] == _SEQUENCE][:4]
    if inner != outer:
        yield "names two signature algorithms"
    attributes = (each for name in (issuer, subject) for _, part in elements(name[1]) for _, each in elements(part))
    for tag, text in (elements(each)[1] for each in attributes):
        if tag not in _STRINGS or not re.fullmatch(_STRINGS[tag], text, re.DOTALL):
            yield "has a name with an unusual type of string"
