"""Name constraints (RFC 5280 4.2.1.10). Where Go and OpenSSL read one differently, the stricter reading applies."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from cryptography import x509
from cryptography.x509.oid import NameOID

from caserver.common.text.quoting import printable
from caserver.pki.certificates import extension

_ADDRESS = re.compile(r"[0-9.]+|[0-9a-f]*:[0-9a-f:]*")
_HOST = re.compile(r"[!-\-/-~]+(\.[!-\-/-~]+)*")  # Go cannot read a name with a space or an empty label
_ATOM = r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+"  # RFC 5322 3.2.3
_MAIL = re.compile(rf"{_ATOM}(\.{_ATOM})*@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*")
_HOST_OF_URI = re.compile(r"[^:/]+://([^:/?#]+)")
_KINDS: dict[type, str] = {  # as in the configuration of OpenSSL
    x509.DNSName: "DNS",
    x509.UniformResourceIdentifier: "URI",
    x509.RFC822Name: "email",
    x509.IPAddress: "IP",
    x509.DirectoryName: "dirName",
    x509.RegisteredID: "RID",
}


def permits_name(limits: x509.NameConstraints, name: x509.GeneralName) -> bool:
    """Return whether a certificate with this alternative name verifies below a CA with these name constraints.

    Both Go and OpenSSL must accept it. Otherwise the CA would issue leaves that some proxies reject.
    """
    if not is_readable(limits):
        return False
    permitted, excluded = _values_for(name, limits.permitted_subtrees), _values_for(name, limits.excluded_subtrees)
    if isinstance(name, x509.IPAddress):
        return _passes(lambda network: name.value in network, permitted, excluded)
    if isinstance(name, x509.DirectoryName):
        return _passes(lambda start: _begins(name.value, start), permitted, excluded)
    return _permits_host(name, permitted, excluded)


def _values_for(name: x509.GeneralName, constraints: Iterable[x509.GeneralName] | None) -> list[Any]:
    """Return the values of the constraints that apply to a name: those of its own type."""
    return [each.value for each in constraints or () if type(each) is type(name)]


def _passes(matches: Callable[[Any], bool], permitted: Sequence[Any], excluded: Sequence[Any]) -> bool:
    """Apply the rule of RFC 5280: no excluded subtree matches, and a permitted subtree does, if there is any."""
    if any(map(matches, excluded)):
        return False
    return not permitted or any(map(matches, permitted))


def _permits_host(name: x509.GeneralName, permitted: Sequence[str], excluded: Sequence[str]) -> bool:
    """Judge a DNS name, mail address or URI by its host. Names of further types always pass.

    For a URI or a mail address, OpenSSL reads a constraint without a leading dot as one host, and Go includes its subdomains.
    So such a constraint excludes the subdomains, but does not permit them.
    """
    host = _host(name)
    if host is None:
        return not isinstance(name.value, str)  # below any constraints, Go refuses a name without a valid host
    if any(_covers(each.rpartition("@")[2], host, subdomains=True) for each in excluded):
        return False
    if not permitted:
        return True
    if isinstance(name, x509.RFC822Name) and name.value in permitted:  # the constraint names this mailbox
        return True
    return any(_covers(each, host, subdomains=isinstance(name, x509.DNSName)) for each in permitted)


def permits_domain(limits: x509.NameConstraints, domain: str) -> bool:
    """Return whether a CA with these name constraints may issue leaves with any DNS name one label below ``domain``."""
    excluded = (each.value.lower() for each in limits.excluded_subtrees or () if isinstance(each, x509.DNSName))
    return not any(each.endswith(f".{domain}") for each in excluded) and permits_name(
        limits, x509.DNSName(f"*.{domain}")
    )


def is_readable(limits: x509.NameConstraints) -> bool:
    """Return whether Go can read the constraints; otherwise it rejects the certificate."""
    return all(map(_is_readable, subtrees(limits)))


def readable_limits(authority: x509.Certificate) -> x509.NameConstraints | None:
    """Return the constraints of a CA; None if it has none, or ``form_problems`` refuses them as unreadable."""
    limits = extension(authority, x509.NameConstraints)
    return limits if limits is not None and is_readable(limits) else None


def exclusions(authority: x509.Certificate, names: Iterable[x509.GeneralName]) -> Iterator[str]:
    """Explain each name that the readable constraints of a CA do not permit."""
    if (limits := readable_limits(authority)) is not None:
        yield from (exclusion(limits, each) for each in dict.fromkeys(names) if not permits_name(limits, each))


def form_problems(limits: x509.NameConstraints, *, critical: bool) -> Iterator[str]:
    """Name each constraint for which Go rejects the certificate, whatever the names below it."""
    for each in subtrees(limits):
        if not _is_readable(each):
            yield f"has the Name Constraint {shown(each)}, which Go cannot read"
        elif critical and isinstance(each, x509.OtherName | x509.RegisteredID | x509.DirectoryName):
            yield f"has the Name Constraint {shown(each)} in a critical extension, and Go does not know this type"


def exclusion(limits: x509.NameConstraints, name: x509.GeneralName) -> str:
    """Explain why readable constraints do not permit a name."""
    within = [each for each in limits.permitted_subtrees or () if type(each) is type(name)]
    outside = [each for each in limits.excluded_subtrees or () if type(each) is type(name)]
    parts = (("permitted", within), ("excluded", outside))
    why = [f"{word} {', '.join(map(shown, found))}" for word, found in parts if found]
    if isinstance(name, x509.UniformResourceIdentifier) and within and (host := _host(name)):
        why += [] if permits_name(x509.NameConstraints(within, None), name) else [f"write the bare name, URI:{host}"]
    value = shown(name).partition(":")[2]
    return f"has Name Constraints that exclude {value} ({'; '.join(why) or 'Go finds no host name in it'})"


def directory_names(limits: x509.NameConstraints | None) -> list[x509.DirectoryName]:
    """Return the constraints for subjects."""
    return [each for each in subtrees(limits) if isinstance(each, x509.DirectoryName)]


def subject_names(subject: x509.Name) -> list[x509.GeneralName]:
    """Return the names in a subject to which OpenSSL applies the constraints of higher CAs."""
    mails = (str(each.value) for each in subject.get_attributes_for_oid(NameOID.EMAIL_ADDRESS))
    found = [x509.RFC822Name(each) for each in mails if _MAIL.fullmatch(each)]
    return [x509.DirectoryName(subject), *found] if subject.rdns else []


def subtrees(limits: x509.NameConstraints | None) -> tuple[x509.GeneralName, ...]:
    """Return the permitted and the excluded names."""
    return () if limits is None else (*(limits.permitted_subtrees or ()), *(limits.excluded_subtrees or ()))


def shown(name: x509.GeneralName) -> str:
    """Format a name or a constraint with its type."""
    if isinstance(name, x509.OtherName):
        return f"otherName:{name.type_id.dotted_string}"
    text = name.value.rfc4514_string() if isinstance(name, x509.DirectoryName) else name.value
    return f"{_KINDS[type(name)]}:{printable(str(getattr(text, 'dotted_string', text))) or '(empty)'}"


def _is_readable(constraint: x509.GeneralName) -> bool:
    if not isinstance(value := constraint.value, str):
        return True
    if value.startswith("@") or (isinstance(constraint, x509.UniformResourceIdentifier) and _ADDRESS.fullmatch(value)):
        return False
    return not value or _HOST.fullmatch(value.removeprefix(".")) is not None


def _begins(subject: x509.Name, constraint: x509.Name) -> bool:
    """Compare as OpenSSL does: without regard to string types, repeated spaces, and the case of ASCII letters."""
    whole, start = (
        [{(each.oid, b" ".join(str(each.value).encode().lower().split())) for each in part} for part in name.rdns]
        for name in (subject, constraint)
    )
    return whole[: len(start)] == start


def _host(name: x509.GeneralName) -> str | None:
    """Return the host of a DNS name, mail address or URI; None if it has no valid one."""
    host = name.value.rpartition("@")[2] if isinstance(name.value, str) else ""
    if isinstance(name, x509.UniformResourceIdentifier):
        host = found[1] if (found := _HOST_OF_URI.match(name.value)) and not _ADDRESS.fullmatch(found[1]) else ""
    return host.lower() if _HOST.fullmatch(host) else None


def _covers(constraint: str, host: str, *, subdomains: bool) -> bool:
    constraint = constraint.lower()
    if constraint.startswith("."):
        return host.endswith(constraint)
    return host == constraint or (subdomains and (not constraint or host.endswith(f".{constraint}")))
