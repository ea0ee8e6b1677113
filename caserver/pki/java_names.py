"""How Java reads the names of certificates, and applies Name Constraints to them.

Go and OpenSSL judge a name by each CA above it. Java first combines the constraints of all these CAs, and can lose
permitted names on the way.

Java also applies DNS constraints to a common name that looks like a host name, such as ``MeshCA``, unless the certificate
has a DNS name. So generated intermediates have spaces in their names, and a cross-signed root gets a permitted DNS name if
necessary.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from ipaddress import ip_address, ip_network
from itertools import combinations

from cryptography import x509
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID
from msgspec import Struct

from caserver.pki.extension_lists import extensions
from caserver.pki.name_constraints import shown, subtrees

_LABEL = r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)"
HOST = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_URI = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:(?!//$)([\w;/?:@&=+$,.!~*'()\[\]#-]|%[0-9A-Fa-f]{2})+", re.ASCII)
_AUTHORITY = re.compile(r"[^:]+://(?:[^/?#@]*@)?([^/?#:]*)")
_TEXT_TYPES = (_ASN1Type.PrintableString, _ASN1Type.UTF8String)

_Names = tuple[x509.GeneralName, ...]


class Undecided(Exception):
    """Java ends the validation with an exception. The text says what it could not do."""


class _Place(Enum):
    """Where a name lies, seen from another one of its type."""

    EQUAL = auto()
    INSIDE = auto()
    AROUND = auto()
    APART = auto()


_COVERED = (_Place.EQUAL, _Place.INSIDE)


class Limits(Struct, frozen=True):
    """Name Constraints as Java holds them on its way down a path."""

    permitted: _Names = ()
    excluded: _Names = ()

    def permits(self, name: x509.GeneralName) -> bool:
        """Return whether a certificate may have this name; Undecided."""
        if any(_place(name, each) in _COVERED for each in _of_type(name, self.excluded)):
            return False
        permitted = _of_type(name, self.permitted)
        return not permitted or any(_place(name, each) in _COVERED for each in permitted)

    def combined(self, lower: Limits) -> Limits:
        """Add the constraints of a lower CA; Undecided."""
        excluded = self.excluded + lower.excluded
        if self.excluded and lower.excluded:
            excluded = _widest(excluded)
        permitted = self.permitted or lower.permitted
        if self.permitted and lower.permitted:
            permitted = _common(_widest(self.permitted), _widest(lower.permitted))
        return Limits(tuple(filter(Limits((), excluded).permits, permitted)), excluded)


def limits_of(authority: x509.Certificate) -> Limits | None:
    """Return the Name Constraints of a CA. Java ignores the whole extension if it cannot read one of them."""
    for each in extensions(authority):
        if isinstance(each.value, x509.NameConstraints) and not any(_unreadable(each.value)):
            return Limits(tuple(each.value.permitted_subtrees or ()), tuple(each.value.excluded_subtrees or ()))
    return None


def reading_problems(authority: x509.Certificate) -> Iterator[str]:
    """Name each reason why Java cannot load a CA certificate."""
    if not authority.subject.rdns:
        yield "has an empty subject, but Java needs the name of each issuer"
    for each in extensions(authority):
        if each.critical:
            yield from _unreadable(each.value)


def names_of(authority: x509.Certificate) -> list[x509.GeneralName]:
    """Return the names of a CA to which Java applies constraints, apart from its common name."""
    found = _alternative_names(authority)
    if not found:
        mails = (str(each.value) for each in authority.subject.get_attributes_for_oid(NameOID.EMAIL_ADDRESS))
        # The constructor refuses addresses that Java takes.
        found = [x509.RFC822Name._init_without_validation(each) for each in mails if _is_mail(each)]  # noqa: SLF001
    return [x509.DirectoryName(authority.subject), *found]


def host_in_subject(certificate: x509.Certificate) -> x509.GeneralName | None:
    """Return the common name if Java takes it for a host. An alternative name of the same type prevents that."""
    host = host_in(certificate.subject)
    return None if any(type(each) is type(host) for each in _alternative_names(certificate)) else host


def host_in(subject: x509.Name) -> x509.GeneralName | None:
    """Return the last common name if it has the form of an address or a DNS name."""
    common = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    text = str(common[-1].value) if common else ""
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text) if HOST.fullmatch(text.replace("*", "x")) else None


def is_self_issued(certificate: x509.Certificate) -> bool:
    """Return whether subject and issuer are the same name for Java."""
    return _parts(certificate.subject) == _parts(certificate.issuer)


def brief(name: x509.GeneralName) -> str:
    """Format a name. Of a SPIFFE ID, only the trust domain counts."""
    is_id = isinstance(name, x509.UniformResourceIdentifier) and name.value.startswith("spiffe://")
    return shown(x509.UniformResourceIdentifier("/".join(name.value.split("/")[:3])) if is_id else name)


def _alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    found = (each.value for each in extensions(certificate) if isinstance(each.value, x509.SubjectAlternativeName))
    return [name for names in found if not any(_unreadable(names)) for name in names]


def _unreadable(value: x509.ExtensionType) -> Iterator[str]:
    if isinstance(value, x509.NameConstraints):
        for name in subtrees(value):
            if isinstance(name, x509.UniformResourceIdentifier) and not HOST.fullmatch(name.value.removeprefix(".")):
                yield f"has the Name Constraint {shown(name)}, but Java reads only a bare host name"
            elif isinstance(name, x509.RFC822Name) and not _is_mail(name.value):
                yield f"has the Name Constraint {shown(name)}, but Java needs a domain in it"
    elif isinstance(value, x509.SubjectAlternativeName):
        yield from (f"has the name {shown(name)}, which Java cannot read" for name in value if not _is_readable(name))


def _is_readable(name: x509.GeneralName) -> bool:
    if isinstance(name, x509.UniformResourceIdentifier):
        return _URI.fullmatch(name.value) is not None and not _host_of(name.value).endswith(".")
    return not isinstance(name, x509.RFC822Name) or _is_mail(name.value)


def _is_mail(text: str) -> bool:
    return text.split("@", 1)[-1] not in ("", ".")


def _host_of(uri: str) -> str:
    """Return the host of a URI, or a constraint as it is; empty if Java finds no host name."""
    host = found[1] if (found := _AUTHORITY.match(uri)) else uri
    return host if HOST.fullmatch(host.strip(".")) else ""


def _of_type(name: x509.GeneralName, names: Sequence[x509.GeneralName]) -> list[x509.GeneralName]:
    return [each for each in names if type(each) is type(name)]


def _widest(names: _Names) -> _Names:
    """Leave out each subtree that another one covers."""
    covered = set[int]()
    for (first, one), (second, other) in combinations(enumerate(names), 2):
        if type(one) is type(other) and not {first, second} & covered:
            place = _place(other, one)
            if place is not _Place.APART:
                covered.add(second if place is _Place.INSIDE else first)
    return tuple(each for number, each in enumerate(names) if number not in covered)


def _common(upper: _Names, lower: _Names) -> _Names:
    """Return what Java takes for the intersection of two lists of permitted subtrees.

    Of the lower subtrees inside one upper subtree, it keeps only the first. It also keeps only the first of a new type.
    """
    kept, narrowed = list(upper), list[x509.GeneralName]()
    for name in upper:
        related = _related(name, lower)
        if related is not None and _place(related, name) is _Place.INSIDE:
            narrowed.append(related)
            kept.remove(name)
        elif related is None and _of_type(name, lower):
            if not any(_related(each, lower) for each in _of_type(name, kept)):
                raise Undecided(f"intersect {shown(name)} with {', '.join(map(shown, _of_type(name, lower)))}")
            kept.remove(name)
    found = [*kept, *narrowed]
    for name in lower:
        if found and not _of_type(name, found):
            found.append(name)
    return tuple(found)


def _related(name: x509.GeneralName, others: _Names) -> x509.GeneralName | None:
    return next((each for each in _of_type(name, others) if _place(each, name) is not _Place.APART), None)


def _place(name: x509.GeneralName, other: x509.GeneralName) -> _Place:
    """Compare two names or subtrees of one type; Undecided."""
    if isinstance(name, x509.DirectoryName):
        one, two = _parts(name.value), _parts(other.value)
        return _placed(inside=one[: len(two)] == two, around=two[: len(one)] == one)
    if isinstance(name, x509.IPAddress):
        ours, theirs = ip_network(name.value), ip_network(other.value)
        overlap = ours.version == theirs.version and ours.overlaps(theirs)
        sizes = ours.num_addresses, theirs.num_addresses
        return _placed(inside=overlap and sizes[0] <= sizes[1], around=overlap and sizes[0] >= sizes[1])
    if isinstance(name, x509.RegisteredID) and name == other:
        return _Place.EQUAL
    if (place := _place_of_text(name, other) if isinstance(name.value, str) else None) is None:
        raise Undecided(f"compare {brief(name)} with {shown(other)}")
    return place


def _place_of_text(name: x509.GeneralName, other: x509.GeneralName) -> _Place | None:
    one, two = name.value.lower(), other.value.lower()
    if isinstance(name, x509.UniformResourceIdentifier):
        one, two = _host_of(one), _host_of(two)
    if one == two:
        return _Place.EQUAL
    if not one or not two:
        return None
    if isinstance(name, x509.UniformResourceIdentifier):
        return _place_of_host(one, two)
    mark = "@" if isinstance(name, x509.RFC822Name) else "."
    return _placed(inside=_ends_with(one, two, mark), around=_ends_with(two, one, mark))


def _place_of_host(one: str, two: str) -> _Place:
    """In a constraint for URIs, a leading dot means a domain; otherwise it is one host."""
    if "." not in (one[0], two[0]):
        return _Place.APART
    first, second = one.removeprefix("."), two.removeprefix(".")
    if first == second:  # Java takes the domain for a part of its host
        return _Place.INSIDE if one[0] == "." else _Place.AROUND
    return _placed(inside=_ends_with(first, second, "."), around=_ends_with(second, first, "."))


def _ends_with(text: str, domain: str, mark: str) -> bool:
    return text.endswith(domain if domain.startswith(".") else f"{mark}{domain}")


def _placed(*, inside: bool, around: bool) -> _Place:
    if inside:
        return _Place.EQUAL if around else _Place.INSIDE
    return _Place.AROUND if around else _Place.APART


def _parts(name: x509.Name) -> list[set[tuple[object, ...]]]:
    return [{_comparable(each) for each in part} for part in name.rdns]


def _comparable(attribute: x509.NameAttribute[str | bytes]) -> tuple[object, ...]:
    """Java ignores case and repeated spaces in two string types. It compares all others as bytes."""
    kind = attribute._type  # noqa: SLF001 - there is no public way
    if kind not in _TEXT_TYPES:
        return attribute.oid, kind, attribute.value
    return attribute.oid, unicodedata.normalize("NFKD", " ".join(str(attribute.value).casefold().split()))
