"""Reads the bundle of another trust domain (SPIFFE Trust Domain and Bundle 4, X509-SVID 6, JWT-SVID 6).

One certificate that a proxy cannot read makes it drop the whole message, with its own leaf. So such a root is left out here.
"""

from __future__ import annotations

import base64
import re
import ssl
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network
from typing import Annotated, Any

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta, Struct

from caserver.common.text import forms
from caserver.common.text.quoting import first_few, printable
from caserver.errors import InvalidConfig
from caserver.pki import jws, tls
from caserver.pki.certificates import extension, is_issued_by, load_certificate, named_domains, public_key_der
from caserver.pki.chain import named
from caserver.pki.der import elements
from caserver.pki.jwt_key import JWTKey
from caserver.pki.jwt_svid import is_usable
from caserver.pki.keys import encode_pem, public_key_fault
from caserver.pki.name_constraints import form_problems, is_readable
from caserver.pki.paths import oid_problems

BUNDLE_MAX = 64 << 10  # bytes of all roots and keys as DER
_KEY_ID_MAX = 256  # characters
_KEYS_READ = 1000  # more never fit, and each takes time
_PROOFS_MAX = 8  # CAs that are tried with each root of another trust domain
_SHOWN = 3  # faults in one message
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
    faults: tuple[str, ...] = ()  # what is left out although the partner needs it, and why
    ignored: tuple[str, ...] = ()  # what is left out because it is meant for others
    refused: tuple[str, ...] = ()  # those faults that name a root which programs would refuse

    @property
    def fault(self) -> str:
        """All faults in one text, which continues "the bundle"."""
        return "; it ".join(self.faults[:_SHOWN]) + ("; it has more faults" if self.faults[_SHOWN:] else "")


class Owner(Struct, frozen=True):
    """The trust domain whose bundle is read."""

    domain: str
    upstreams: frozenset[str] = frozenset()  # the other trust domains whose roots count for it
    is_first: bool = True  # this reading may add to them
    jwt_keys: tuple[JWTKey, ...] = ()  # of its last bundle


class _Numbers(Struct, frozen=True):
    spiffe_sequence: Annotated[int, Meta(ge=0)] | None = None
    spiffe_refresh_hint: Annotated[int, Meta(ge=0)] | None = None


def read_file(text: str, owner: Owner | None = None) -> Contents:
    """Like ``read_bundle``, for an operator, who can correct a root that programs would refuse."""
    found = read_bundle(text, owner)
    if found.refused:
        raise ValueError(found.refused[0])
    require_keys(found)
    return found


def require_keys(found: Contents) -> None:
    """Raise ValueError if a bundle trusts nobody."""
    if not (found.roots or found.jwt_keys):
        raise ValueError("; it ".join(("has no usable root or key", *found.faults[:_SHOWN], *found.ignored)))


def read_bundle(text: str, owner: Owner | None = None) -> Contents:
    """Read a bundle in any form; ValueError says what is wrong, and continues "the bundle".

    An empty bundle is valid, and so is one with only unknown types or uses. Both end all trust (Trust Domain and Bundle 4.1.3).
    """
    try:
        section, ignored = section_of(text, owner.domain if owner else None)
        document = section.document or {}
        numbers = msgspec.convert(document, _Numbers, strict=False)
        roots = [*map(_der, section.certificates), *_roots(document)]
    except ValueError as exc:
        raise ValueError(f"is not a SPIFFE bundle: {exc}") from None
    known = owner.jwt_keys if owner else ()
    usable, faults = _usable_roots(roots)
    own, foreign = own_roots(usable, owner) if owner else (usable, [])
    if not own and (foreign or faults):
        raise ValueError((*foreign, *faults)[0])
    keys, key_faults, unread = _jwt_keys(document, known)
    if section.document is None and known:
        keys, key_faults = (
            [*known],
            ["has only certificates, so the former JWT keys stay until `caserver partners add -replace`"],
        )
    elif foreign and not {*keys} <= {*known}:  # a key does not say to which trust domain it belongs
        keys = [each for each in keys if each in known]
        key_faults.append("has new JWT keys that may be of that trust domain, too")
    fitting, limits = _fitting(keys, own, known, unread)
    # A refused root stops an addition, so it must be among the faults that are shown.
    all_faults = (*faults, *foreign, *key_faults, *limits, *_unmarked(document))
    ignored += _ignored(document)
    return Contents(
        own, fitting, numbers.spiffe_sequence, numbers.spiffe_refresh_hint, all_faults, tuple(ignored), tuple(faults)
    )


def section_of(text: str, domain: str | None) -> tuple[forms.Section, list[str]]:
    """Return the part of a text that belongs to a trust domain, and what else it has; ValueError.

    A list of bundles is never merged: each of its trust domains could then sign the identities of this one.
    """
    found = forms.sections(text)
    name = domain if any(each.domain == domain for each in found) else ""
    own = [each for each in found if domain is None or each.domain == name]
    names = [each.domain for each in found if domain is not None and each.domain != name]
    others = first_few([printable(each[:255]) or "an unnamed one" for each in names], 3)
    if not own:
        raise ValueError(f"it is of {others or 'no trust domain'}, not of {domain}; check -trust-domain and the source")
    if len(own) > 1:
        raise ValueError(f"it has {len(own)} bundles for this trust domain; give only one")
    ignored = [f"has the bundles of other trust domains: {others}"] if others else []
    if disabled := forms.ignored(text):
        ignored.append(f"has an unreadable or disabled part: {disabled}")
    return own[0], ignored


def checked(roots: Iterable[bytes], jwt_keys: Iterable[JWTKey]) -> Contents:
    """Return roots and keys in their stored order; ValueError if the roots are too many, or damaged.

    A faulty key, or a sound certificate that programs would refuse, is only left out. Otherwise it would hold up every later
    withdrawal.
    """
    usable, faults = _usable_roots(roots)
    keys, limits = _fitting([*jwt_keys], usable, ())
    return Contents(usable, keys, faults=(*faults, *limits), refused=tuple(faults))


def _der(certificate: str) -> bytes:
    with suppress(ValueError):
        return ssl.PEM_cert_to_DER_cert(certificate)
    return b""  # not a readable certificate


def _roots(document: Mapping[str, Any]) -> list[bytes]:
    if problem := forms.without_use(document):
        raise problem
    known = [each for each in forms.entries(document) if each.get("kty") in _TYPES]
    if any("d" in each and each.get("use") == "x509-svid" for each in known):
        raise ValueError("it has the private key of a root; tell its owner")
    return forms.roots_of({**document, "keys": known})


def _usable_roots(roots: Iterable[bytes]) -> tuple[tuple[bytes, ...], list[str]]:
    found = sorted(set(roots))
    if (size := sum(map(len, found))) > BUNDLE_MAX:
        raise ValueError(f"has {size} bytes of roots; the limit is {BUNDLE_MAX >> 10} KiB")
    faults = {der: _fault(der) for der in found}
    return tuple(der for der in found if not faults[der]), [*filter(None, faults.values())]


def _unmarked(document: Mapping[str, Any]) -> Iterator[str]:
    """Name the entries that are meant as roots or keys, but that the standard tells us to ignore."""
    found = forms.entries(document)
    if count := sum(not each.get("use") for each in found):
        yield f'has entries without "use" ({count})'
    roots = [each for each in found if each.get("use") == "x509-svid"]
    if count := sum(each.get("kty") not in _TYPES for each in roots):
        yield f"has roots whose key is neither EC nor RSA, such as Ed25519 ({count})"
    if count := sum(not each.get("x5c") for each in roots):
        yield f'has roots without a certificate in "x5c" ({count})'


def _ignored(document: Mapping[str, Any]) -> Iterator[str]:
    found = forms.entries(document)
    if count := sum(each.get("use") not in (None, "", "x509-svid", "jwt-svid") for each in found):
        yield f'has entries whose "use" is neither x509-svid nor jwt-svid ({count})'
    if any(each.get("use") == "x509-svid" and isinstance(x5c := each.get("x5c"), list) and x5c[1:] for each in found):
        yield 'has further certificates behind a root in "x5c"; each root needs an entry of its own'


def own_roots(roots: Sequence[bytes], owner: Owner) -> tuple[tuple[bytes, ...], list[str]]:
    """Return the readable roots that count for a trust domain, and why the others do not.

    The holder of a root can sign every identity of the bundle's trust domain. So a root whose SPIFFE ID names another one needs
    evidence that it is an upstream CA (X509-SVID 3.2): it has signed a CA of this trust domain, or it is accepted already. At
    the first reading it also counts if the bundle has nothing else, because the operator is then warned.
    """
    found = {der: _certificate(der) for der in roots}
    names = {der: named_domains(root) for der, root in found.items()}
    accepted = {owner.domain, *owner.upstreams}
    if owner.is_first and len({frozenset(each) for each in names.values()}) == 1:
        accepted |= names[roots[0]]
    own = [each for der, each in found.items() if owner.domain in names[der] and each.issuer != each.subject]
    own = own[:_PROOFS_MAX]
    foreign = [der for der in roots if names[der] and accepted.isdisjoint(names[der])]
    foreign = [der for der in foreign if not any(is_issued_by(each, found[der]) for each in own)]
    reasons = [
        f"has a root of the trust domain {printable(min(names[der])[:255])}, which must not speak for {owner.domain}: "
        f"{named(found[der])}. If it is an upstream CA, see: caserver help partners"
        for der in foreign
    ]
    return tuple(der for der in roots if der not in foreign), reasons


def other_domains(roots: Iterable[bytes], domain: str) -> frozenset[str]:
    """Return the trust domains of the stored roots that do not name this one."""
    names = (named_domains(_certificate(each)) for each in roots)
    return frozenset(name for each in names if domain not in each for name in each)


def _certificate(der: bytes) -> x509.Certificate:
    return load_certificate(encode_pem("CERTIFICATE", der))


def _jwt_keys(document: Mapping[str, Any], known: Sequence[JWTKey]) -> tuple[list[JWTKey], list[str], int]:
    """Return the keys for JWT-SVIDs, why some are left out, and how many were not read. ``_fitting`` checks the rest."""
    keys, faults, stored = [], [], {each.id for each in known}
    entries = [each for each in forms.entries(document) if each.get("use") == "jwt-svid"]
    for entry in sorted(entries, key=lambda each: str(each.get("kid")) in stored)[-_KEYS_READ:]:
        if "d" in entry:
            faults.append("has a private key for JWTs; tell its owner")
        else:
            keys.append((entry.get("kid"), jws.der_of_jwk(entry) if entry.get("kty") in _TYPES else None))
    try:
        listed = forms.entries(document, "jwt_authorities")
        keys += [(each.get("key_id"), _public_key(each.get("public_key"))) for each in listed]
    except ValueError:
        faults.append('has "jwt_authorities" that are not a list of objects')
    if not all(isinstance(name, str) for name, _ in keys):
        faults.append("has a JWT key without kid")
    found = [JWTKey(name, der or b"") for name, der in keys if isinstance(name, str)]
    return found, [*dict.fromkeys(faults)], len(entries[_KEYS_READ:])


def _public_key(encoded: Any) -> bytes | None:
    with suppress(ValueError, TypeError):
        return base64.b64decode(encoded, validate=True)
    return None


def _fitting(
    keys: Sequence[JWTKey], roots: Sequence[bytes], known: Sequence[JWTKey], unread: int = 0
) -> tuple[tuple[JWTKey, ...], list[str]]:
    """Return the sound keys that fit beside the roots. The ``known`` ones come first, so that the choice is stable."""
    latest, before = [*dict.fromkeys(reversed(keys))], set(known)
    counts, room = Counter(each.id for each in latest), BUNDLE_MAX - sum(map(len, roots))
    limit = f"the limit is {BUNDLE_MAX >> 10} KiB. Its owner must remove old keys before it is too large to fetch"
    too_many = f"has {len(latest) + unread} JWT keys, of which not all fit: {limit}"
    found, faults = [], [too_many] if unread else []
    for key in sorted(latest, key=lambda each: each not in before):
        size = len(key.id) + len(key.der)
        if size > room:
            faults.append(too_many)
        elif fault := "has two JWT keys with the same ID" if counts[key.id] > 1 else _key_fault(key):
            faults.append(fault)
        else:
            found.append(key)
            room -= size
    return tuple(sorted(found, key=lambda each: each.id)), [*dict.fromkeys(faults)]


def _key_fault(key: JWTKey) -> str:
    if not (0 < len(key.id) <= _KEY_ID_MAX and key.id.isprintable() and key.id.strip()):
        return f"has a JWT key whose kid is not 1 to {_KEY_ID_MAX} printable characters"
    return "" if is_usable(key) else "has a JWT key that is not P-256, P-384, P-521 or RSA of 2048 bits or more"


@lru_cache(maxsize=4096)  # each fetch has the same roots
def _fault(der: bytes) -> str:
    try:
        root = load_certificate(text := encode_pem("CERTIFICATE", der))
        problem = next(_problems(root), None)
        tls.client_context(None, None, ca_pems=[text])  # OpenSSL must read it, too
    except InvalidConfig, ValueError, UnsupportedAlgorithm, ssl.SSLError:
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
