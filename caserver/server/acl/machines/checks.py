"""Checks of auth methods with a MachineClaim, and of their binding rules. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.common.text.quoting import first_few, printable
from caserver.errors import InvalidRequest
from caserver.server.acl.auth_methods import usual_form
from caserver.server.acl.issuers.risks import open_rules
from caserver.server.acl.issuers.table import cloud_issuer
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig

_CLAIM_MAX = 256  # characters
_SHARED = ("iss", "aud", "azp", "client_id", "scope", "namespace", "/kubernetes.io/namespace")
_SHARED_BELOW = "/kubernetes.io/serviceaccount/"
_CHANGING = ("jti", "nonce", "iat", "nbf", "exp")


def check_machine_claim(config: JWTConfig) -> None:
    """Raise InvalidRequest unless the MachineClaim can name one machine, as far as that is known.

    With a shared claim, the first machine would lock out all others, and one revocation would bar them all.
    """
    if config.machine_claim and (faults := list(_faults(config, config.machine_claim))):
        raise InvalidRequest("Invalid Auth Method: " + "\n".join(faults))


def _faults(config: JWTConfig, given: str) -> Iterator[str]:
    issuer = cloud_issuer(config.bound_issuer)
    cloud = issuer.cloud if issuer else None
    claim = usual_form(given)
    field = f'MachineClaim "{printable(given[:_CLAIM_MAX])}"'
    if not config.bound_issuer:
        yield "MachineClaim needs BoundIssuer, because the servers know a machine by its issuer and this claim"
    if len(claim) > _CLAIM_MAX or claim != claim.strip():
        yield f"{field} is not valid; give the name or path of a claim, with up to {_CLAIM_MAX} characters and no spaces around it"
    elif issuer and cloud and issuer.machine_claims and claim not in issuer.machine_claims:
        yield f"{field} does not name one machine of {issuer.name}; use {cloud.other_way or issuer.machine_claims[0]}"
    elif claim in _SHARED or claim.startswith(_SHARED_BELOW):
        yield f"{field} has the same value on many machines; use a claim that names one machine"
    elif claim in _CHANGING:
        yield f"{field} changes with each JWT, so a revoked machine could join again; use a claim that names one machine"
    for path in (*config.claim_mappings, *config.list_claim_mappings):
        if cloud and usual_form(path).startswith(cloud.chosen_claims):
            yield f"the machine itself chooses the claim {printable(path)}, so it could choose its services; remove that mapping"


def shared_jwts(method: AuthMethod, methods: Iterable[AuthMethod]) -> Note:
    """Return how a method and other ones admit the copied JWT of a host, with the remedy; empty if they do not.

    Only a method with the same MachineClaim knows that the machine of a JWT has joined, and refuses the JWT.
    """
    config = method.config
    others = sorted(
        other.name
        for other in methods
        if other.config.bound_issuer == config.bound_issuer
        and not set(other.config.bound_audiences).isdisjoint(config.bound_audiences)
        and usual_form(other.config.machine_claim or "") != usual_form(config.machine_claim or "")
    )
    if not others:
        return NO_NOTE
    return Note(
        NoteCode.METHODS_SHARE_JWTS,
        f"the auth methods {method.name} and {first_few(others)} share their issuer and an audience, but not their "
        "MachineClaim. So the copied JWT of a host can still log in, if a binding rule matches it. "
        "Give them the same MachineClaim, or different BoundAudiences",
        method=method.name,
        others=others,
    )


def check_machine_rule(rule: BindingRule, method: AuthMethod) -> None:
    """Raise InvalidRequest if a valid rule lets the machines of every customer of a cloud join."""
    issuer = cloud_issuer(method.config.bound_issuer)
    if not (method.config.machine_claim and issuer and issuer.customer_claims):
        return
    if risk := next(open_rules(method, [rule], are_new=True), None):
        raise InvalidRequest(
            f"Invalid Binding Rule: the rule admits every customer of {issuer.name}, because all customers get their JWTs "
            f"from one issuer; {risk.remedy}"
        )
