"""Proofs of a host: short JWTs, signed with the key that was made on the host and never leaves it."""

from __future__ import annotations

import hashlib
import re

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.certificates import format_time
from caserver.pki.jws import NotVerified, proven, signed

AUDIENCE = "caserver/join"
SKEW_MAX = 60  # seconds between the clocks of host and leader; a proof is valid for this long
_WANTED = re.compile(r"; next proof: iat=([0-9]{1,11})$")
_LAST = 10**11  # epoch seconds; not every later time is a date


class Untimely(NotVerified):
    """A proof has a wrong time. The text is for its sender: ``wanted_time`` of every later release reads it."""

    def __init__(self, fault: str, wanted: int) -> None:
        super().__init__(f"{fault}; next proof: iat={wanted}")


def wanted_time(refusal: str) -> int | None:
    """Return the time that a refusal names for the next proof, if it does."""
    found = _WANTED.search(refusal)
    return int(found[1]) if found else None


def make_proof(key: ec.EllipticCurvePrivateKey, issued_at: int) -> str:
    """Return a proof. Each one needs a later ``issued_at`` (epoch seconds) than the last."""
    return signed({"aud": AUDIENCE, "iat": issued_at}, key)


def checked_proof(proof: str, now: int) -> tuple[bytes, int]:
    """Return the SHA-256 of the host's public key and the time of the proof; NotVerified if it is not valid at ``now``.

    The caller must know the key, and refuse a proof that is not later than the last one: it would be a replay.
    """
    public_key, claims = proven(proof)
    issued_at = claims.get("iat")
    if claims.get("aud") != AUDIENCE:
        raise NotVerified("it was made for another purpose")
    if isinstance(issued_at, bool) or not isinstance(issued_at, int):
        raise NotVerified("it has no time")
    if abs(now - issued_at) > SKEW_MAX:
        shown = format_time(issued_at) if 0 <= issued_at < _LAST else "an impossible time"
        fault = f"the clock of the host shows {shown}, the clock of the leader shows {format_time(now)}"
        raise Untimely(f"{fault}; set the wrong clock right", now)
    return hashlib.sha256(public_key).digest(), issued_at
