"""``caserver config`` set, replace and plan: change the settings of the CA."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.change import FORMAT, WITHOUT_CROSS_SIGNING, exit_code, plan_in
from caserver.cli.ca.connect_ca import FORCE, TOP_LEVEL, text_of
from caserver.cli.ca.consent import CONSENT, Waiting, consent_query
from caserver.cli.ca.plan_texts import PlanPrinter
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import DRY_RUN, Command, CommandFailed, Flag, Kind, Parsed, UsageError
from caserver.cli.printers.output import complain, warn_of_placeholder
from caserver.common.text import forms, untrusted_json
from caserver.common.text.fields import fold, nearest, with_go_durations
from caserver.common.text.text_files import NotAPath, checked_path, content_kind

if TYPE_CHECKING:
    from caserver.common.answers.ca import Configuration

_DONE = "Configuration updated!"
_FAILURE = Action("set CA configuration")
_NUMBER = re.compile(r"(0|[1-9][0-9]*)(\.[0-9]+)?")
_SECRET_KEY = re.compile(r"(?:authmethod\.params\.)?(?:token|privatekey|secretid|password|jwt)\b")  # folded
_PEM_KEYS = ("rootcert", "privatekey", "cacert")  # folded
_WORDS = {"": None, "true": True, "false": False}
_FILE = Flag("config-file", "File with the new configuration, in JSON.", placeholder="file", kind=Kind.READ)


def _set_config(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    name = parsed.text("config-file")
    if not name:
        raise CommandFailed(Phrase("The flag -config-file is missing"))
    text = text_of(name, "config file")
    warn_of_placeholder(name, text)
    try:
        body = _configuration_body(text, force=parsed.switch(WITHOUT_CROSS_SIGNING.name))
    except ValueError as exc:
        raise ActionFailed(Action("parse config file"), exc) from exc
    route = routes.PUT_CA_PLAN if parsed.switch(DRY_RUN.name) else routes.PUT_CA_CONFIGURATION
    waiting = Waiting(parsed, body)
    api = API(parsed, environ, read_timeout=waiting.read_timeout)
    with waiting.notice():
        plan = plan_in(api.call(_FAILURE, route.method, route.path, query=consent_query(parsed), body=body.encode()))
    printer.change(parsed, plan, _DONE)
    return exit_code(plan)


def _plan(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    return _set_config(replace(parsed, given={**parsed.given, DRY_RUN.name: True}), environ, printer)


def _update(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    if not parsed.arguments:
        raise UsageError("name a setting: caserver config set LeafCertTTL=24h")
    _require_settings(parsed.arguments)
    settings = [*map(_setting, parsed.arguments)]
    waiting = Waiting(parsed, " ".join(parsed.arguments))
    api = API(parsed, environ, read_timeout=waiting.read_timeout)
    present = api.ask(Action("read CA configuration"), routes.GET_CA_CONFIGURATION)
    patch = _patch(settings, present)
    if parsed.switch(WITHOUT_CROSS_SIGNING.name):
        patch[FORCE] = True
    route = routes.PATCH_CA_CONFIGURATION
    query = {"cas": str(present.get("ModifyIndex", 0)), **consent_query(parsed)}
    if parsed.switch(DRY_RUN.name):
        route = routes.PUT_CA_PLAN
        query["patch"] = "true"
    with waiting.notice():
        plan = plan_in(api.call(_FAILURE, route.method, route.path, query=query, body=json.dumps(patch).encode()))
    printer.change(parsed, plan, _DONE)
    return exit_code(plan)


def _require_settings(words: Sequence[str]) -> None:
    """Refuse an argument that is not ``KEY=VALUE``. Beside the key of a secret, it may be the value: ``Token= VALUE``."""
    has_secret = any(_SECRET_KEY.match(fold(each)) for each in words)
    for number, word in enumerate(words, 1):
        key, equals, _ = word.partition("=")
        if kind := content_kind(key + equals):  # base64 ends with an equals sign
            raise UsageError(f"the argument that looks like {kind} is not a setting: write KEY=VALUE")
        if not (key and equals):
            shown = f"argument {number}, which may be a secret," if has_secret else f'"{word}"'
            raise UsageError(f"{shown} is not a setting: write KEY=VALUE")


def _setting(word: str) -> tuple[str, object]:
    """Return key and value of ``KEY=VALUE``; ``KEY=@FILE`` reads a file, ``KEY=`` returns to the default."""
    key, _, value = word.partition("=")
    if value.startswith("@"):
        try:
            checked_path(value[1:], any_form=bool(_SECRET_KEY.fullmatch(fold(key))))
        except NotAPath as exc:
            raise ActionFailed(Action("read file of {key}", key=key), f"{exc.strerror}; {exc.remedy}") from None
        text = text_of(value[1:], "file", may_be_der=fold(key) in _PEM_KEYS)
        if fold(key) in _PEM_KEYS and (ignored := forms.ignored(text)):
            complain(f"Warning: {value[1:]}: {ignored}")
        return key, text
    warn_of_placeholder(key, value)
    if value and ("." in key or fold(key) == fold("KeyLabel")):  # texts that may look like numbers
        return key, value
    if _NUMBER.fullmatch(value):
        return key, json.loads(value)
    return key, _WORDS.get(value, value)


def _patch(settings: Sequence[tuple[str, object]], present: Configuration) -> dict[str, object]:
    """Return the request for `config set`. A key with dots changes one member of a table, and keeps the others."""
    providers = [value for key, value in settings if fold(key) == fold("Provider")]
    if None in providers:
        raise UsageError("name the provider: Provider=consul, Provider=vault or Provider=pkcs11")
    stays = not providers or providers[-1] == present.get("Provider")
    config: dict[str, object] = {}
    for key, value in (each for each in settings if fold(each[0]) != fold("Provider")):
        *tables, last = key.split(".")
        if tables and stays and _spelled(tables[0], config) not in config:
            stored = present.get("Config") or {}
            config[tables[0]] = stored.get(_spelled(tables[0], stored))
        place = config
        for name in tables:
            inner = place.get(name := _spelled(name, place))
            place[name] = place = dict(inner) if isinstance(inner, Mapping) else {}
        place[_spelled(last, place)] = value
        if tables and value is None:
            del place[_spelled(last, place)]
    return {**({"Provider": providers[-1]} if providers else {}), "Config": with_go_durations(config)}


def _spelled(key: str, table: Mapping[str, object]) -> str:
    return next((each for each in table if fold(each) == fold(key)), key)


def _configuration_body(text: str, *, force: bool) -> str:
    """Return the request for a configuration file; ValueError if it is not a JSON object. Warns of unknown keys."""
    given = untrusted_json.decode(text)
    if not isinstance(given, dict):
        raise ValueError("a CA configuration is a JSON object")  # noqa: TRY004 - callers report every ValueError alike
    known = {fold(key): key for key in (*TOP_LEVEL, FORCE)}
    body: dict[str, object] = dict(TOP_LEVEL)
    for key, value in given.items():
        if fold(key) in known:
            body[known[fold(key)]] = value
        else:
            near = nearest(key, list(known.values()))
            complain(f'Ignoring the unknown key "{key}"' + (f": did you mean {near}?" if near else ""))
    if force:
        body[FORCE] = True
    if isinstance(body["Config"], dict):
        body["Config"] = dict(sorted(with_go_durations(body["Config"]).items()))
    return json.dumps(body, separators=(",", ":"), ensure_ascii=False) + "\n"


def commands(printer: PlanPrinter) -> tuple[Command, ...]:
    """Return the commands of this module with a printer."""
    return (
        Command(
            words="config replace",
            description="Replace the CA configuration. Settings that the file omits return to their defaults; root and "
            "secrets stay. If the file contains the ModifyIndex that `caserver config` printed, the change is refused when "
            "somebody else has changed the configuration since then.",
            example="caserver config replace -config-file=ca.json",
            flags=api_flags(_FILE, WITHOUT_CROSS_SIGNING, *CONSENT, DRY_RUN, FORMAT),
            run=partial(_set_config, printer=printer),
        ),
        Command(
            words="config plan",
            description="Show what `caserver config replace` would do. Nothing changes.",
            example="caserver config plan -config-file=ca.json",
            flags=api_flags(_FILE, WITHOUT_CROSS_SIGNING, *CONSENT, FORMAT),
            run=partial(_plan, printer=printer),
        ),
        Command(
            words="config set",
            usage="[options] <key>=<value>...",
            arguments=Kind.CONTENT,
            description="Change single settings of the CA. KEY=@FILE reads the value from a file, and KEY= returns to the "
            "default. A key with dots changes one member of a nested setting: AuthMethod.Params.secret_id=@FILE. Provider=NAME moves the CA to that "
            "provider, and keeps the settings that all providers share. The change is refused if somebody else changes the "
            "configuration at the same time.",
            example="caserver config set LeafCertTTL=24h",
            flags=api_flags(DRY_RUN, WITHOUT_CROSS_SIGNING, *CONSENT, FORMAT),
            run=partial(_update, printer=printer),
        ),
    )


COMMANDS = commands(PlanPrinter())
