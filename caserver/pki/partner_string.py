"""The partner string: everything that a cluster needs to trust another caserver, in one word that a shell leaves alone.

``caserver-partner-1/TRUST DOMAIN/SERVER,.../FINGERPRINT,.../CHECKSUM``

It has no secret. But its sender decides whom the receiver trusts.
"""

from __future__ import annotations

import re
import zlib

from msgspec import Struct

_PREFIX = "caserver-partner-"
_WORD = re.compile(rf"{_PREFIX}[0-9]+/[\w.:,/\[\]-]*", re.ASCII)
_FIELDS = re.compile(rf"{_PREFIX}1/([^/]+)/([^/]+)/([0-9a-f]{{64}}(?:,[0-9a-f]{{64}})*)")


class PartnerString(Struct, frozen=True):
    """The way to a cluster."""

    trust_domain: str
    servers: tuple[str, ...]  # host:port of HTTPS
    fingerprints: tuple[str, ...]  # of its CAs of HTTPS, which sign its answers

    def __str__(self) -> str:
        body = f"{_PREFIX}1/{self.trust_domain}/{','.join(self.servers)}/{','.join(self.fingerprints)}"
        return f"{body}/{_checksum(body)}"


def parse_partner(text: str) -> PartnerString:
    """Return the partner string in a text, such as a message; ValueError says what is wrong."""
    words = {each.rstrip(".,:") for each in _WORD.findall(text)}
    if len(words) != 1:
        raise ValueError(f'has {"several partner strings" if words else "no partner string"} ("{_PREFIX}1/...")')
    word = words.pop()
    if not word.startswith(f"{_PREFIX}1/"):
        raise ValueError("has the partner string of a later release of caserver")
    body, _, checksum = word.rpartition("/")
    found = _FIELDS.fullmatch(body)
    if found is None or checksum != _checksum(body):
        raise ValueError("has a partner string that was cut or changed")
    return PartnerString(found[1], tuple(found[2].split(",")), tuple(found[3].split(",")))


def _checksum(body: str) -> str:
    return f"{zlib.crc32(body.encode()):08x}"
