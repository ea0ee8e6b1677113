"""A few facts of a certificate for commands to show. It checks nothing, so it must never decide trust."""

from __future__ import annotations

from typing import NamedTuple

from cryptography.exceptions import UnsupportedAlgorithm

from caserver.common.text import pem
from caserver.errors import InvalidConfig
from caserver.pki.certificates import load_certificate, public_key_der
from caserver.pki.der import elements
from caserver.pki.granted_names import host_names


class Outline(NamedTuple):
    """Facts of one certificate."""

    has_subject: bool
    public_key: bytes  # only for comparison
    host_names: list[str]  # DNS names and IP addresses
    subject: str = ""


def outline(text: str) -> Outline:
    """Read the first certificate of a text in PEM; ValueError if there is none."""
    first, *_ = (block for block in pem.blocks(text) if block.label == "CERTIFICATE")
    try:
        certificate = load_certificate(first.pem)
        ((_, key),) = elements(public_key_der(certificate))
    except (InvalidConfig, UnsupportedAlgorithm) as exc:
        raise ValueError(str(exc)) from exc
    subject = certificate.subject.rfc4514_string()
    return Outline(bool(subject), key, host_names(certificate), subject)
