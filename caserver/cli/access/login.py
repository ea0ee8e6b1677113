"""``caserver login`` and ``logout``, and the commands about auth methods and binding rules."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, Document, acl_command, contents, undelivered
from caserver.cli.access.token_files import is_superseded
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.out_files import output_file
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, Takes
from caserver.cli.printers.lists import DETAILED, SHORT_ID, Listing, by_name, short_ids
from caserver.cli.printers.output import complain
from caserver.common.text import untrusted_json
from caserver.common.text.given_jwt import read_jwt
from caserver.common.text.text_files import Unreadable, read_text


def _required(parsed: Parsed, *names: str) -> list[str]:
    """Return the values of flags; CommandFailed if one is missing."""
    for name in names:
        if not parsed.text(name):
            raise CommandFailed(f"Missing required '-{name}' flag")
    return [parsed.text(name) for name in names]


def _log_in(parsed: Parsed, environ: Mapping[str, str]) -> None:
    method, bearer, sink = _required(parsed, "method", "bearer-token-file", "token-sink-file")
    meta = dict(each.partition("=")[::2] for each in parsed.texts("meta"))
    if any("=" not in each for each in parsed.texts("meta")):
        raise CommandFailed("-meta needs the form KEY=VALUE")
    try:
        jwt = read_jwt(read_text(Path(bearer), may_be_empty=True), bearer)
    except Unreadable as exc:
        raise CommandFailed(f"Error loading the bearer token: {exc}") from exc
    if not jwt.token:
        raise CommandFailed(f"No bearer token found in {bearer}")
    if jwt.problem:
        raise CommandFailed(f"Error loading the bearer token: {jwt.problem}; {jwt.remedy}")
    document = {"AuthMethod": method, "BearerToken": jwt.token} | ({"Meta": meta} if meta else {})
    api = API(parsed, environ, with_token=False)  # CONSUL_HTTP_TOKEN_FILE may name the file that is written here
    answer = api.call("Error logging in", "POST", "/v1/acl/login", body=json.dumps(document).encode())
    path = Path(sink)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with output_file(path, partial(is_superseded, parsed, environ, path, answer.json())) as file:
            file.write(str(answer.json()["SecretID"]).encode())
    except OSError as exc:
        complain(undelivered(answer.json()))
        raise CommandFailed(f"Error writing the token to {sink}: {exc}") from exc


def _log_out(parsed: Parsed, environ: Mapping[str, str]) -> None:
    API(parsed, environ).call("Error destroying token", "POST", "/v1/acl/logout", body=b"")


def labelled(rows: Iterable[tuple[str, object]], *, indent: str = "") -> str:
    """Return one line for each name and value."""
    return "".join(f"{indent}{name + ':':<14}{value}\n" for name, value in rows)


def _write(acl: ACL, failure: str, document: Document, *path: str) -> Document:
    """Store an auth method or a binding rule, and print the warnings of the server."""
    written: Document = acl.call(failure, "PUT", *path, document=document, query={"check": ""})
    for warning in written.pop("Warnings", ()):
        complain(f"Warning: {warning}")
    return written


def _indexes(document: Document, *, meta: bool) -> list[tuple[str, object]]:
    return [(f"{each} Index", document.get(f"{each}Index", 0)) for each in ("Create", "Modify")] if meta else []


# Auth methods ---------------------------------------------------------------------------------------------------------


def _method_rows(method: Document, *, meta: bool) -> list[tuple[str, object]]:
    names = ("Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality")
    rows = [(name, method.get(name, "")) for name in names if name in {"Description", *method}]
    return [*rows, *_indexes(method, meta=meta)]


def _method_text(method: Document, meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    rows = [("Name", method["Name"]), *_method_rows(method, meta=meta)]
    lines = "".join(f"{name + ':':<15}{value}\n" for name, value in rows)
    return f"{lines}Config:\n{json.dumps(method.get('Config'), indent=2)}"


def _methods_text(methods: Iterable[Document], meta: bool) -> str:  # noqa: FBT001
    return "".join(f"{each['Name']}:\n{labelled(_method_rows(each, meta=meta), indent='   ')}" for each in methods)


def _method_document(acl: ACL, method: Document) -> Document:
    """Return ``method`` with the members that the flags give."""
    given = acl.parsed.given
    for flag, name in _METHOD_MEMBERS.items():
        if flag in given:
            method[name] = given[flag]
    if "config" in given:
        text = acl.parsed.text("config")
        try:
            method["Config"] = untrusted_json.decode(contents(text, "configuration file"))
        except ValueError as exc:
            hint = "" if text.startswith(("@", "-")) else "\nto read a file, write -config=@FILE"
            raise CommandFailed(f"Error parsing JSON configuration file: {exc}{hint}") from exc
    return method


def _create_method(acl: ACL) -> None:
    _required(acl.parsed, "name")
    document = _method_document(acl, {"Type": "jwt"})
    _write_method(acl, "Failed to create new auth method", document)


def _write_method(acl: ACL, failure: str, document: Document, *path: str) -> None:
    from caserver.pki.jws import USABLE_KEYS, unusable_keys  # noqa: PLC0415 - loads the certificate library

    method = _write(acl, failure, document, "auth-method", *path)
    config = method.get("Config") or {}
    if "config" in acl.parsed.given and not config.get("BoundIssuer"):
        complain("Warning: without BoundIssuer, only JWTs that name no issuer can log in")
    if config.get("JWKS") and (names := unusable_keys(config["JWKS"])):
        complain(f"Warning: these keys of JWKS are left out: {names}. A key must be {USABLE_KEYS}, and fit its alg")
    acl.show(method, _method_text)


def _read_method(acl: ACL) -> None:
    acl.show(acl.read("auth method", _name(acl), by="name"), _method_text)


def _update_method(acl: ACL) -> None:
    name = _name(acl)
    known = acl.read("auth method", name, by="name")
    if acl.parsed.switch("no-merge"):
        known = {"Name": known["Name"], "Type": known["Type"]}
    document = _method_document(acl, known)
    _write_method(acl, f'Error updating auth method "{name}"', document, name)


def _delete_method(acl: ACL) -> None:
    acl.delete("auth method", _name(acl))


def _list_methods(acl: ACL) -> None:
    methods = acl.call("Failed to retrieve the auth method list", "GET", "auth-methods")
    acl.show_list(methods, _methods_text, _method_listing)


def _method_listing(methods: list[Document]) -> Listing:
    return Listing(
        ("Name", "Type", "Description"),
        by_name(
            (each["Name"], each["Type"], each.get("Description") or each.get("DisplayName", "")) for each in methods
        ),
        "There is no auth method. Create one with: caserver auth-methods create NAME -config=@FILE",
        prose=("Description",),
    )


def _name(acl: ACL) -> str:
    if not (name := acl.parsed.text("name")):
        raise CommandFailed("Must specify the -name parameter")
    return name


# Binding rules --------------------------------------------------------------------------------------------------------


def _rule_rows(rule: Document, *, meta: bool) -> list[tuple[str, object]]:
    names = ("AuthMethod", "Description", "BindType", "BindName", "Selector")
    return [*((name, rule.get(name, "")) for name in names), *_indexes(rule, meta=meta)]


def _rule_text(rule: Document, meta: bool) -> str:  # noqa: FBT001
    return labelled([("ID", rule["ID"]), *_rule_rows(rule, meta=meta)])


def _rules_text(rules: Iterable[Document], meta: bool) -> str:  # noqa: FBT001
    return "".join(f"{each['ID']}:\n{labelled(_rule_rows(each, meta=meta), indent='   ')}" for each in rules)


def _rule_document(acl: ACL, rule: Document) -> Document:
    """Return ``rule`` with the members that the flags give."""
    changed = {name: acl.parsed.text(flag) for flag, name in _RULE_MEMBERS.items() if flag in acl.parsed.given}
    rule = {"BindType": "service"} | rule | changed
    if rule.get("BindName", "").count("${") > 1:
        complain(
            "Warning: different JWTs can get the same service if the values of the variables may contain the text "
            "between them"
        )
    return rule


def _create_rule(acl: ACL) -> None:
    _required(acl.parsed, "method", "bind-name")
    rule = _write(acl, "Failed to create new binding rule", _rule_document(acl, {}), "binding-rule")
    acl.show(rule, _rule_text)


def _read_rule(acl: ACL) -> None:
    acl.show(acl.read("binding rule", _rule_id(acl), by="ID"), _rule_text)


def _update_rule(acl: ACL) -> None:
    rule_id = _rule_id(acl)
    known = acl.read("binding rule", rule_id, by="ID")
    if acl.parsed.switch("no-merge"):
        _required(acl.parsed, "bind-name")
        known = {"AuthMethod": known["AuthMethod"]}
    failure = f'Error updating binding rule "{rule_id}"'
    acl.show(_write(acl, failure, _rule_document(acl, known), "binding-rule", rule_id), _rule_text)


def _delete_rule(acl: ACL) -> None:
    acl.delete("binding rule", _rule_id(acl))


def _list_rules(acl: ACL) -> None:
    rules, method = (
        acl.call("Failed to retrieve the binding rule list", "GET", "binding-rules"),
        acl.parsed.text("method"),
    )
    ids = short_ids(each["ID"] for each in rules)

    def listing(found: list[Document]) -> Listing:
        rows = ((each["AuthMethod"], each["BindName"], ids[each["ID"]], each.get("Selector", "")) for each in found)
        return Listing(
            ("Auth Method", "Service", "ID", "Selector"),
            by_name(rows),
            f"There is no binding rule{' for this auth method' if method else ''}. Create one with: "
            "caserver binding-rules create -method=NAME -bind-name=SERVICE",
            prose=("Selector",),
        )

    wanted = [each for each in rules if method.lower() in {"", each["AuthMethod"].lower()}]
    acl.show_list(wanted, _rules_text, listing)


def _rule_id(acl: ACL) -> str:
    if not (given := acl.parsed.text("id")):
        raise CommandFailed("Must specify the -id parameter")
    return acl.full_id("Error determining binding rule ID", "binding rule", given)


# Commands -------------------------------------------------------------------------------------------------------------

_METHOD_MEMBERS = {
    "name": "Name",
    "type": "Type",
    "display-name": "DisplayName",
    "description": "Description",
    "max-token-ttl": "MaxTokenTTL",
    "token-locality": "TokenLocality",
}
_RULE_MEMBERS = {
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
    Command(
        words="login",
        description="Exchange a JWT for a token, and write its secret to a file. The token expires after an hour, unless the auth "
        "method has another MaxTokenTTL. Log in again before it expires.",
        example="caserver login -method=kubernetes -bearer-token-file=/var/run/secrets/caserver/token "
        "-token-sink-file=/run/caserver/token",
        flags=api_flags(
            Flag("method", "Auth method that accepts the JWT.", kind=Kind.WORD),
            Flag("bearer-token-file", "File with the JWT.", kind=Kind.READ),
            Flag(
                "token-sink-file",
                "File for the token, with mode 0600. The token of a former login is overwritten; any other file is renamed to FILE.kept-1.",
                kind=Kind.WRITE,
            ),
            Flag("meta", "KEY=VALUE for the description of the token.", Takes.VALUES, kind=Kind.TEXT),
            Flag("type", "Ignored. The auth method decides.", kind=Kind.WORD),
        ),
        run=_log_in,
    ),
    Command(
        words="logout",
        description="Delete the token that a login has written.",
        example="caserver logout -token-file=/run/caserver/token",
        flags=api_flags(),
        run=_log_out,
    ),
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
        _delete_method,
        _NAME,
        FORMAT[0],
        subject=_METHOD,
    ),
    acl_command("auth-methods", "List the auth methods.", "auth-methods", _list_methods, DETAILED, *FORMAT),
    acl_command(
        "auth-methods read",
        "Show an auth method.",
        "auth-methods read kubernetes",
        _read_method,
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
        _delete_rule,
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
