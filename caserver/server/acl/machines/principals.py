"""Reads from the claims of a verified JWT whom it names, and whether a bar refuses it. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from caserver.common.text.quoting import printable
from caserver.common.text.times import format_time
from caserver.errors import InvalidRequest
from caserver.pki.jws import NotVerified
from caserver.server.acl.auth_methods import VALUE_MAX, claim_path, claim_text, text_of, usual_form
from caserver.server.acl.issuers.table import cloud_issuer, cloud_of
from caserver.server.state.stored.login import SUBJECT_CLAIM, Bar, JWTConfig, Principal

SUBJECT_MAX = 256  # characters of `sub` that are stored
_SERVICE_ACCOUNT = "system:serviceaccount:"  # begins the subject that all pods of a Kubernetes service account share


class Explained(NotVerified):
    """A refusal whose reason the caller learns, because the reason concerns only the caller's own verified JWT."""


def principal_of(claims: Mapping[str, object], config: JWTConfig) -> Principal:
    """Return the machine of a JWT, or its subject if the auth method names no machines; NotVerified.

    A JWT without the machine claim is refused. Otherwise a barred machine could request a JWT that omits the claim.
    """
    if not config.machine_claim:
        return _principal(config.bound_issuer, SUBJECT_CLAIM, claims.get(SUBJECT_CLAIM, ""))
    cloud, claim = cloud_of(config.bound_issuer), usual_form(config.machine_claim)
    if not (value := claim_text(claims, claim)):
        remedy = cloud.without_claim if cloud else "correct the issuer, or MachineClaim of the auth method"
        raise Explained(f"the JWT lacks the claim {printable(claim)}, which names the machine; {remedy}")
    found = _principal(config.bound_issuer, claim, value)
    if found.value.startswith(_SERVICE_ACCOUNT) or (cloud and not cloud.machine.fullmatch(found.value)):
        raise Explained(
            f'its claim {printable(claim)} is "{printable(found.value)}", which several machines can share; '
            "see `caserver help machines`"
        )
    return found


def named_principal(config: JWTConfig, value: str) -> Principal:
    """Return the machine or subject that an operator names; InvalidRequest if no JWT of the auth method can have the value."""
    claim = usual_form(config.machine_claim or SUBJECT_CLAIM)
    issuer = cloud_issuer(config.bound_issuer)
    if not 0 < len(value) <= VALUE_MAX or value != value.strip():
        raise InvalidRequest(
            f"give the whole value of the claim {printable(claim)}: 1 to {VALUE_MAX} characters, without spaces around it"
        )
    found = _principal(config.bound_issuer, claim, value)
    if config.machine_claim and issuer and issuer.cloud and not issuer.cloud.machine.fullmatch(found.value):
        raise InvalidRequest(f'"{printable(value)}" names no machine of {issuer.name}; give {issuer.cloud.example}')
    return found


def _principal(issuer: str, claim: str, given: object) -> Principal:
    if claim == SUBJECT_CLAIM:
        return Principal(issuer, claim, str(given)[:SUBJECT_MAX])
    cloud, value = cloud_of(issuer), text_of(given, claim)
    return Principal(issuer, claim, value.lower() if cloud and cloud.ignores_case else value)


def require_unbarred(claims: Mapping[str, object], bars: Mapping[Principal, Bar]) -> None:
    """Raise Explained if any claim of a JWT is barred, whichever claim its auth method reads."""
    for principal in _principals(claims) if bars else ():
        if (bar := bars.get(principal)) is None:
            continue
        name = bar.name or printable(principal.value)
        if bar.readmitted_at is None:
            raise Explained(f"an operator has barred {name}; `caserver readmit` ends that")
        issued = claims.get("iat", claims.get("nbf"))
        if isinstance(issued, int | float) and issued < bar.readmitted_at:
            raise Explained(
                f"the JWT is from before the readmission of {name} at {format_time(bar.readmitted_at)}, so a thief may "
                "have it; get a new JWT, or repeat `caserver readmit` if that time is wrong"
            )


def _principals(claims: Mapping[str, object]) -> Iterator[Principal]:
    left: list[tuple[list[str], object]] = [([], dict(claims))]
    while left:
        parts, value = left.pop()
        if isinstance(value, dict | list):
            members = value.items() if isinstance(value, dict) else enumerate(value)
            left += (([*parts, str(name)], each) for name, each in members)
        else:
            with suppress(NotVerified):  # no bar has such a value
                yield _principal(str(claims.get("iss", "")), claim_path(parts), value)
