"""Finds the binding rules and machine claims that are unsafe with a known issuer. Pure functions.

They cause warnings, because earlier releases accepted them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache

from caserver.common.text.quoting import printable
from caserver.health.facts import LoginRisk
from caserver.server.acl.auth_methods import usual_form
from caserver.server.acl.issuers.table import ISSUERS, Issuer, issuer_of
from caserver.server.acl.selector import LIST, VALUE, requires_own_value
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig

_AFTERWARDS = (
    ". Earlier logins and hosts keep the service: look for strangers with `caserver review`, revoke them, "
    "and end the logins with `caserver tokens delete-logins`"
)


def stored_risks(acl: ACLState) -> list[LoginRisk]:
    """Return the risks of all auth methods and rules, by the name of the method."""
    methods = sorted(acl.auth_methods.values(), key=lambda method: method.name)
    return [risk for method in methods for risk in risks_of(method, acl.rules_of(method.name))]


def risks_of(method: AuthMethod, rules: Iterable[BindingRule]) -> Iterator[LoginRisk]:
    """Yield the risks of an auth method and of its rules."""
    yield from open_rules(method, rules)
    if risk := shared_claim(method):
        yield risk


def open_rules(method: AuthMethod, rules: Iterable[BindingRule], *, are_new: bool = False) -> Iterator[LoginRisk]:
    """Yield a risk for each valid rule that does not exclude the other customers of a shared issuer.

    A claim in the name of the service excludes nobody: another customer can take the name of a service as its own.
    """
    issuer = issuer_of(method.config.bound_issuer)
    if issuer is None or not issuer.customer_claims or _has_own_audiences(method.config, issuer):
        return
    claims = _customer_claims(method.config, issuer)
    row = ISSUERS.index(issuer)
    for rule in rules:
        if not _names_customer(rule.selector, row, tuple(claims.items())):
            problem = (
                f"the binding rule {rule.id} of the auth method {method.name} is open to other customers of {issuer.name}: "
                f"all customers share one issuer, so others can get the service {rule.bind_name}"
            )
            remedy = _remedy(issuer, claims) + ("" if are_new else _AFTERWARDS)
            yield LoginRisk("BindingRuleOpen", rule.id, printable(problem), remedy)


def _has_own_audiences(config: JWTConfig, issuer: Issuer) -> bool:
    pattern = issuer.customer_audience
    return bool(pattern) and all(re.fullmatch(pattern, audience) for audience in config.bound_audiences)


def _customer_claims(config: JWTConfig, issuer: Issuer) -> dict[str, str]:
    """Return the mapped claims that can name a customer, by their names in a selector."""
    return {
        f"{prefix}{name}": claim
        for prefix, mappings in ((VALUE, config.claim_mappings), (LIST, config.list_claim_mappings))
        for path, name in mappings.items()
        if (claim := usual_form(path)) in issuer.customer_claims or claim in issuer.customer_parts
    }


@lru_cache(4096)  # each verdict on health judges all rules again
def _names_customer(selector: str, row: int, mapped: tuple[tuple[str, str], ...]) -> bool:
    claims = dict(mapped)
    return requires_own_value(
        selector, lambda name, outline: name in claims and ISSUERS[row].names_customer(claims[name], outline)
    )


def _remedy(issuer: Issuer, claims: dict[str, str]) -> str:
    names = sorted(name for name, claim in claims.items() if name.startswith(VALUE) and claim in issuer.customer_claims)
    if not names:
        return f"add {issuer.customer_claims[0]} to ClaimMappings of the auth method, and compare it with == in the selector"
    return f"compare one of these claims with ==, in every alternative of the selector: {printable(', '.join(names))}"


def shared_claim(method: AuthMethod) -> LoginRisk | None:
    """Return the risk of a MachineClaim that several machines or runs share."""
    claim = usual_form(method.config.machine_claim or "")
    issuer = issuer_of(method.config.bound_issuer)
    if not claim or issuer is None or issuer.machine_claims is None or claim in issuer.machine_claims:
        return None
    problem = (
        f'runs or machines of {issuer.name} can share the MachineClaim "{printable(claim)}" of the auth method '
        f"{method.name}, so the first to join locks out the others"
    )
    other_claim = f", or set it to {issuer.machine_claims[0]}" if issuer.machine_claims else ""
    return LoginRisk("MachineClaimShared", method.name, problem, f"remove MachineClaim and use logins{other_claim}")
