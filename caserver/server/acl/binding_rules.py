"""Binding rules: which services a JWT stands for. Pure functions.

A name computed from claims must be valid as it is. Consul turns `WEB` into `web`, so that two identities can get one service.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache

from caserver.errors import InvalidRequest
from caserver.pki.jws import NotVerified
from caserver.server.acl.selector import VALUE, Values, parse_selector
from caserver.server.state.stored.login import BindingRule, JWTConfig

SERVICE_NAME = re.compile(r"[a-z0-9]([a-z0-9\-_]{0,254}[a-z0-9])?")
_INVALID_NAME = "Invalid Binding Rule: invalid BindName"
_INVALID_SELECTOR = "invalid Binding Rule: Selector is invalid"
_NAMES_MAX = 5  # unknown names in a message; each line lists the known ones
_VARIABLE = re.compile(r"\$\{([^{}]*)\}")
_selector = lru_cache(256)(parse_selector)


def check_rule(rule: BindingRule, config: JWTConfig) -> None:
    """Raise InvalidRequest unless the rule is valid for an auth method with ``config``: a line of Consul for each fault."""
    if faults := list(_faults(rule, config)):
        raise InvalidRequest("\n".join(faults))


def _faults(rule: BindingRule, config: JWTConfig) -> Iterator[str]:
    texts = {f"{VALUE}{name}" for name in config.claim_mappings.values()}
    unknown = [each for each in dict.fromkeys(_VARIABLE.findall(rule.bind_name)) if each not in texts]
    for variable in unknown[:_NAMES_MAX]:
        yield f"{_INVALID_NAME}: unknown variable accessed: {variable}; {_known(texts)}"
    if not SERVICE_NAME.fullmatch(_VARIABLE.sub("x", rule.bind_name)):
        yield f"{_INVALID_NAME}: use lower-case letters, digits, '-', '_' and ${{value.NAME}}"
    names = texts | {f"list.{name}" for name in config.list_claim_mappings.values()}
    try:
        missing = sorted(_selector(rule.selector).names - names)
    except ValueError as exc:
        yield f"{_INVALID_SELECTOR}: {exc}"
        return
    for name in missing[:_NAMES_MAX]:
        yield f'{_INVALID_SELECTOR}: no claim is mapped to "{name}"; {_known(names)}'


def tests_presence(rule: BindingRule) -> bool:
    """Return whether the selector of a valid rule asks if a claim is there."""
    return _selector(rule.selector).tests_presence


def _known(names: Iterable[str]) -> str:
    return f"the auth method maps {', '.join(sorted(names)) or 'no claim'}"


def has_ambiguous_name(rule: BindingRule) -> bool:
    """Return whether two different JWTs can get the same service: `a` and `b-c` make `a-b-c`, as do `a-b` and `c`."""
    return len(_VARIABLE.findall(rule.bind_name)) > 1


def twins_of(rule: BindingRule, rules: Iterable[BindingRule]) -> list[str]:
    """Return the IDs of the other rules that give the same service under the same condition."""
    return [other.id for other in rules if other.id != rule.id and meaning_of(other) == meaning_of(rule)]


def meaning_of(rule: BindingRule) -> tuple[str, str]:
    """Return what identifies a rule within its auth method, because rules have no names."""
    return rule.bind_name, rule.selector.strip()


def services_of(rules: Iterable[BindingRule], values: Values) -> tuple[str, ...]:
    """Return the services of a JWT by all matching rules; NotVerified if one of the names is not valid.

    A rule whose name needs a missing claim does not match.
    """
    found: dict[str, None] = {}
    for rule in rules:
        selector = _selector(rule.selector)
        variables = [variable.removeprefix(VALUE) for variable in _VARIABLE.findall(rule.bind_name)]
        if not selector.matches(values) or any(each not in values.texts for each in variables):
            continue
        name = _VARIABLE.sub(lambda variable: values.texts[variable[1].removeprefix(VALUE)], rule.bind_name)
        if not SERVICE_NAME.fullmatch(name):
            raise NotVerified(f"binding rule {rule.id} makes an invalid service name of its claims")
        found[name] = None
    return tuple(found)
