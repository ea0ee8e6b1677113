"""The partner string: everything that a cluster needs to trust another caserver, in one word that a shell leaves alone.

``caserver-partner-1/TRUST DOMAIN/SERVER,.../FINGERPRINT,.../CHECKSUM``

It has no secret. But its sender decides whom the receiver trusts.
"""

from __future__ import annotations

import re

from msgspec import Struct

from caserver.common.text.checked_word import checked_word, find_fields

_FIELDS = re.compile(r"([^/]+)/([^/]+)/([0-9a-f]{64}(?:,[0-9a-f]{64})*)")


class PartnerString(Struct, frozen=True):
    """The way to a cluster."""

    trust_domain: str
    servers: tuple[str, ...]  # host:port of HTTPS
    fingerprints: tuple[str, ...]  # of its CAs of HTTPS, which sign its answers

    def __str__(self) -> str:
        return checked_word("partner", f"{self.trust_domain}/{','.join(self.servers)}/{','.join(self.fingerprints)}")


def parse_partner(text: str) -> PartnerString:
    """Return the partner string in a text, such as a message; ValueError says what is wrong."""
    found = find_fields(text, "partner", _FIELDS, punctuation=".,:")
    return PartnerString(found[1], tuple(found[2].split(",")), tuple(found[3].split(",")))
