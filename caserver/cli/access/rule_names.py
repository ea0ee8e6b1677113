"""Warns of names in the rules of a policy that are meant as a placeholder or a pattern, but match only themselves."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from caserver.common.text import placeholders
from caserver.errors import InvalidRequest
from caserver.server.acl.policy_text import parse_rules
from caserver.server.state.stored.acl import DENY, Grant

_VARIABLE = re.compile(r"\$(?=\w)")  # too usual in other texts, such as passwords and patterns


def unfilled_names(rules: str) -> Iterator[str]:
    """Yield a warning for each name with a placeholder."""
    for grant in _grants(rules):
        if mark := placeholders.MARK.search(grant.name):
            yield f"{_subject(grant)}: {placeholders.problem(mark)}"


def wildcard_names(rules: str) -> Iterator[str]:
    """Yield a warning for each name with a star, or with a variable of a shell that is no known placeholder."""
    for grant in _grants(rules):
        if not placeholders.MARK.search(grant.name) and (mark := _VARIABLE.search(grant.name)):
            yield f"{_subject(grant)}: {placeholders.problem(mark)}"
        start, star, _ = grant.name.partition("*")
        if star:
            remedy = f"for all names that begin alike, write {grant.resource}_prefix {json.dumps(start)}"
            yield f'{_subject(grant)}: "*" counts as plain text, not as a wildcard; {remedy}'


def _grants(rules: str) -> tuple[Grant, ...]:
    try:
        return parse_rules(rules)
    except InvalidRequest:  # the servers name the faults
        return ()


def _subject(grant: Grant) -> str:
    effect = "protects" if grant.access == DENY else "permits"
    return f"the rule {grant.resource}{'_prefix' * grant.prefix} {json.dumps(grant.name)} probably {effect} nothing"
