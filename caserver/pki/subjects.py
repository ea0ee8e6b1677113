"""Reads the subject that an operator wants in a CSR, in the notation of OpenSSL or of RFC 4514."""

from __future__ import annotations

import re
from collections.abc import Iterator

from cryptography import x509
from cryptography.x509.oid import NameOID

from caserver.common.text.quoting import printable
from caserver.errors import InvalidRequest
from caserver.pki.paths import is_too_large

SUBJECT_MAX = 1024  # characters

# Names of each attribute, and the most characters of its value (RFC 5280 appendix A).
_ATTRIBUTES = {
    NameOID.COUNTRY_NAME: ("C countryName", 2),
    NameOID.STATE_OR_PROVINCE_NAME: ("ST S stateOrProvinceName", 128),
    NameOID.LOCALITY_NAME: ("L localityName", 128),
    NameOID.ORGANIZATION_NAME: ("O organizationName", 64),
    NameOID.ORGANIZATIONAL_UNIT_NAME: ("OU organizationalUnitName", 64),
    NameOID.COMMON_NAME: ("CN commonName", 64),
    NameOID.DOMAIN_COMPONENT: ("DC domainComponent", 63),
    NameOID.EMAIL_ADDRESS: ("emailAddress E email", 128),
    NameOID.SERIAL_NUMBER: ("serialNumber", 64),
    NameOID.STREET_ADDRESS: ("street streetAddress", 128),
    NameOID.POSTAL_CODE: ("postalCode", 40),
    NameOID.USER_ID: ("UID userId", 256),
    NameOID.ORGANIZATION_IDENTIFIER: ("organizationIdentifier", 64),
}
_BY_NAME = {name.lower(): oid for oid, (names, _) in _ATTRIBUTES.items() for name in names.split()}
_PRINTABLE = (r"[A-Za-z0-9 '()+,./:=?-]+", "letters without accents, digits, spaces and '()+,./:=?-")
_ASCII = (r"[!-~]+", "ASCII without spaces")
# These attributes are no UTF8String, so verifiers cannot read other characters in them.
_ALPHABETS = {
    NameOID.COUNTRY_NAME: ("[A-Z]{2}", "two capital letters, such as DE"),
    NameOID.JURISDICTION_COUNTRY_NAME: ("[A-Z]{2}", "two capital letters, such as DE"),
    NameOID.SERIAL_NUMBER: _PRINTABLE,
    NameOID.DN_QUALIFIER: _PRINTABLE,
    NameOID.DOMAIN_COMPONENT: _ASCII,
    NameOID.EMAIL_ADDRESS: _ASCII,
}
_KEY = r"\s*([A-Za-z0-9.]+)\s*="
_FORMS = 'write it as "/C=DE/O=Example/CN=Mesh CA" or "CN=Mesh CA,O=Example,C=DE"'


def read_subject(text: str) -> x509.Name:
    """Parse a subject; InvalidRequest names every fault."""
    if len(text) > SUBJECT_MAX:
        raise InvalidRequest(f"the subject has {len(text)} characters; the limit is {SUBJECT_MAX}")
    bare = re.sub(r"^subject\s*[=:]\s*", "", text.strip(), flags=re.IGNORECASE)
    has_slashes = bare.startswith("/")
    faults: list[str] = []
    parts: list[list[x509.NameAttribute[str]]] = []
    try:
        for key, value, continues in _pairs(bare.removeprefix("/"), "/" if has_slashes else ","):
            parts += [] if continues else [[]]
            try:
                parts[-1].append(_attribute(key, value))
            except ValueError as exc:
                faults.append(str(exc))
        names = [] if faults else [x509.RelativeDistinguishedName(each) for each in parts]
    except ValueError as exc:
        faults.append(str(exc))
    if faults:
        raise InvalidRequest(printable(f'the subject "{text}" is invalid: {"; ".join(faults)}'))
    return x509.Name(names if has_slashes or _is_forwards(parts[0][0].oid, parts[-1][0].oid) else names[::-1])


def _is_forwards(first: x509.ObjectIdentifier, last: x509.ObjectIdentifier) -> bool:
    """RFC 4514 lists the attributes backwards, but OpenSSL prints them forwards, also with commas."""
    return first in (NameOID.COUNTRY_NAME, NameOID.DOMAIN_COMPONENT) or last == NameOID.COMMON_NAME != first


def _pairs(text: str, separator: str) -> Iterator[tuple[str, str, bool]]:
    """Yield each key, its value with escapes, and whether a plus sign joins it to the former one."""
    pair = re.compile(
        rf'{_KEY}\s*+(?:"((?:\\.|[^\\"])*)"|((?:\\.|[^\\])*?))\s*({separator}|\+(?={_KEY})|\Z)', re.DOTALL
    )
    at, continues = 0, False
    while at < len(text) or not at:
        if (found := pair.match(text, at)) is None:
            rest = f'"{text[at:]}" is not NAME=VALUE' if text else "it is empty"
            raise ValueError(f"{rest}; {_FORMS}, with \\{separator} for a {separator} in a value")
        if found[3] and (mixed := re.search(rf"(?<!\\)[,/;]{_KEY}", found[3])) and mixed[1].lower() in _BY_NAME:
            raise ValueError(f'"{found[3]}" seems to hold several attributes; {_FORMS}')
        yield found[1], found[2] or found[3] or "", continues
        at, continues = found.end(), found[4] == "+"


def _attribute(key: str, escaped: str) -> x509.NameAttribute[str]:
    try:
        oid = _BY_NAME.get(key.lower()) or x509.ObjectIdentifier(key.upper().removeprefix("OID."))
    except ValueError:
        known = ", ".join(names.split()[0] for names, _ in _ATTRIBUTES.values())
        raise ValueError(f"{key} is unknown; use {known}, or an OID") from None
    if is_too_large(oid):
        raise ValueError(f"{key} has a number that Go cannot read; leave it out")
    value = _unescaped(key, escaped)
    pattern, alphabet = _ALPHABETS.get(oid, (".+", ""))
    if not value:
        raise ValueError(f"{key} is empty; leave it out")
    if not re.fullmatch(pattern, value):
        raise ValueError(f'{key} is "{value}", but takes only {alphabet}')
    size = len(value.encode()) if oid == NameOID.COMMON_NAME else len(value)  # cryptography counts its bytes
    if size > (most := _ATTRIBUTES.get(oid, ("", SUBJECT_MAX))[1]):
        raise ValueError(f"{key} has a length of {size}; the limit is {most}")
    return x509.NameAttribute(oid, value)


def _unescaped(key: str, value: str) -> str:
    """Resolve escaped characters, and bytes of UTF-8 in hex as RFC 4514 and OpenSSL write them."""
    if re.fullmatch(r"#([0-9A-Fa-f]{2}){3,}", value):
        raise ValueError(f"{key} is DER in hex; write it as text")
    try:
        escape = rb"\\(?:x?([0-9A-Fa-f]{2})|(.))"
        plain = re.sub(escape, lambda each: each[2] or bytes([int(each[1], 16)]), value.encode()).decode()
    except UnicodeError:
        raise ValueError(f"{key} is not UTF-8") from None
    if not plain.isprintable() or "\N{REPLACEMENT CHARACTER}" in plain:
        raise ValueError(f"{key} has a control character, or is not UTF-8")
    return plain
