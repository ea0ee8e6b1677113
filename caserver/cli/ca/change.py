"""``caserver connect ca`` set-config, update, rotate and others: change the CA, and say what that does."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any

from caserver.cli.ca.blockers import Retry, rotation_blockers, same_line
from caserver.cli.ca.connect_ca import CONFIGURATION, FORCE, TOP_LEVEL, text_of
from caserver.cli.ca.consent import CONSENT, Waiting, consent_query
from caserver.cli.ca.follow import SKIP_AWAY, holders_of, is_done, require_presence, require_wait, wait_for_holders
from caserver.cli.ca.holders import with_short_ids
from caserver.cli.calls.api import API, api_flags, described
from caserver.cli.frame.flags import DRY_RUN, Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.style import is_released
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.output import as_json, complain, emit, escaped, format_flag, say, say_now, table, warning
from caserver.cli.printers.results import narrate
from caserver.client import Answer, ClientError, UnexpectedResponse
from caserver.common.text import forms, untrusted_json
from caserver.common.text.fields import fold, nearest, with_go_durations
from caserver.common.text.text_files import NotAPath, checked_path, content_kind

_SHORTEN_WAIT = 7  # seconds; a workload agent may pause for 5 s before it lets a program load new files
_WARNING_WAIT = 5  # seconds in which an operator can stop a withdrawal
_AFTERWARDS = "after the withdrawal"  # in warnings that are advice for later
_REFUSED = (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT)  # also by an older release or level
_ROTATED = "Root rotated!"
_PLAN = "/v1/connect/ca/plan"
_FAILURE = "Error setting CA configuration"
_NUMBER = re.compile(r"(0|[1-9][0-9]*)(\.[0-9]+)?")
_SECRET_KEY = re.compile(r"(?:authmethod\.params\.)?(?:token|privatekey|secretid|password|jwt)\b")  # folded
_PEM_KEYS = ("rootcert", "privatekey", "cacert")  # folded
_RESTARTS = ("Programs that read roots only at their start", "Otherwise they reject leaves")  # two effects of a plan
_RESTART = (
    "restart programs that read roots only at their start, such as etcd and Mosquitto.\n"
    "         Otherwise they will reject new leaves. exec_roots can do it: caserver help workload"
)
_WORDS = {"": None, "true": True, "false": False}


def _set_config(parsed: Parsed, environ: Mapping[str, str]) -> int:
    name = parsed.text("config-file")
    if not name:
        raise CommandFailed("The -config-file flag is required")
    try:
        body = _configuration_body(text_of(name, "config file"), force=parsed.switch(_FORCE_FLAG.name))
    except ValueError as exc:
        raise CommandFailed(f"Error parsing config file: {exc}") from exc
    dry_run = parsed.switch(DRY_RUN.name)
    path, query = _PLAN if dry_run else CONFIGURATION, consent_query(parsed)
    waiting = Waiting(parsed, body)
    api = API(parsed, environ, read_timeout=waiting.read_timeout)
    with waiting.notice():
        answer = api.call(_FAILURE, "PUT", path, query=query, body=body.encode())
    return _report(parsed, answer, "Configuration updated!", dry_run=dry_run)


def _plan(parsed: Parsed, environ: Mapping[str, str]) -> int:
    return _set_config(Parsed({**parsed.given, DRY_RUN.name: True}, parsed.arguments), environ)


def _update(parsed: Parsed, environ: Mapping[str, str]) -> int:
    if not parsed.arguments:
        raise UsageError("name a setting: caserver connect ca update LeafCertTTL=24h")
    _require_settings(parsed.arguments)
    settings = [*map(_setting, parsed.arguments)]
    waiting = Waiting(parsed, " ".join(parsed.arguments))
    api, dry_run = API(parsed, environ, read_timeout=waiting.read_timeout), parsed.switch(DRY_RUN.name)
    present = api.get("Error querying CA configuration", CONFIGURATION)
    patch = _patch(settings, present) | ({FORCE: True} if parsed.switch(_FORCE_FLAG.name) else {})
    body = json.dumps(patch).encode()
    query = {"cas": str(present.get("ModifyIndex", 0)), **consent_query(parsed)}
    with waiting.notice():
        if dry_run:
            answer = api.call(_FAILURE, "PUT", _PLAN, query={**query, "patch": "true"}, body=body)
        else:
            answer = api.call(_FAILURE, "PATCH", CONFIGURATION, query=query, body=body)
    return _report(parsed, answer, "Configuration updated!", dry_run=dry_run)


def _csr(parsed: Parsed, environ: Mapping[str, str]) -> int:
    query = {"discard": "true"} if parsed.switch("discard") else {}
    if "subject" in parsed.given:  # an empty one may be an empty variable of a script; the server refuses it
        query["subject"] = parsed.text("subject")
    made = API(parsed, environ).call("Error with the CSR", "PUT", "/v1/connect/ca/csr", query=query).json()
    if parsed.text("format") == "json":
        emit(as_json(made))
    else:
        say(made["CSR"].rstrip() or "CSR discarded!")
    for each in made.get("Warnings") or ():
        complain(warning(each))
    return 0


def _install_chain(parsed: Parsed, environ: Mapping[str, str]) -> int:
    from caserver.pki.given_chain import read_chain  # noqa: PLC0415 - slow to load

    if not parsed.arguments:
        raise UsageError("name the file with the certificates: caserver connect ca install-chain chain.pem")
    chain: list[str] = []
    for name in parsed.arguments:
        text = text_of(name, "chain", may_be_der=True)
        try:
            chain += read_chain(text)  # a key in the file stays on this machine
        except ValueError as exc:
            raise CommandFailed(f"Error parsing {name}: {exc}") from exc
        if ignored := forms.ignored(text):
            complain(f"Warning: {name}: {ignored}")
    return _change(Parsed(parsed.given, ()), environ, "install-chain", "Chain installed!", body="".join(chain).encode())


def _rotate(parsed: Parsed, environ: Mapping[str, str]) -> int:
    require_wait(parsed)
    if parsed.switch(DRY_RUN.name):
        return _plan_rotation(parsed, environ)
    if not parsed.switch(_WAIT.name):
        return _change(parsed, environ, "rotate", _ROTATED)
    api = API(parsed, environ)
    before = holders_of(api)  # a server or token that cannot follow the rotation must not begin it
    require_presence(parsed, before)
    notes: list[str] = []
    if code := _report(parsed, _send(parsed, environ, "rotate", api=api), _ROTATED, dry_run=False, later=notes):
        return code
    try:
        return 0 if is_done(wait_for_holders(parsed, api, before), skips_away=parsed.switch(SKIP_AWAY.name)) else 1
    except KeyboardInterrupt:
        if not is_released():
            complain("\nThe rotation goes on. To follow it, run: caserver status -watch")
        raise
    finally:
        if notes:
            say("\n".join(["", *notes]))


def _plan_rotation(parsed: Parsed, environ: Mapping[str, str]) -> int:
    api = API(parsed, environ)
    if code := _report(parsed, _send(parsed, environ, "rotate", api=api), _ROTATED, dry_run=True):
        return code
    holders: Mapping[str, Any] = {}
    with suppress(CommandFailed):  # the plan also works with servers that know no holders
        holders = escaped(holders_of(api))
    require_presence(parsed, holders)
    retry = Retry(same_line("connect ca rotate", parsed))
    if paragraphs := rotation_blockers(holders, retry, skips_away=parsed.switch(SKIP_AWAY.name)):
        narrate(parsed, "\n" + "\n\n".join(paragraphs))
    return 0


def _distrust(parsed: Parsed, environ: Mapping[str, str]) -> int:
    if len(parsed.arguments) > 1:
        raise UsageError("name one root, or none for the active root")
    if not parsed.arguments:  # name it, so that a repeated command does not replace the next root
        active = API(parsed, environ).get("Error querying CA roots", "/v1/connect/ca/roots")["ActiveRootID"]
        parsed = Parsed(parsed.given, (str(active),))
    return _change(parsed, environ, "distrust", "Root distrusted!")


def _withdraw(parsed: Parsed, environ: Mapping[str, str]) -> int:
    if len(parsed.arguments) != 1:
        raise UsageError("name one root: caserver connect ca withdraw <root>")
    if not (parsed.switch(DRY_RUN.name) or parsed.switch(_NOW.name)):
        plan = _prepare_withdrawal(parsed, environ, "plan", "Error planning the withdrawal")
        if warnings := [each for each in plan.get("Warnings") or () if _AFTERWARDS not in each]:
            head = f"The withdrawal begins in {_WARNING_WAIT} s; press Ctrl-C to keep the root. Warnings:"
            complain("\n".join([head, *(f"  {each}" for each in warnings)]))
            pause(_WARNING_WAIT)
        if _prepare_withdrawal(parsed, environ, "shorten", "Error shortening chains").get("Effect") == "store":
            complain(f"Chains shortened. Waiting {_SHORTEN_WAIT} s until services have loaded them.")
            pause(_SHORTEN_WAIT)
    return _change(parsed, environ, "withdraw", "Root withdrawn!")


def _prepare_withdrawal(parsed: Parsed, environ: Mapping[str, str], step: str, failure: str) -> Mapping[str, Any]:
    """Take a step before a withdrawal, and return its plan; an empty one if the server refuses the step."""
    api = API(parsed, environ)
    query = {**api.query, "root": parsed.arguments[0], step: "true"}
    try:
        answer = patiently(partial(api.client.call, "PUT", "/v1/connect/ca/withdraw", query=query), pause)
    except ClientError as exc:
        if isinstance(exc, UnexpectedResponse) and exc.status in _REFUSED:  # the withdrawal reports a wrong request
            return {}
        again = f"the root is still trusted, so repeat the command in {_SHORTEN_WAIT} s"
        raise CommandFailed(described(exc, f"{failure}; {again}")) from exc
    return escaped(answer.json()) if answer.body else {}


def patiently(send: Callable[[], Answer], pause: Callable[[float], None]) -> Answer:
    """Send a request, and once more if the leader asks for time."""
    try:
        return send()
    except UnexpectedResponse as exc:
        if exc.status != HTTPStatus.TOO_MANY_REQUESTS or not exc.retry_after:
            raise
        complain(f"Waiting {exc.retry_after:g} s: {escaped(exc.text.strip())}.")
        pause(exc.retry_after)
    return send()


def _change(parsed: Parsed, environ: Mapping[str, str], verb: str, done: str, body: bytes | None = None) -> int:
    """Do a change other than of settings; an argument is a root."""
    return _report(parsed, _send(parsed, environ, verb, body), done, dry_run=parsed.switch(DRY_RUN.name))


def _send(
    parsed: Parsed, environ: Mapping[str, str], verb: str, body: bytes | None = None, api: API | None = None
) -> Answer:
    query = consent_query(parsed) | ({"plan": "true"} if parsed.switch(DRY_RUN.name) else {})
    if parsed.switch(_FORCE_FLAG.name):
        query["without-cross-signing"] = "true"
    if parsed.switch(_ALLOW_WITHDRAWN.name):
        query[_ALLOW_WITHDRAWN.name] = "true"
    if parsed.arguments:
        query["root"] = parsed.arguments[0]
    waiting = Waiting(parsed)
    api = api or API(parsed, environ, read_timeout=waiting.read_timeout)
    with waiting.notice():
        return api.call("Error changing the CA", "PUT", f"/v1/connect/ca/{verb}", query=query, body=body)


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
            raise CommandFailed(f"Error reading file of {key}: {exc.strerror}; {exc.remedy}") from None
        text = text_of(value[1:], "file", may_be_der=fold(key) in _PEM_KEYS)
        if fold(key) in _PEM_KEYS and (ignored := forms.ignored(text)):
            complain(f"Warning: {value[1:]}: {ignored}")
        return key, text
    if value and ("." in key or fold(key) == fold("KeyLabel")):  # texts that may look like numbers
        return key, value
    if _NUMBER.fullmatch(value):
        return key, json.loads(value)
    return key, _WORDS.get(value, value)


def _patch(settings: Sequence[tuple[str, object]], present: Mapping[str, Any]) -> dict[str, object]:
    """Return the request for ``update``. A key with dots changes one member of a table, and keeps the others."""
    providers = [value for key, value in settings if fold(key) == fold("Provider")]
    if None in providers:
        raise UsageError("name the provider: Provider=consul, Provider=vault or Provider=pkcs11")
    stays = not providers or providers[-1] == present.get("Provider")
    config: dict[str, Any] = {}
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
    body: dict[str, Any] = dict(TOP_LEVEL)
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


def _report(parsed: Parsed, answer: Answer, done: str, *, dry_run: bool, later: list[str] | None = None) -> int:
    """Print a plan or what was done; return 1 if the change would be refused.

    With ``later``, a short name adds the warnings of a rotation to that list, and the caller prints them after its wait.
    """
    plan: dict[str, Any] = answer.json() if answer.body else {}  # Consul answers without a body
    if parsed.text("format") == "json":
        emit(as_json(plan))
    elif plan.get("Faults"):
        say("This change would be refused:\n\n" + "\n".join(plan["Faults"]))
    elif plan.get("Rotation") and not (dry_run or is_released()):
        lines, notes = _rotated(escaped(plan), done)
        say_now("\n".join([*lines, *(["", *notes] if notes and later is None else [])]))
        if later is not None:
            later += notes
    else:
        head = "Nothing has changed yet. The plan:" if dry_run else done
        if plan.get("Effect") == "nothing":
            unchanged = "Nothing changes: the configuration is already in force."
            head = unchanged if dry_run else f"{done}\n\n{unchanged}"  # scripts look for Consul's line
        text = "\n".join([head, *_details(escaped(plan), dry_run=dry_run)])
        say(text if is_released() else with_short_ids(text))
    return 1 if plan.get("Faults") else 0


def _rotated(plan: Mapping[str, Any], done: str) -> tuple[list[str], list[str]]:
    """Return what a finished change of the root has done, and its warnings."""
    rotation, seconds = plan["Rotation"], plan["Rotation"]["ReissueSeconds"]
    roots = with_short_ids(f"{rotation['FromRootID'] or '(none)'} -> {rotation['ToRootID']}")
    lines = [f"Root rotated: {roots}"]
    if done != _ROTATED:  # the user may not expect a new root
        changes = [table([_change_row(each) for each in plan["Changes"]]).rstrip()] if plan["Changes"] else []
        lines = [done, *changes, *lines, f"Reason: {plan['Reason']}"]
    if rotation["Leaves"]:
        lines.append(f"Running services get new leaves within {seconds} s.")
    if rotation["OldRootRemovedAt"]:
        lines.append(f"The old root stays trusted until {rotation['OldRootRemovedAt']}.")
    effects = [each for each in plan["Effects"] if not each.startswith(_RESTARTS)]
    restarts = [_RESTART] if effects != plan["Effects"] else []
    return lines + effects, [warning(each) for each in (*plan["Warnings"], *restarts)]


def _details(plan: Mapping[str, Any], *, dry_run: bool) -> list[str]:
    """Return the paragraphs about a plan, each after an empty line."""
    if not plan.get("Effect"):
        return []
    changes, steps = plan["Changes"], [f"{number}. {step}" for number, step in enumerate(plan["Steps"], 1)]
    of_former_root = plan["Effect"] == "store" and not changes
    paragraphs = [
        [table([_change_row(each) for each in changes]).rstrip()] if changes else [],
        plan["Effects"],
        [] if plan["Effect"] == "nothing" or of_former_root else _root_lines(plan, dry_run=dry_run),
        steps if dry_run or of_former_root else [],
    ]
    for title, lines in (("The token of Vault needs:", plan["Permissions"]), ("Warnings:", plan["Warnings"])):
        if lines and (dry_run or title == "Warnings:"):
            paragraphs.append([title, *(f"  {line}" for line in lines)])
    return ["\n" + "\n".join(lines) for lines in paragraphs if lines]


def _change_row(change: Mapping[str, Any]) -> Sequence[str]:
    former, wanted = change["From"] or "(none)", change["To"] or "(none)"
    text = f"{former} -> {wanted}" if former != wanted else "replaced"
    return change["Key"], text + (" (back to its default)" if change["Omitted"] else "")


def _root_lines(plan: Mapping[str, Any], *, dry_run: bool) -> list[str]:
    rotation = plan.get("Rotation")
    if rotation is None and plan["Effect"] == "rotate":
        return [f"The root was replaced: {plan['Reason']}."]
    if rotation is None:
        renewed = f"The root stays; its intermediate is renewed: {plan['Reason']}."
        return [renewed if plan["Effect"] == "renew" else "The root stays."]
    new, count = rotation["ToRootID"] or "a new one", rotation["ChainCertificates"]
    lines = [
        f"Root: {rotation['FromRootID'] or '(none)'} -> {new}",
        f"Reason: {plan['Reason']}",
        f"Handshakes: {count} certificate{'' if count == 1 else 's'}, about {rotation['ChainBytes']} bytes",
        f"Leaves: {rotation['Leaves']}, replaced within {rotation['ReissueSeconds']} s",
    ]
    if rotation["OldRootRemovedAt"]:
        lines.append(f"The old root {'would be' if dry_run else 'is'} removed after {rotation['OldRootRemovedAt']}")
    return lines


_FORMAT = format_flag("text", "json")
_FILE = Flag("config-file", "File with the new configuration, in JSON.", placeholder="file", kind=Kind.READ)
_NOW = Flag(
    "now",
    f"Do not warn first, wait for partners, or shorten chains {_SHORTEN_WAIT} s before. Java services may then reject peers for a moment.",
    takes=Takes.NOTHING,
)
_WAIT = Flag(
    "wait",
    "Wait until all hosts and other holders of leaves have the new root and a new leaf. If some make no progress, "
    "name them and exit with 1.",
    takes=Takes.NOTHING,
)
_ALLOW_WITHDRAWN = Flag(
    "allow-withdrawn-root",
    "Use a withdrawn root again, if the key of that root is safe. Every intermediate that the cluster had below the root must "
    "have expired before the new intermediate becomes valid. Upgrade workload agents of release 0.2.0 first.",
    takes=Takes.NOTHING,
)
_FORCE_FLAG = Flag(
    "force-without-cross-signing",
    "Rotate the root without a cross-signed certificate. Clients reject new leaves until they have fetched the new root.",
    takes=Takes.NOTHING,
)

COMMANDS = (
    Command(
        words="config replace",
        description="Replace the CA configuration. Settings that the file omits return to their defaults; root and "
        "secrets stay. If the file contains the ModifyIndex that `caserver config` printed, the change is refused when "
        "somebody else has changed the configuration since then.",
        example="caserver config replace -config-file=ca.json",
        flags=api_flags(_FILE, _FORCE_FLAG, *CONSENT, DRY_RUN, _FORMAT),
        run=_set_config,
    ),
    Command(
        words="config plan",
        description="Show what `caserver config replace` would do. Nothing changes.",
        example="caserver config plan -config-file=ca.json",
        flags=api_flags(_FILE, _FORCE_FLAG, *CONSENT, _FORMAT),
        run=_plan,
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
        flags=api_flags(DRY_RUN, _FORCE_FLAG, *CONSENT, _FORMAT),
        run=_update,
    ),
    Command(
        words="rotate",
        description="Replace the root CA by a new root with the same settings. Services keep working, and get new leaves. "
        "If you supplied the root, or use your company's root, the new root is a generated, self-signed root. With Vault, the new default issuer at RootPKIPath becomes the root.",
        example="caserver rotate -dry-run",
        flags=api_flags(DRY_RUN, _WAIT, SKIP_AWAY, _FORCE_FLAG, _FORMAT),
        run=_rotate,
    ),
    Command(
        words="roots csr",
        description="Print the CSR for an intermediate below your company's root. The private key stays in the cluster or in the HSM. "
        "The command prints the same CSR until you run `caserver roots install-chain`.",
        example="caserver roots csr > mesh.csr",
        flags=api_flags(
            Flag("discard", "Erase the key instead; a certificate for that key becomes useless.", takes=Takes.NOTHING),
            Flag(
                "subject",
                'Subject that the company requires, as "/C=DE/O=Example/CN=Mesh CA" or "CN=Mesh CA,O=Example,C=DE". '
                "Without CN, a unique CN is added. If a CSR is pending already, the new CSR has the same key.",
                placeholder="name",
                kind=Kind.TEXT,
            ),
            _FORMAT,
        ),
        run=_csr,
    ),
    Command(
        words="roots install-chain",
        usage="[options] <file>...",
        arguments=Kind.READ,
        description="Install the intermediate that your company has issued for the CSR. The files must also "
        "hold every CA above the intermediate, including the root. They may be in any order, as PEM, DER or PKCS#7. If the "
        "root is the same as before, the trust bundle does not change.",
        example="caserver roots install-chain -dry-run mesh.crt company.crt",
        flags=api_flags(DRY_RUN, _FORCE_FLAG, _ALLOW_WITHDRAWN, _FORMAT),
        run=_install_chain,
    ),
    Command(
        words="roots renew-intermediate",
        description="Replace the intermediate in Vault below the same root.",
        flags=api_flags(DRY_RUN, _FORMAT),
        run=partial(_change, verb="renew-intermediate", done="Intermediate renewed!"),
    ),
    Command(
        words="rotate undo",
        description="Activate the former root again. The key of that root must be in the cluster or the HSM. So undo can "
        "reverse a move to Vault, but not a move away from Vault. Other settings stay. A second undo returns to the present root.",
        example="caserver rotate undo -dry-run",
        flags=api_flags(DRY_RUN, *CONSENT, _FORMAT),
        run=partial(_change, verb="undo", done="Returned to the former root!"),
    ),
    Command(
        words="roots distrust",
        usage="[options] [<root>]",
        arguments=Kind.TEXT,
        description="Erase the compromised key of a root. Without an argument, this is the active root, and a new "
        "root replaces it. Services still trust the old root until you run `caserver roots withdraw`.",
        example="caserver roots distrust -dry-run",
        flags=api_flags(DRY_RUN, _FORMAT),
        run=_distrust,
    ),
    Command(
        words="roots withdraw",
        usage="[options] <root>",
        arguments=Kind.TEXT,
        description="Remove a former root from the trust bundle now. Leaves under that root then stop working. -dry-run shows which "
        "services break.\n\nIf you withdraw your company's root, or a root that it has cross-signed, the cluster cannot use the "
        "company's root for a time. That lasts until every intermediate that the cluster had below the company's root has "
        "expired; -dry-run names the date.",
        example="caserver roots withdraw -dry-run 5a:1f:09:b2",
        flags=api_flags(DRY_RUN, _NOW, _FORMAT),
        run=_withdraw,
    ),
)
