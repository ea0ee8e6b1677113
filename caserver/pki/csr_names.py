"""The further names in a CSR. It never adds one to its leaf, so an operator must grant them first."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

from caserver.errors import InvalidCSR, InvalidRequest
from caserver.pki.csr import DNS_TAG, IP_TAG, NamedCSR
from caserver.pki.granted_names import by_kind, read_address, read_dns_name
from caserver.remedies import Remedy, outside, run

_OFFERED_MAX = 5  # names of a CSR in a command; an operator must be able to check them all
_NO_NAME = "none"  # in -dns, it removes all names
_WITHOUT_NAMES = outside("create the CSR without the other names")


def require_within(
    csr: NamedCSR, names: tuple[str, ...], addresses: tuple[bytes, ...] = (), granted: Iterable[str] = ()
) -> None:
    """Raise InvalidCSR if a CSR asks for a name that its leaf would lack, so that the caller learns it now.

    ``granted`` are the names from `caserver services set`. That command replaces them, so the remedy repeats them.
    """
    missing = [
        (tag, name)
        for tag, name in csr.other_names
        if not (name.lower().decode("latin-1") in names if tag == DNS_TAG else tag == IP_TAG and name in addresses)
    ]
    if missing:
        own = ", ".join([*names, *(str(ip_address(each)) for each in addresses)])
        allowed = f"its URI and {own} are" if own else "one URI is"
        error = InvalidCSR(f"CSR SAN contains other names than the SPIFFE ID; only {allowed} allowed")
        raise error.with_remedy(_remedy(csr.service_id.service, missing, granted))


def _remedy(service: str, missing: list[tuple[int, bytes]], granted: Iterable[str]) -> Remedy:
    if len(missing) > _OFFERED_MAX or not all(wanted := [_grantable(*each) for each in missing]):
        return _WITHOUT_NAMES
    dns_names, addresses = by_kind(dict.fromkeys([*granted, *wanted]))
    flags = [*(f"-dns={each}" for each in dns_names), *(f"-ip={each}" for each in addresses)]
    grant = run("services set", *([*flags, "--", service] if service.startswith("-") else [service, *flags]))
    return _WITHOUT_NAMES.otherwise(grant, "only if the service owns these names")


def _grantable(tag: int, content: bytes) -> str:
    """Return a name of a CSR if an operator can grant exactly that name; otherwise an empty text. Any caller can write it."""
    with suppress(InvalidRequest, ValueError):
        if tag == IP_TAG and read_address(address := str(ip_address(content))) == address:
            return address
        if tag == DNS_TAG and read_dns_name(name := content.decode("ascii").lower()) == name != _NO_NAME:
            return name
    return ""
