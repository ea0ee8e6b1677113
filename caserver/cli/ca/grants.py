"""``caserver services set``, ``unset``, ``grants`` and ``renew``: names, lifetimes and new keys for one service."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.consent import CONSENT, Waiting, consent_query
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action, Phrase
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, UsageError
from caserver.cli.frame.names import given_names, name_flags
from caserver.cli.printers.lists import Listing, by_name, show_list
from caserver.cli.printers.output import format_flag, show, table, warn
from caserver.cli.printers.results import DRY_RUN_DONE
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.text.quoting import printable

if TYPE_CHECKING:
    from caserver.common.answers.grants import GrantChange, GrantResult, ServiceGrant, ServiceGrants

_CHANGE = Action("change the service")
_HEADINGS = ("Service", "Lifetime", "Granted Names")
_DEFAULT = "default"  # as -key-type
_FORMAT = format_flag("text", "json")


def _set(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document: GrantChange = {}
    document = {**document, **given_names(parsed)}
    if "ttl" in parsed.given:
        document["TTL"] = parsed.text("ttl")
    if "key-type" in parsed.given:
        if not (key_type := parsed.text("key-type")):  # perhaps an empty variable of a script
            raise UsageError(f"-key-type has an empty value; for the type of all services, give -key-type={_DEFAULT}")
        document["KeyType"] = "" if key_type == _DEFAULT else key_type
    route = routes.PUT_CA_SERVICE_BY_SERVICE.of(_service(parsed))
    if not document:
        raise UsageError(Phrase("give -dns, -ip, -ttl or -key-type"))
    waiting = Waiting(parsed, json.dumps(document))
    api = API(parsed, environ, read_timeout=waiting.read_timeout)
    with waiting.notice():
        result = api.ask(_CHANGE, route, query=_plan(parsed), body=document)
    _report(parsed, result, f"{_table([result['Grant']])}\n")


def _delete(parsed: Parsed, environ: Mapping[str, str]) -> None:
    result = API(parsed, environ).ask(
        _CHANGE, routes.DELETE_CA_SERVICE_BY_SERVICE.of(_service(parsed)), query=_plan(parsed)
    )
    _report(parsed, result, f"{_table([result['Grant']])}\n")


def _renew(parsed: Parsed, environ: Mapping[str, str]) -> None:
    query = {"service": _service(parsed), **_plan(parsed)}
    _report(parsed, API(parsed, environ).ask(_CHANGE, routes.PUT_CA_RENEW, query=query), needs_leaf=True)


def _list(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document = API(parsed, environ).ask(Action("list the services"), routes.GET_CA_SERVICES)
    warn([f"leaves lack a granted name: {each}" for each in document["Omitted"]])
    show_list(
        parsed,
        document,
        lambda found: _table(found["Services"]) if found["Services"] else "No service has a grant.",
        _listing,
    )


def _service(parsed: Parsed) -> str:
    if len(parsed.arguments) != 1 or not parsed.arguments[0]:
        raise UsageError("name one service")
    return parsed.arguments[0]


def _plan(parsed: Parsed) -> dict[str, str]:
    return consent_query(parsed) | ({"plan": "true"} if parsed.switch(DRY_RUN.name) else {})


def _report(parsed: Parsed, result: GrantResult, heading: str = "", *, needs_leaf: bool = False) -> None:
    """A grant usually comes before the first leaf, so a service without one is a warning only if the command ``needs_leaf``."""
    notes = notes_of(result["Warnings"], result.get("WarningCodes"))
    warnings = [note for note in notes if needs_leaf or note.code is not NoteCode.NO_LIVE_LEAF]
    ending = [printable(f"{_service(parsed)} has no leaf yet.")] if warnings != notes else []
    ending += [DRY_RUN_DONE] if parsed.switch(DRY_RUN.name) else []
    warn(list(warnings))
    show(parsed, result, lambda found: heading + "\n".join([*found["Effects"], *ending]) or "Nothing was renewed.")


def _table(grants: Sequence[ServiceGrant]) -> str:
    headings, rows = _columns(grants)
    return table([headings, *rows])


def _columns(grants: Sequence[ServiceGrant]) -> tuple[tuple[str, ...], list[tuple[str, ...]]]:
    """Return headings and rows. The key type has a column only if a service has one."""
    if not any("KeyType" in each for each in grants):
        return _HEADINGS, [*map(_row, grants)]
    return (*_HEADINGS, "Key Type"), [(*_row(each), each.get("KeyType", "LeafKeyType")) for each in grants]


def _listing(document: ServiceGrants) -> Listing:
    empty = "No service has names or a lifetime of its own. See how to grant them with: caserver services set -h"
    headings, rows = _columns(document["Services"])
    return Listing(headings, by_name(rows), empty)


def _row(grant: ServiceGrant) -> tuple[str, ...]:
    return (
        grant["Service"],
        grant["TTL"] or "LeafCertTTL",
        ", ".join([*grant["DNSNames"], *grant["IPAddresses"]]) or "-",
    )


COMMANDS = (
    Command(
        words="services set",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Grant names, a shorter lifetime or a key type to the leaves of a service. Fields without a flag stay as they are. "
        "For the names of one machine, use `caserver hosts update`.",
        example="caserver services set db -dns=db.example.org -ttl=15m",
        flags=api_flags(
            *name_flags(),
            Flag(
                "ttl",
                "Lifetime of the leaves: 10m to LeafCertTTL, or 0 for LeafCertTTL.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            Flag(
                "key-type",
                f"Keys of the leaves below an ML-DSA root: ec, mldsa-44, mldsa-65 or mldsa-87, or {_DEFAULT} for LeafKeyType.",
                placeholder="type",
                kind=Kind.WORD,
            ),
            *CONSENT,
            DRY_RUN,
            _FORMAT,
        ),
        run=_set,
    ),
    Command(
        words="services unset",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Remove the granted names, lifetime and key type of a service. The service still gets leaves.",
        example="caserver services unset db",
        flags=api_flags(*CONSENT, DRY_RUN, _FORMAT),
        run=_delete,
    ),
    Command(
        words="services grants",
        description="List the services that have their own names, lifetime or key type.",
        flags=api_flags(_FORMAT),
        run=_list,
    ),
    Command(
        words="services renew",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Make all hosts of a service fetch new certificates with new keys. The former leaves stay valid until they expire; after a "
        "theft, use `caserver revoke`.",
        example="caserver services renew web",
        flags=api_flags(DRY_RUN, _FORMAT),
        run=_renew,
    ),
)
