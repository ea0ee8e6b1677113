"""A few facts of a certificate for commands to show. It checks nothing, so it must never decide trust.

The certificate library would add a quarter to the time of such a command.
"""

from __future__ import annotations

from base64 import b64decode
from ipaddress import ip_address
from typing import NamedTuple

from caserver.common.text import pem
from caserver.pki.der import SEQUENCE, elements, sequence

_EXTENSIONS, _DNS_NAME, _IP_ADDRESS = 0xA3, 0x82, 0x87  # tags of RFC 5280
_ALTERNATIVE_NAMES = bytes.fromhex("551d11")  # the object identifier 2.5.29.17


class Outline(NamedTuple):
    """Facts of one certificate."""

    has_subject: bool
    public_key: bytes  # only for comparison
    host_names: list[str]  # DNS names and IP addresses


def outline(text: str) -> Outline:
    """Read the first certificate of a text in PEM; ValueError if there is none."""
    first, *_ = (each for each in pem.blocks(text) if each.label == "CERTIFICATE")
    (_, signed), *_ = sequence(b64decode(first.body))
    fields = elements(signed)
    _algorithm, _issuer, _validity, subject, key = (content for tag, content in fields if tag == SEQUENCE)
    extensions = [elements(each) for tag, content in fields if tag == _EXTENSIONS for _, each in sequence(content)]
    names = [name for (_, kind), *_, (_, value) in extensions if kind == _ALTERNATIVE_NAMES for name in sequence(value)]
    return Outline(bool(subject), key, [_shown(*name) for name in names if name[0] in {_DNS_NAME, _IP_ADDRESS}])


def _shown(tag: int, name: bytes) -> str:
    return name.decode("ascii") if tag == _DNS_NAME else str(ip_address(name))
