"""The block ``auth_method``: which JWTs can log in. Its blocks ``binding_rule`` are all rules of the method."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec import UNSET, to_builtins
from msgspec.structs import asdict, replace

from caserver.cli.access.auth_methods import AMBIGUOUS_NAME, config_warnings
from caserver.cli.apply.blocks import Block
from caserver.cli.apply.cluster import Cluster, Guard, Stored
from caserver.cli.apply.hcl import REPEATED, Table
from caserver.cli.apply.method_steps import RuleEdit, rule_edits, steps
from caserver.cli.apply.plan import Access, Declarations, Declared, Difference, Kind, Plan, Write, without_defaults
from caserver.cli.apply.token_access import own_token
from caserver.cli.calls import routes
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.output import counted
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.text.fields import REDACTED, short_duration
from caserver.errors import InvalidRequest
from caserver.server.acl.auth_methods import JWT
from caserver.server.acl.binding_rules import check_rule, has_ambiguous_name, meaning_of
from caserver.server.acl.issuers.risks import open_rules, shared_claim
from caserver.server.acl.machines.checks import check_machine_rule, shared_jwts
from caserver.server.api.documents.login import LIFETIME, decode_auth_method
from caserver.server.api.route import BODY_MAX
from caserver.server.authority.access.logins import LOCALITIES, check_method_name, checked_config
from caserver.server.authority.access.tokens import EXPIRES_MAX, EXPIRES_MIN, check_description
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig

if TYPE_CHECKING:
    from caserver.common.answers.login import AuthMethodAnswer, AuthMethodChange, BindingRuleAnswer, BindingRuleChange

_SECOND = 10**9  # nanoseconds
_LEEWAYS = ("clock_skew_leeway", "expiration_leeway", "not_before_leeway")
_HIDDEN_QUERY = f"?{REDACTED}"


class Method(NamedTuple):
    """An auth method with its rules. Its name is in lower case, and nothing has an index."""

    settings: AuthMethod
    rules: tuple[BindingRule, ...]  # sorted; only declared ones have an ID, which is their place in the file


_Difference = Difference[Method, Method]


class AuthMethods(Kind[Method, Method]):
    """A method is known by its name, in any case."""

    key = "auth_method"

    def identity(self, name: str) -> str:
        """Return the name in lower case, because the servers ignore the case."""
        return name.lower()

    def read(self, name: str, block: Block) -> Method:
        """Check each rule against the configuration in the same block."""
        with block.checking():
            check_method_name(name)
        block.fields.text("type", one_of=[JWT])
        settings = AuthMethod(
            name=name.lower(),
            display_name=block.text("display_name"),
            description=block.text("description", check_description),
            token_lifetime=int(block.fields.duration("max_token_ttl", LIFETIME, low=EXPIRES_MIN, high=EXPIRES_MAX)),
            locality=_locality(block.fields.text("token_locality", one_of=LOCALITIES) or ""),
            config=_read_config(block),
        )
        block.require_size(_body(name, settings), BODY_MAX)
        rules = [_read_rule(inner, settings) for inner in block.repeated(REPEATED)]
        block.finish()
        return Method(settings, _sorted(rules))

    def warnings_alone(self, declarations: Declarations) -> Iterator[str]:
        """Warn of every method as if it were new."""
        methods = [declared.value for declared in declarations[self.key].values()]
        for method in methods:
            yield from _warnings(method, [other.settings for other in methods], known=())

    def stored(self, cluster: Cluster) -> dict[str, Stored[Method]]:
        """Read each method by itself, because the list has no configurations."""
        rules = _stored_rules(cluster)
        found = {}
        for name in (listed["Name"] for listed in cluster.read(routes.GET_ACL_AUTH_METHODS)):
            method = _read_method(cluster, name)
            if method.value:
                found[name] = Stored(Method(method.value, _plain(rules.get(name.lower(), ()))), method.version)
        return found

    def wanted(self, declared: Declared[Method], present: Method | None) -> Method:
        """Return the declared method. Only the hidden query of ``jwks_url`` stays."""
        settings = declared.value.settings
        if settings.config.jwks_url.endswith(_HIDDEN_QUERY):
            url = present.settings.config.jwks_url if present else ""
            if _without_query(url) != settings.config.jwks_url:
                declared.block.fault(
                    "config", f"jwks_url has {REDACTED}, but the cluster has another URL", "give the whole URL"
                )
            settings = replace(settings, config=replace(settings.config, jwks_url=url))
        return Method(settings, _plain(declared.value.rules))

    def shown(self, value: Method) -> Table:
        """Hide the query of ``jwks_url``, which may be a secret."""
        settings = value.settings
        config = asdict(replace(settings.config, jwks_url=_without_query(settings.config.jwks_url)))
        config |= {key: short_duration(config[key] / _SECOND) for key in _LEEWAYS if config[key]}
        rules = (
            {"description": rule.description, "selector": rule.selector, "bind_name": rule.bind_name}
            for rule in value.rules
        )
        return without_defaults(
            {
                "display_name": settings.display_name,
                "description": settings.description,
                "max_token_ttl": settings.token_lifetime != LIFETIME and short_duration(settings.token_lifetime),
                "token_locality": settings.locality,
                "config": without_defaults(config),
                REPEATED: [without_defaults(rule) for rule in rules],
            }
        )

    def plan(self, plan: Plan, differences: Sequence[_Difference], stored: Mapping[str, Stored[Method]]) -> None:
        """Delete methods last, because another method may take over their logins."""
        rules = _stored_rules(plan.cluster)
        after = {name: method.value for name, method in stored.items()}
        after |= {difference.name: difference.wanted for difference in differences}
        methods = [method.settings for method in after.values() if method]
        for difference in sorted(differences, key=lambda found: found.wanted is None):
            known = rules.get(difference.name.lower(), [])
            change = self.change(difference)
            writer = _Writer(plan.cluster, difference)
            plan.access += _access(difference)
            if difference.wanted is None or difference.declared is None:
                _plan_deletion(plan, difference.name, change.title)
                plan.writes.append(Write(change, writer.delete))
                continue
            settings = difference.wanted.settings
            if settings.config.machine_claim and plan.cluster.level < MACHINES_LEVEL:
                remedy = f"upgrade all servers, and run `{with_own_flags('caserver upgrade finish')}`"
                difference.declared.block.fault("config", f"machine_claim needs cluster level {MACHINES_LEVEL}", remedy)
            order = steps(writer.present, settings, rule_edits(known, difference.wanted.rules))
            plan.writes += (Write(change, partial(writer.write, step)) for step in order.writes)
            plan.warnings += _warnings(difference.declared.value._replace(settings=settings), methods, known)
            plan.warnings += _change_warnings(difference.name, difference.stored.value, difference.wanted)
            if order.pauses_logins:
                plan.warnings.append(
                    f"the former rules of {difference.name} do not fit its new config, so they go before the new rules "
                    "come. A login in that moment fails"
                )


# Files ----------------------------------------------------------------------------------------------------------------


def _read_config(method: Block) -> JWTConfig:
    if (block := method.single("config")) is None:
        method.fault("config", "is missing", "see `caserver help logins`")
        return JWTConfig()
    fields = block.fields
    config = JWTConfig(
        bound_audiences=fields.texts("bound_audiences"),
        bound_issuer=block.text("bound_issuer"),
        claim_mappings=_read_mappings(block, "claim_mappings"),
        list_claim_mappings=_read_mappings(block, "list_claim_mappings"),
        jwks=key_set.values if (key_set := block.single("jwks")) else {},
        jwks_ca_cert=block.text("jwks_ca_cert"),
        jwks_url=block.text("jwks_url"),
        jwt_supported_algs=fields.texts("jwt_supported_algs"),
        jwt_validation_pub_keys=fields.texts("jwt_validation_pub_keys"),
        machine_claim=block.text("machine_claim") or UNSET,
    )
    config = replace(config, **{key: round(block.fields.duration(key, 0) * _SECOND) for key in _LEEWAYS})
    block.finish()
    with block.checking():
        return checked_config(config)
    return config


def _read_mappings(config: Block, key: str) -> dict[str, str]:
    """Claims differ by their case, so they are not read like settings."""
    block = config.single(key)
    mappings = {}
    for claim, name in sorted(block.values.items()) if block else ():
        if isinstance(name, str):
            mappings[claim] = name
        else:
            config.fault(key, f"the name of {claim} is not a text", "write it in quotes")
    return mappings


def _read_rule(block: Block, method: AuthMethod) -> BindingRule:
    block.fields.text("bind_type", one_of=["service"])
    description = block.text("description", check_description)
    selector = block.text("selector").strip()
    rule = BindingRule(f"at {block.origin}", description, method.name, selector, block.text("bind_name"))
    block.finish()
    with block.checking():
        check_rule(rule, method.config)
        check_machine_rule(rule, method)
    return rule


def _locality(text: str) -> str:
    return "" if text == LOCALITIES[0] else text


def _without_query(url: str) -> str:
    base, has_query, _ = url.partition("?")
    return base + _HIDDEN_QUERY if has_query else url


def _sorted(rules: Iterable[BindingRule]) -> tuple[BindingRule, ...]:
    return tuple(sorted(rules, key=lambda rule: (*meaning_of(rule), rule.description)))


def _plain(rules: Iterable[BindingRule]) -> tuple[BindingRule, ...]:
    """Return the rules without their IDs and indexes, so that equal rules compare equal."""
    return _sorted(BindingRule("", rule.description, "", rule.selector.strip(), rule.bind_name) for rule in rules)


# Consequences ---------------------------------------------------------------------------------------------------------


def _warnings(method: Method, methods: Sequence[AuthMethod], known: Sequence[BindingRule]) -> Iterator[str]:
    """Yield the warnings of the single commands. ``known`` are the rules that the cluster has already."""
    settings = method.settings
    yield from (f"auth method {settings.name}: {text}" for text in config_warnings(to_builtins(settings.config)))
    if overlap := shared_jwts(settings, methods):
        yield overlap
    if risk := shared_claim(settings):
        yield risk.text
    present = set(map(meaning_of, known))
    counts = Counter(map(meaning_of, method.rules))
    for rule in method.rules:
        yield from (risk.text for risk in open_rules(settings, [rule], are_new=meaning_of(rule) not in present))
        if has_ambiguous_name(rule):
            yield f"the binding rule {rule.id}: {AMBIGUOUS_NAME}"
        if counts[meaning_of(rule)] > 1:
            yield f"the binding rule {rule.id} has a twin with the same service and selector; keep one of them"


def _meanings(method: Method | None) -> set[tuple[str, str]]:
    return set(map(meaning_of, method.rules)) if method else set()


def _change_warnings(name: str, before: Method | None, after: Method) -> Iterator[str]:
    if before is None:
        return
    old = before.settings.config.jwks_url
    new = after.settings.config.jwks_url
    if old != new and _without_query(old) == _without_query(new):
        yield f"the query of jwks_url of {name} changes; the plan hides it, because it may be a secret"
    if _meanings(before) - _meanings(after):
        yield (
            f"tokens of earlier logins with {name} keep their services for up to "
            f"{short_duration(before.settings.token_lifetime)}, and hosts that have joined keep theirs; see `caserver review`"
        )


def _access(difference: _Difference) -> Iterator[Access]:
    before = difference.stored.value
    after = difference.wanted
    old = _meanings(before)
    new = _meanings(after)
    for service, selector in sorted(old ^ new):
        who = f"a login with {difference.name} and {selector}" if selector else f"every login with {difference.name}"
        yield Access(who, "gains" if (service, selector) in new else "loses", f"the service {service}")
    if before and after and before.settings.config != after.settings.config and old & new:
        services = ", ".join(sorted({service for service, _ in old & new}))
        yield Access(f"a JWT that only the new config of {difference.name} accepts", "gains", services)
        yield Access(f"a JWT that only the former config of {difference.name} accepts", "loses", services)


def _plan_deletion(plan: Plan, name: str, title: str) -> None:
    if own_token(plan.cluster).get("AuthMethod", "").lower() == name.lower():
        reason = "-prune would delete your own token with it; declare the auth method, or use another token"
        plan.refusals.append((title, reason))
    if tokens := plan.cluster.read(routes.GET_ACL_TOKENS, {"authmethod": name}):
        plan.access.append(
            Access(f"each earlier login with {name}", "loses", f"its token ({counted(len(tokens), 'token')})")
        )


# Requests -------------------------------------------------------------------------------------------------------------


def _body(name: str, method: AuthMethod) -> AuthMethodChange:
    return {
        "Name": name,
        "Type": JWT,
        "DisplayName": method.display_name,
        "Description": method.description,
        "MaxTokenTTL": short_duration(method.token_lifetime),
        "TokenLocality": method.locality,
        "Config": to_builtins(method.config),
    }


def _stored_method(answer: AuthMethodAnswer | None) -> Stored[AuthMethod]:
    if answer is None:
        return Stored()
    try:
        method, _ = decode_auth_method(json.dumps(answer))
    except InvalidRequest as exc:
        raise CommandFailed(f"The auth method {answer['Name']} needs a later release of this command: {exc}") from exc
    return Stored(replace(method, name=method.name.lower(), locality=_locality(method.locality)), answer["ModifyIndex"])


def _read_method(cluster: Cluster, name: str) -> Stored[AuthMethod]:
    return _stored_method(cluster.read_if_there(routes.GET_ACL_AUTH_METHOD_BY_NAME.of(name)))


def _rule(answer: BindingRuleAnswer) -> BindingRule:
    texts = (answer["ID"], answer["Description"], answer["AuthMethod"], answer["Selector"], answer["BindName"])
    return BindingRule(*texts, answer["CreateIndex"], answer["ModifyIndex"])


def _stored_rules(cluster: Cluster) -> dict[str, list[BindingRule]]:
    """Return the rules by the name of their method, in lower case."""
    found: dict[str, list[BindingRule]] = {}
    for answer in cluster.binding_rules:
        found.setdefault(answer["AuthMethod"].lower(), []).append(_rule(answer))
    return found


class _Writer:
    """The requests that change one auth method and its rules."""

    def __init__(self, cluster: Cluster, difference: _Difference) -> None:
        self.present = difference.stored.value.settings if difference.stored.value else None
        self._cluster = cluster
        self._name = difference.name
        seen = Stored(self.present, difference.stored.version)
        self._guard = Guard(cluster, seen, partial(_read_method, cluster, self._name))

    def delete(self) -> None:
        """Delete the method with its rules and tokens."""
        self._cluster.send(routes.DELETE_ACL_AUTH_METHOD_BY_NAME.of(self._name), query=self._guard.condition())

    def write(self, step: AuthMethod | RuleEdit) -> list[str]:
        """Take one step, and return what the leader has found when it fetched the keys."""
        if isinstance(step, RuleEdit):
            self._edit_rule(step)
            return []
        body = _body(self._name, step)
        answer = self._cluster.send(routes.PUT_ACL_AUTH_METHOD, body, {"check": "", **self._guard.condition()})
        self._guard.seen = _stored_method(answer)
        notes = notes_of(answer.get("Warnings"), answer.get("WarningCodes"))
        about_keys = (note for note in notes if note.code in (NoteCode.JWKS_NOT_FETCHED, NoteCode.JWKS_NOT_CHECKED))
        return [f"auth method {self._name}: {note}" for note in about_keys]

    def _edit_rule(self, edit: RuleEdit) -> None:
        rule_id = edit.stored.id if edit.stored else ""
        seen = Stored(edit.stored, edit.stored.modify_index if edit.stored else 0)
        guard = Guard(self._cluster, seen, partial(self._read_rule, rule_id))
        if edit.wanted is None:
            self._cluster.send(routes.DELETE_ACL_BINDING_RULE_BY_ID.of(rule_id), query=guard.condition())
            return
        body: BindingRuleChange = {
            "AuthMethod": self._name,
            "Description": edit.wanted.description,
            "Selector": edit.wanted.selector,
            "BindType": "service",
            "BindName": edit.wanted.bind_name,
        }
        if rule_id:
            self._cluster.send(routes.PUT_ACL_BINDING_RULE_BY_ID.of(rule_id), body, guard.condition())
        else:
            self._cluster.send(routes.PUT_ACL_BINDING_RULE, body, self._guard.condition())

    def _read_rule(self, rule_id: str) -> Stored[BindingRule]:
        answer = self._cluster.read_if_there(routes.GET_ACL_BINDING_RULE_BY_ID.of(rule_id))
        return Stored(_rule(answer), answer["ModifyIndex"]) if answer else Stored()
