"""The order of the writes that change an auth method and its binding rules. Pure functions.

A run may end after any write. So no step may let a former rule judge the JWTs of another issuer, or other claims.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from caserver.server.acl.binding_rules import meaning_of
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig

# Keys count, too: all clusters of Kubernetes have the same issuer by default.
_SOURCE = ("bound_issuer", "machine_claim", "jwks", "jwks_url", "jwt_validation_pub_keys")


class RuleEdit(NamedTuple):
    """Adds, changes or deletes a binding rule."""

    stored: BindingRule | None  # with its ID and index
    wanted: BindingRule | None


class Steps(NamedTuple):
    """The writes for one auth method."""

    writes: list[AuthMethod | RuleEdit]
    pauses_logins: bool  # former rules go before their successors come


def rule_edits(stored: Sequence[BindingRule], wanted: Sequence[BindingRule]) -> list[RuleEdit]:
    """Return the edits that make one set of rules out of the other. A rule is known by its service and selector."""
    unmatched: dict[tuple[str, str], list[BindingRule]] = {}
    for rule in sorted(stored, key=lambda rule: (rule.description, rule.create_index)):
        unmatched.setdefault(meaning_of(rule), []).append(rule)
    edits = []
    for rule in wanted:
        twins = unmatched.get(meaning_of(rule))
        known = twins.pop(0) if twins else None
        if known is None or known.description != rule.description:
            edits.append(RuleEdit(known, rule))
    return edits + [RuleEdit(rule, None) for rules in unmatched.values() for rule in rules]


def steps(before: AuthMethod | None, after: AuthMethod, edits: Sequence[RuleEdit]) -> Steps:
    """Add rules before deleting others, so that logins go on; unless the former rules would get another meaning."""
    additions = [edit for edit in edits if edit.wanted]
    deletions = [edit for edit in edits if not edit.wanted]
    if before is None or not deletions:
        return Steps([*_put(before, after), *additions], pauses_logins=False)
    if (config := _for_both(before.config, after.config)) is None:
        return Steps([*deletions, after, *additions], pauses_logins=bool(additions))
    bridge = replace(after, config=config)
    return Steps([*_put(before, bridge), *additions, *deletions, *_put(bridge, after)], pauses_logins=False)


def _put(before: AuthMethod | None, after: AuthMethod) -> list[AuthMethod]:
    return [] if before == after else [after]


def _for_both(old: JWTConfig, new: JWTConfig) -> JWTConfig | None:
    """Return the new configuration with the claims of the old one, too; None if former rules would admit other JWTs."""
    is_same_source = all(getattr(old, name) == getattr(new, name) for name in _SOURCE)
    texts = _union(old.claim_mappings, new.claim_mappings)
    lists = _union(old.list_claim_mappings, new.list_claim_mappings)
    if not is_same_source or set(new.bound_audiences) - set(old.bound_audiences) or texts is None or lists is None:
        return None
    return replace(new, claim_mappings=texts, list_claim_mappings=lists)


def _union(old: Mapping[str, str], new: Mapping[str, str]) -> Mapping[str, str] | None:
    """Return both mappings as one; None if a claim gets another name, or a name another claim."""
    both = {**new, **old}
    return both if new.items() <= both.items() and len(set(both.values())) == len(both) else None
