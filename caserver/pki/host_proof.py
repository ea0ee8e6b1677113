"""Proofs of a host: short JWTs, signed with the key that was made on the host and never leaves it."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.common.text.times import format_time
from caserver.pki.jws import NotVerified, proven, signed
from caserver.pki.keys import public_key_der

AUDIENCE = "caserver/join"
SKEW_MAX = 60  # seconds between the clocks of host and leader; a proof is valid for this long
# The facts of a machine, and their characters at most.
_FACTS = {"label": 64, "release": 24, "disk": 8, "boot": 8, "former": 64, "ephemeral": 3}
_LAST = 10**11  # epoch seconds; not every later time is a date


class Untimely(NotVerified):
    """A proof has a wrong time. The text is for its sender, and hosts up to 0.4.0 read the time at its end."""

    def __init__(self, fault: str, wanted: int) -> None:
        super().__init__(f"{fault}; next proof: iat={wanted}")
        self.wanted = wanted  # epoch seconds for the next proof


def make_proof(key: ec.EllipticCurvePrivateKey, issued_at: int, machine: Mapping[str, str] | None = None) -> str:
    """Return a proof. Each one needs a later ``issued_at`` (epoch seconds) than the last.

    ``machine`` is what the sender says of itself; servers of former releases ignore it.
    """
    return signed({"aud": AUDIENCE, "iat": issued_at} | ({"machine": dict(machine)} if machine else {}), key)


def credential_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the value by which the servers know the key of a host."""
    return hashlib.sha256(public_key_der(key.public_key())).digest()


def checked_proof(proof: str, now: int) -> tuple[bytes, int, dict[str, str]]:
    """Return the SHA-256 of the host's public key, the time and the machine of a proof; NotVerified if not valid at ``now``.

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
    return hashlib.sha256(public_key).digest(), issued_at, _machine(claims.get("machine"))


def _machine(claim: object) -> dict[str, str]:
    """Return each fact as short, printable ASCII. A strange claim never costs a host its login."""
    given = claim if isinstance(claim, dict) else {}
    texts = {name: text if isinstance(text := given.get(name), str) else "" for name in _FACTS}
    return {name: re.sub(r"[^ -~]", "?", text[: _FACTS[name]]) for name, text in texts.items()}
