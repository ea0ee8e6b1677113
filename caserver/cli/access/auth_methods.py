"""``caserver auth-methods`` and ``binding-rules``: which JWTs can log in, and for which services."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, Literal, cast

from caserver.cli.access.acl import (
    ACL,
    DESCRIPTION,
    FORMAT,
    ID_MISSING,
    NAME_MISSING,
    Collection,
    acl_command,
    as_body,
    contents,
    full_id,
    required,
)
from caserver.cli.access.texts import PLAIN, AccessPrinter, labelled
from caserver.cli.calls import routes
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes
from caserver.cli.printers.lists import DETAILED, SHORT_ID, Listing, by_name, short_ids
from caserver.cli.printers.output import complain, warn_of_placeholder
from caserver.common.text import untrusted_json

if TYPE_CHECKING:
    from caserver.common.answers.login import (
        AuthMethodAnswer,
        AuthMethodChange,
        BindingRuleAnswer,
        BindingRuleChange,
        JWTConfig,
    )


METHODS = Collection("auth method", "auth-methods", routes.DELETE_ACL_AUTH_METHOD_BY_NAME)
RULES = Collection("binding rule", "binding-rules", routes.DELETE_ACL_BINDING_RULE_BY_ID)
AMBIGUOUS_NAME = (
    "different JWTs can get the same service if the values of the variables may contain the text between them"
)


def _write[WrittenT: (AuthMethodAnswer, BindingRuleAnswer), BodyT](
    acl: ACL, action: Phrase, route: Endpoint[WrittenT, BodyT], body: BodyT
) -> WrittenT:
    """Store an auth method or a binding rule, and print the warnings of the server."""
    written = acl.ask(action, route, body=body, query={"check": ""})
    written.pop("WarningCodes", None)
    for warning in written.pop("Warnings", ()):
        complain(f"Warning: {warning}")
    return written


def _indexes(document: AuthMethodAnswer | BindingRuleAnswer, *, meta: bool) -> list[tuple[str, object]]:
    if not meta:
        return []
    return [("Create Index", document.get("CreateIndex", 0)), ("Modify Index", document.get("ModifyIndex", 0))]


# Auth methods ---------------------------------------------------------------------------------------------------------


def _method_rows(method: AuthMethodAnswer, *, meta: bool) -> list[tuple[str, object]]:
    names: Final = ("Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality")
    rows = [(name, method.get(name, "")) for name in names if name in {"Description", *method}]
    return [*rows, *_indexes(method, meta=meta)]


def _method_text(method: AuthMethodAnswer, meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    rows = [("Name", method["Name"]), *_method_rows(method, meta=meta)]
    lines = "".join(f"{name + ':':<15}{value}\n" for name, value in rows)
    return f"{lines}Config:\n{json.dumps(method.get('Config'), indent=2)}"


def _methods_text(methods: Iterable[AuthMethodAnswer], meta: bool) -> str:  # noqa: FBT001
    return "".join(f"{each['Name']}:\n{labelled(_method_rows(each, meta=meta), indent='   ')}" for each in methods)


def _method_document(acl: ACL, method: AuthMethodChange) -> AuthMethodChange:
    """Return ``method`` with the members that the flags give."""
    given = acl.parsed.given
    for flag, name in _METHOD_MEMBERS.items():
        if flag in given:
            method[name] = acl.parsed.text(flag)
    if "config" in given:
        text = acl.parsed.text("config")
        content = contents(text, "configuration file")
        warn_of_placeholder("-config", content)
        try:  # the server checks the members
            method["Config"] = cast("JWTConfig", untrusted_json.decode(content))
        except ValueError as exc:
            hint = "" if text.startswith(("@", "-")) else "\nto read a file, write -config=@FILE"
            raise ActionFailed(Action("parse JSON configuration file"), f"{exc}{hint}") from exc
    return method


def _create_method(acl: ACL) -> None:
    required(acl.parsed, "name")
    document = _method_document(acl, {"Type": "jwt"})
    _write_method(acl, Action("create new auth method"), routes.PUT_ACL_AUTH_METHOD, document, "Created")


def _write_method(
    acl: ACL, action: Phrase, route: Endpoint[AuthMethodAnswer, AuthMethodChange], change: AuthMethodChange, verb: str
) -> None:
    method = _write(acl, action, route, change)
    for text in config_warnings(method.get("Config") or {}, is_new="config" in acl.parsed.given):
        complain(f"Warning: {text}")
    acl.show(method, _method_text, done=f'{verb} the auth method "{method["Name"]}".')


def config_warnings(config: JWTConfig, *, is_new: bool = True) -> Iterator[str]:
    """Yield the warnings about a stored configuration that the servers do not send."""
    from caserver.pki.jws import USABLE_KEYS, unusable_keys  # noqa: PLC0415 - loads the certificate library

    if is_new and not config.get("BoundIssuer"):
        yield "without BoundIssuer, only JWTs that name no issuer can log in"
    if config.get("JWKS") and (names := unusable_keys(config["JWKS"])):
        yield f"these keys of JWKS are left out: {names}. A key must be {USABLE_KEYS}, and fit its alg"


def read_method(acl: ACL, name: str) -> AuthMethodAnswer:
    """Return an auth method with its configuration, which the list leaves out."""
    return acl.read(METHODS.noun, routes.GET_ACL_AUTH_METHOD_BY_NAME, name, by="name")


def _show_method(acl: ACL) -> None:
    acl.show(read_method(acl, _name(acl)), _method_text)


def _update_method(acl: ACL) -> None:
    name = _name(acl)
    route = routes.PUT_ACL_AUTH_METHOD_BY_NAME.of(name)
    kept = as_body(route, read_method(acl, name))
    if acl.parsed.switch("no-merge"):
        kept = {"Name": kept["Name"], "Type": kept["Type"]}
    _write_method(acl, Action('update auth method "{name}"', name=name), route, _method_document(acl, kept), "Updated")


def delete_method(acl: ACL, printer: AccessPrinter) -> None:
    """Delete the auth method that the flags name."""
    name = _name(acl)
    acl.delete(METHODS, name, printer, is_missing=acl.is_missing(routes.GET_ACL_AUTH_METHOD_BY_NAME.of(name)))


def _list_methods(acl: ACL) -> None:
    methods = acl.ask(Action("read the auth method list"), routes.GET_ACL_AUTH_METHODS)
    acl.show_list(methods, _methods_text, _method_listing)


def _method_listing(methods: list[AuthMethodAnswer]) -> Listing:
    return Listing(
        ("Name", "Type", "Description"),
        by_name(
            (each["Name"], each["Type"], each.get("Description") or each.get("DisplayName", "")) for each in methods
        ),
        "There is no auth method. See how to create one with: caserver auth-methods create -h",
        prose=("Description",),
    )


def _name(acl: ACL) -> str:
    if not (name := acl.parsed.text("name")):
        raise CommandFailed(NAME_MISSING)
    return name


# Binding rules --------------------------------------------------------------------------------------------------------


def _rule_rows(rule: BindingRuleAnswer, *, meta: bool) -> list[tuple[str, object]]:
    names: Final = ("AuthMethod", "Description", "BindType", "BindName", "Selector")
    return [*((name, rule.get(name, "")) for name in names), *_indexes(rule, meta=meta)]


def _rule_text(rule: BindingRuleAnswer, meta: bool) -> str:  # noqa: FBT001
    return labelled([("ID", rule["ID"]), *_rule_rows(rule, meta=meta)])


def _rules_text(rules: Iterable[BindingRuleAnswer], meta: bool) -> str:  # noqa: FBT001
    return "".join(f"{each['ID']}:\n{labelled(_rule_rows(each, meta=meta), indent='   ')}" for each in rules)


def _rule_document(acl: ACL, rule: BindingRuleChange) -> BindingRuleChange:
    """Return ``rule`` with the members that the flags give."""
    rule = {"BindType": "service", **rule}
    for flag, name in _RULE_MEMBERS.items():
        if flag in acl.parsed.given:
            rule[name] = acl.parsed.text(flag)
    warn_of_placeholder("-selector", acl.parsed.text("selector"))
    if (rule.get("BindName") or "").count("${") > 1:
        complain(f"Warning: {AMBIGUOUS_NAME}")
    return rule


def _create_rule(acl: ACL) -> None:
    required(acl.parsed, "method", "bind-name")
    rule = _write(acl, Action("create new binding rule"), routes.PUT_ACL_BINDING_RULE, _rule_document(acl, {}))
    acl.show(rule, _rule_text, done="Created the binding rule.")


def _read_rule(acl: ACL) -> None:
    acl.show(acl.read(RULES.noun, routes.GET_ACL_BINDING_RULE_BY_ID, _rule_id(acl), by="ID"), _rule_text)


def _update_rule(acl: ACL) -> None:
    rule_id = _rule_id(acl)
    route = routes.PUT_ACL_BINDING_RULE_BY_ID.of(rule_id)
    known = as_body(route, acl.read(RULES.noun, routes.GET_ACL_BINDING_RULE_BY_ID, rule_id, by="ID"))
    if acl.parsed.switch("no-merge"):
        required(acl.parsed, "bind-name")
        known = {"AuthMethod": known["AuthMethod"]}
    failure = Action('update binding rule "{rule_id}"', rule_id=rule_id)
    acl.show(_write(acl, failure, route, _rule_document(acl, known)), _rule_text, done="Updated the binding rule.")


def delete_rule(acl: ACL, printer: AccessPrinter) -> None:
    """Delete the binding rule that the flags name."""
    rule_id = _rule_id(acl)
    acl.delete(RULES, rule_id, printer, is_missing=acl.is_missing(routes.GET_ACL_BINDING_RULE_BY_ID.of(rule_id)))


def _list_rules(acl: ACL) -> None:
    rules, method = (
        acl.ask(Action("read the binding rule list"), routes.GET_ACL_BINDING_RULES),
        acl.parsed.text("method"),
    )
    ids = short_ids(each["ID"] for each in rules)

    def listing(found: list[BindingRuleAnswer]) -> Listing:
        rows = ((each["AuthMethod"], each["BindName"], ids[each["ID"]], each.get("Selector", "")) for each in found)
        return Listing(
            ("Auth Method", "Service", "ID", "Selector"),
            by_name(rows),
            f"There is no binding rule{' for this auth method' if method else ''}. See how to create one with: "
            "caserver binding-rules create -h",
            prose=("Selector",),
        )

    wanted = [each for each in rules if method.lower() in {"", each["AuthMethod"].lower()}]
    acl.show_list(wanted, _rules_text, listing)


def _rule_id(acl: ACL) -> str:
    if not (given := acl.parsed.text("id")):
        raise CommandFailed(ID_MISSING)
    action = Action("find the binding rule")
    return full_id(action, RULES, given, lambda: (rule["ID"] for rule in acl.ask(action, routes.GET_ACL_BINDING_RULES)))


# Commands -------------------------------------------------------------------------------------------------------------

_METHOD_MEMBERS: Mapping[str, Literal["Name", "Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality"]] = {
    "name": "Name",
    "type": "Type",
    "display-name": "DisplayName",
    "description": "Description",
    "max-token-ttl": "MaxTokenTTL",
    "token-locality": "TokenLocality",
}
_RULE_MEMBERS: Mapping[str, Literal["AuthMethod", "Description", "BindType", "BindName", "Selector"]] = {
    "method": "AuthMethod",
    "description": "Description",
    "bind-type": "BindType",
    "bind-name": "BindName",
    "selector": "Selector",
}
_NAME = Flag("name", "Name of the auth method.", kind=Kind.WORD)
_METHOD_CONTENT = (
    Flag("display-name", "Name for people.", kind=Kind.TEXT),
    DESCRIPTION,
    Flag("max-token-ttl", "Lifetime of the tokens: 1m to 24h. The default is 1h.", kind=Kind.DURATION),
    Flag("token-locality", "local (the default) or global.", kind=Kind.WORD),
    Flag("config", "Configuration in JSON; @FILE reads it from a file, - from standard input.", kind=Kind.CONTENT),
)
_RULE_ID = Flag("id", "ID of the binding rule. A unique prefix is enough.", kind=Kind.WORD)
_RULE_CONTENT = (
    DESCRIPTION,
    Flag("bind-type", "Only service, the default.", kind=Kind.WORD),
    Flag("bind-name", "Name of the service. It may contain ${value.NAME}.", kind=Kind.TEXT),
    Flag("selector", "Condition on the claims. The default is none.", kind=Kind.TEXT),
)
_METHOD = Subject("NAME", "the name of the auth method, as `caserver auth-methods` shows it", ("name",))
_RULE = Subject("ID", "the ID of the binding rule, as `caserver binding-rules` shows it", ("id",), length_min=SHORT_ID)
_NO_MERGE = Flag("no-merge", "Clear all fields without a flag.", takes=Takes.NOTHING)


COMMANDS = (
    acl_command(
        "auth-methods create",
        "Create an auth method, or replace it. An auth method says which JWTs can be exchanged for tokens.",
        "auth-methods create kubernetes -type=jwt -config=@kubernetes.json",
        _create_method,
        _NAME,
        Flag("type", "Only jwt, the default.", kind=Kind.WORD),
        *_METHOD_CONTENT,
        *FORMAT,
        subject=Subject("NAME", "the name of the new auth method", ("name",)),
    ),
    acl_command(
        "auth-methods delete",
        "Delete an auth method with its binding rules and tokens.",
        "auth-methods delete kubernetes",
        partial(delete_method, printer=PLAIN),
        _NAME,
        FORMAT[0],
        subject=_METHOD,
    ),
    acl_command("auth-methods", "List the auth methods.", "auth-methods", _list_methods, DETAILED, *FORMAT),
    acl_command(
        "auth-methods read",
        "Show an auth method.",
        "auth-methods read kubernetes",
        _show_method,
        _NAME,
        *FORMAT,
        subject=_METHOD,
    ),
    acl_command(
        "auth-methods update",
        "Change an auth method. Fields without a flag stay as they are.",
        "auth-methods update kubernetes -max-token-ttl=30m",
        _update_method,
        _NAME,
        *_METHOD_CONTENT,
        _NO_MERGE,
        *FORMAT,
        subject=_METHOD,
    ),
    acl_command(
        "binding-rules create",
        "Create a binding rule. A binding rule says for which service a JWT gets a token.",
        "binding-rules create -method=kubernetes -bind-name='${value.sa}' -selector='value.ns == shop'",
        _create_rule,
        Flag("method", "Name of the auth method.", kind=Kind.WORD),
        *_RULE_CONTENT,
        *FORMAT,
    ),
    acl_command(
        "binding-rules delete",
        "Delete a binding rule. Tokens that were issued by the rule stay valid.",
        "binding-rules delete 3b303f1c",
        partial(delete_rule, printer=PLAIN),
        _RULE_ID,
        FORMAT[0],
        subject=_RULE,
    ),
    acl_command(
        "binding-rules",
        "List the binding rules.",
        "binding-rules -method=kubernetes",
        _list_rules,
        Flag("method", "Only rules of this auth method.", kind=Kind.WORD),
        DETAILED,
        *FORMAT,
    ),
    acl_command(
        "binding-rules read",
        "Show a binding rule.",
        "binding-rules read 3b303f1c",
        _read_rule,
        _RULE_ID,
        *FORMAT,
        subject=_RULE,
    ),
    acl_command(
        "binding-rules update",
        "Change a binding rule. Fields without a flag stay as they are.",
        "binding-rules update 3b303f1c -selector='value.ns == shop'",
        _update_rule,
        _RULE_ID,
        *_RULE_CONTENT,
        _NO_MERGE,
        *FORMAT,
        subject=_RULE,
    ),
)
