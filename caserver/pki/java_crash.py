"""Foresees a crash of some builds of Java, such as 17.0.15, on Name Constraints. JDK 17.0.21 does not have the bug.

Java compares an IPv4 address or range with an IPv6 range byte by byte, and reads beyond its end if all bytes match.
With ::/0 they always do. Java may decide before it reaches such a pair, so the crash is possible, but not certain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from itertools import permutations, product

from cryptography import x509

from caserver.pki.java_names import Limits, limits_of, names_of
from caserver.pki.name_constraints import shown

_Pair = tuple[x509.GeneralName, x509.GeneralName]


def path_crash(path: Sequence[x509.Certificate], names: Iterable[x509.GeneralName]) -> list[str]:
    """Return one fault if Java can crash on a leaf with these names below the CAs of ``path``, its issuer first."""
    if not (limits := [*filter(None, map(limits_of, path))]):
        return []
    own = (name for each in path[:-1] for name in names_of(each))
    return names_crash(path, (*names, *own)) or _first(_combined(limits))


def names_crash(authorities: Iterable[x509.Certificate], names: Iterable[x509.GeneralName]) -> list[str]:
    """Return one fault if Java can crash when it checks one of these names against the constraints of these CAs."""
    ranges = [name for each in filter(None, map(limits_of, authorities)) for name in (*each.permitted, *each.excluded)]
    return _first(product(names, ranges))


def _combined(limits: Sequence[Limits]) -> Iterator[_Pair]:
    """Yield the constraints that Java compares when it combines those of several CAs."""
    permitted, excluded = [each.permitted for each in limits], [each.excluded for each in limits]
    for lists in (permitted, excluded):
        if sum(map(bool, lists)) > 1:
            yield from permutations(sum(lists, ()), 2)
    if len(limits) > 1:
        for one, other in product(sum(permitted, ()), sum(excluded, ())):
            yield from ((one, other), (other, one))


def _first(pairs: Iterable[_Pair]) -> list[str]:
    for name, limit in pairs:
        if _reads_too_far(name.value, limit.value):
            fault = f"Java 17.0.15 can crash when it compares {shown(name)} with the Name Constraint {shown(limit)}"
            return [f"{fault}; update Java, because 17.0.21 does not crash"]
    return []


def _reads_too_far(value: object, limit: object) -> bool:
    if not (isinstance(value, IPv4Address | IPv4Network) and isinstance(limit, IPv6Network)):
        return False
    packed = value.packed if isinstance(value, IPv4Address) else value.network_address.packed + value.netmask.packed
    parts = zip(packed, limit.netmask.packed, limit.network_address.packed, strict=False)
    return all(byte & mask == wanted for byte, mask, wanted in parts)
