"""The flags that grant names, for services and for hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, TypedDict

from caserver.cli.frame.flags import Flag, Kind, Parsed, Takes, UsageError

NAME_MEMBERS: Mapping[str, Literal["DNSNames", "IPAddresses"]] = {"dns": "DNSNames", "ip": "IPAddresses"}
_NONE = "none"


class GivenNames(TypedDict, total=False):
    """The members that requests about services and hosts share."""

    DNSNames: Sequence[str] | None
    IPAddresses: Sequence[str] | None
    Shared: bool | None


def name_flags(remark: str = "") -> tuple[Flag, ...]:
    """Return the flags; ``remark`` ends the help of the first one."""
    every = f"Give all names, because they replace the former names; `{_NONE}` removes all."
    return (
        Flag("dns", f"DNS name for the leaves. {every} {remark}".rstrip(), Takes.VALUES, "name", kind=Kind.HOST),
        Flag("ip", "IP address for the leaves; otherwise like -dns.", Takes.VALUES, "address", kind=Kind.WORD),
        Flag(
            "shared",
            "Allow names that another service or host already has. Each owner can then pose as the other.",
            Takes.NOTHING,
        ),
    )


def given_names(parsed: Parsed) -> GivenNames:
    """Return the members of a request for the flags that were given."""
    found: GivenNames = {}
    for flag, member in NAME_MEMBERS.items():
        names = [_NONE if each.lower() == _NONE else each for each in parsed.texts(flag)]
        if "" in names:  # perhaps an empty variable of a script
            raise UsageError(f"-{flag} has an empty value; to remove all, give -{flag}={_NONE}")
        if names != [_NONE] and any(each.rpartition("=")[2].lower() == _NONE for each in names):
            raise UsageError(f"give -{flag}={_NONE} alone; to remove only some, name those that stay")
        if names:
            found[member] = [] if names == [_NONE] else names
    if parsed.switch("shared") and not found:
        raise UsageError("-shared needs -dns or -ip")
    return found | {"Shared": True} if parsed.switch("shared") else found
