"""The chains of a trial, which shows whether a program would accept ML-DSA, and the verdicts that holders report.

Every leaf of a trial has expired long ago, and names no service. So its key is of no use to a thief. A verifier still
shows how far it gets: OpenSSL and BoringSSL complain about the expiry only after they have verified every signature.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from caserver.pki.tls import extensions_of

PATH = "/v1/connect/ca/trial"
HEADER = "X-Caserver-Trial"  # beside the roots: the ID of the open trial
EXPIRED_FROM, EXPIRED_AT = 946684800, 946771200  # the first day of the year 2000; no wrong clock is likely to show it
_CONTEXT_AT, _EXTENSIONS_AT = 4, 7  # in a CertificateRequest with the header of its message
_SIGNATURE_ALGORITHMS, _FOR_CERTIFICATES = 13, 50  # extensions of TLS


class TrialLeaf(Struct, frozen=True, rename="pascal"):
    """An expired leaf with its key."""

    key_type: Annotated[str, Meta(description="A parameter set of ML-DSA; empty for P-256.")]
    chain: Annotated[str, Meta(description="PEM, the leaf first. It leads to the active root.")]
    key: Annotated[str, Meta(description="PEM. It is no secret, because the leaf has expired.")]


class Trial(Struct, frozen=True, rename="pascal"):
    """Chains like those after a change, and one like those before it."""

    root: Annotated[str, Meta(description="The parameter set of ML-DSA that signs the leaves.")]
    leaves: tuple[TrialLeaf, ...]
    control: Annotated[TrialLeaf, Meta(description="It differs only in the algorithms that do not change.")]


class TrialAnswer(Struct, frozen=True, rename="pascal"):
    """The answer of the servers."""

    trial: Annotated[Trial | None, Meta(description="Null if no trial is open.")]


class Verdict(StrEnum):
    """The result of a trial for one program."""

    ACCEPTS = "Accepts"
    REFUSES = "Refuses"
    NOT_OFFERED = "NotOffered"
    OLD_LIBRARY = "OldLibrary"
    NO_CHECK = "NoCheck"
    NO_REQUEST = "NoRequest"
    NO_HANDSHAKE = "NoHandshake"


Judge = Callable[[str, Trial], Verdict]  # gets a service; it may take some seconds
REFUSALS = {
    Verdict.REFUSES: "the program refuses the chain",
    Verdict.NOT_OFFERED: (
        "the program does not offer this algorithm in TLS 1.3; its TLS library is too old, or its settings leave it out"
    ),
    Verdict.OLD_LIBRARY: "the Python of its agent or Identity has an OpenSSL without ML-DSA",
}
DOUBTS = {
    Verdict.NO_CHECK: "its agent has no `check` for it",
    Verdict.NO_REQUEST: "the program asks for no client certificate",
    Verdict.NO_HANDSHAKE: "no TLS handshake at the address in `check` shows its leaf",
}
# Uses that fail after the handshake, which no trial sees, with the problem and the remedy.
UNTRIED = {
    "PostgreSQLPassword": (
        "password logins to PostgreSQL fail below an ML-DSA root",
        "give its clients channel_binding=disable, or a login by certificate",
    ),
    "CertificateInHeader": (
        "a certificate in an HTTP header can exceed the usual limit of 8 KiB",
        "let proxies pass only the name of the client",
    ),
}


def offered_schemes(request: bytes, *, for_certificates: bool) -> frozenset[int]:
    """Return the signature schemes in a CertificateRequest of TLS 1.3; none for TLS 1.2, which has no ML-DSA.

    A program may have a separate list for the signatures in certificates (RFC 8446 4.2.3).
    """
    if request[_CONTEXT_AT : _CONTEXT_AT + 1] != b"\0":  # TLS 1.2 has its types of certificates there
        return frozenset()
    extensions = extensions_of(request, _EXTENSIONS_AT)
    listed = (for_certificates and extensions.get(_FOR_CERTIFICATES)) or extensions.get(_SIGNATURE_ALGORITHMS, b"")
    return frozenset(int.from_bytes(listed[at : at + 2]) for at in range(2, len(listed), 2))
