"""Find the name (SNI) under which a program shows the leaf of a service. Under other names, it may serve other sites."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from caserver.client.leaf import Leaf
from caserver.client.model.leaves import names_of
from caserver.client.probe import Handshake
from caserver.common.net.tls_errors import GreetsFirst
from caserver.errors import InvalidCSR
from caserver.pki.certificates import read_first, uri_sans
from caserver.pki.granted_names import is_address
from caserver.pki.spiffe import parse_service_uri

Name = str | None  # None asks for no name
_ANY_LABEL = "caserver-check"  # in the place of a wildcard
_SHOWN_MAX = 300  # characters of a foreign identity


class Found(Struct, frozen=True):
    """The handshake that counts, and the name in it."""

    handshake: Handshake
    name: Name
    asked_for: str  # for the log; all names that were tried, unless one has shown a leaf of the service


class NameSearch:
    """Tries the names of a leaf at one address. Until the next leaf, the name that was found comes first."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._last: tuple[Leaf, Name] | None = None

    def find(self, leaf: Leaf, shake: Callable[[Name], Handshake]) -> Found:
        """Return the first handshake with a leaf of this service; otherwise one with any certificate, or a failed one.

        An outdated leaf ends the search, too. Clients get it under that name, whatever the program shows under others.
        If the site with the present leaf asks for no client certificate, a later site that asks for one counts instead:
        only that site can still admit a thief.
        """
        tried: dict[Name, Handshake] = {}
        names = iter(self._names(leaf))
        for name in names:
            handshake = shake(name)
            tried[name] = handshake
            if _shows(handshake, leaf.spiffe_id):
                found = Found(handshake, name, _listed(name))
                is_present = read_first(handshake.chain).public_bytes(Encoding.DER) == leaf.chain[0]
                if is_present and (leaf, name) != self._last:
                    found = found if handshake.request else _site_with_request(leaf, names, shake) or found
                    self._last = leaf, found.name
                return found
            if not _may_depend_on_name(handshake):
                return Found(handshake, name, _listed(*tried))
        best = max(tried, key=lambda name: bool(tried[name].chain))
        return Found(tried[best], best, _listed(*tried))

    def _names(self, leaf: Leaf) -> list[Name]:
        own = sorted(names_of(leaf), key=lambda name: (name != self._host, name.startswith("*"), name))
        names = [name.replace("*", _ANY_LABEL) for name in (*own, self._host) if not is_address(name)]
        return sorted(dict.fromkeys([*names, None]), key=lambda name: (leaf, name) != self._last)


def _site_with_request(leaf: Leaf, names: Iterable[Name], shake: Callable[[Name], Handshake]) -> Found | None:
    for name in names:
        handshake = shake(name)
        if not _may_depend_on_name(
            handshake
        ):  # the result holds until the next leaf, so one timeout must not decide it
            handshake = shake(name)
        if handshake.request and _shows(handshake, leaf.spiffe_id):
            return Found(handshake, name, _listed(name))
        if not _may_depend_on_name(handshake):
            break
    return None


def shown_instead(handshake: Handshake, leaf: Leaf) -> tuple[str, bool]:
    """Return the identity in a handshake unless it is that of the leaf, and whether it is the ID of another service."""
    if _shows(handshake, leaf.spiffe_id):
        return "", False
    shown = read_first(handshake.chain)
    try:
        uri, *_ = uri_sans(shown)
        return uri[:_SHOWN_MAX], parse_service_uri(uri).service != leaf.service
    except ValueError, InvalidCSR, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        subject = ""
        with suppress(ValueError, TypeError):  # a malformed name
            subject = shown.subject.rfc4514_string()[:_SHOWN_MAX]
        return subject or "a certificate without a SPIFFE ID", False


def _shows(handshake: Handshake, spiffe_id: str) -> bool:
    try:
        return bool(handshake.chain) and uri_sans(read_first(handshake.chain)) == (spiffe_id,)
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return False


def _may_depend_on_name(handshake: Handshake) -> bool:
    return bool(handshake.chain) or (handshake.is_declined and not isinstance(handshake.error, GreetsFirst))


def _listed(*names: Name) -> str:
    return ", ".join(name or "(no name)" for name in names)
