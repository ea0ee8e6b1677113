"""``caserver holders``: list the holders that need attention, and dismiss those that no longer run."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import unsure
from caserver.cli.ca.follow import SKIP_AWAY, Following, is_done, wait_for_holders
from caserver.cli.ca.holder_texts import HolderPrinter, named, unknown_holders
from caserver.cli.ca.holders import holders_of, name_of
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.calls.levels import cluster_level, require_level
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, Subject, Takes, UsageError
from caserver.cli.printers.output import counted, format_flag, show
from caserver.cli.printers.results import conclude, show_data
from caserver.health.holders import vanished_text

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Holders, Straggler

_FAILURE = Action("dismiss the holder")
_PRINTER = HolderPrinter()
_FORMAT = format_flag("text", "json")
_NOBODY: HolderGroup = {"Total": 0, "Vanished": 0, "Named": []}  # in place of a group that an older server lacks


def _list(parsed: Parsed, environ: Mapping[str, str]) -> int:
    following = Following.parse(parsed)
    api = API(parsed, environ)
    report = holders_of(api, "This server does not know the holders; upgrade it to release 0.4.0 or later")
    if not following.waits:
        show(parsed, report, _list_text)
        return 0
    following.require_presence(report)
    report = wait_for_holders(parsed, api, following, _PRINTER)
    conclude(parsed, report)
    return 0 if is_done(report, skips_away=following.skips_away) else 1


def _list_text(report: Holders) -> str:
    away = report.get("Away", _NOBODY)
    holders: dict[tuple[str, str], Straggler] = {}
    for holder in (*report["Holders"], *report.get("CutOff", _NOBODY)["Named"], *away["Named"]):
        holders.setdefault(name_of(holder), holder)
    totals = {"failing": report["Failing"], "behind": report["HoldersBehind"], "away": away["Total"]}
    summary = ", ".join(f"{number} {state}" for state, number in totals.items() if number)
    head = (
        f"Holders that need attention: {summary}."
        if summary
        else "No holder is known to fail, or to be behind or away."
    )
    found = ["\n".join([head, *_PRINTER.counts(report)])]
    found += _PRINTER.listed(list(holders.values()), max(totals.values()), "Holder", vanished=away["Vanished"])
    found += named(_without(report.get("Unverified", _NOBODY), holders), "Holder that is not verified")
    found += unknown_holders(report["Unknown"], "an old root")
    if "Blockers" not in report:
        return "\n\n".join([*found, "The servers know who is away when all of them run release 0.5.0."])
    return "\n\n".join(found + unsure(report["Blockers"]))


def _without(group: HolderGroup, shown: Mapping[tuple[str, str], Straggler]) -> HolderGroup:
    """Return the holders of a group that the first table does not have."""
    others = [holder for holder in group["Named"] if name_of(holder) not in shown]
    unnamed = group["Total"] - group["Vanished"] - len(group["Named"])
    return {"Total": len(others) + unnamed, "Vanished": 0, "Named": others}


def _dismiss(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if bool(parsed.arguments) == parsed.switch("vanished"):
        raise UsageError("give either the NAME of a holder, as `caserver holders` shows it, or -vanished")
    api = API(parsed, environ)
    require_level(cluster_level(api, _FAILURE), "`caserver holders dismiss`")
    is_plan = parsed.switch(DRY_RUN.name)
    query = {"name": parsed.arguments[0]} if parsed.arguments else {"vanished": "true"}
    query |= {"plan": "true"} if is_plan else {}
    dismissed = api.ask(_FAILURE, routes.PUT_CA_DISMISS, query=query)
    show_data(parsed, dismissed, partial(_dismissed_text, is_plan=is_plan))


def _dismissed_text(dismissed: HolderGroup, *, is_plan: bool) -> str:
    if not (total := dismissed["Total"]):
        return "Nothing changes: no such holder is left to dismiss."
    names = [f"{holder['Service']} on {holder['Holder']}" for holder in dismissed["Named"]]
    more = total - dismissed["Vanished"] - len(names)
    names += [vanished_text(dismissed["Vanished"])] if dismissed["Vanished"] else []
    names += [f"and {more} more"] if more else []
    verb = "Nothing has changed yet. This would dismiss" if is_plan else "Dismissed"
    return "\n".join(
        [
            f"{verb} {counted(total, 'holder')}:",
            *(f"  {name}" for name in names),
            "No change waits for a dismissed holder, until it calls again. Its leaf and its access stay valid.",
            "If its program still runs, it accepts stolen leaves after a revocation, and may refuse honest peers.",
        ]
    )


COMMANDS = (
    Command(
        words="holders",
        description="List the holders that are failing, behind, away or unverified. A holder is a host, pod "
        "or other client that has a leaf; it counts once for each of its services. A holder is away while it is out of "
        "contact with the servers. Its program may still run, so `revoke` and `rotate -wait` wait for it.",
        flags=api_flags(
            Flag("wait", "Wait like `caserver rotate -wait`, without a further rotation.", takes=Takes.NOTHING),
            SKIP_AWAY,
            _FORMAT,
        ),
        run=_list,
    ),
    Command(
        words="holders dismiss",
        description="Declare that a holder no longer runs. Then nothing waits for it or warns of it. A connected holder "
        "cannot be dismissed, and a holder that calls again counts again. Its leaf stays valid; for a stolen holder, use "
        "`caserver revoke`.",
        example="caserver holders dismiss web-1",
        arguments=Kind.TEXT,
        flags=api_flags(
            Flag("vanished", "Dismiss all ephemeral machines that are away.", takes=Takes.NOTHING), DRY_RUN, _FORMAT
        ),
        subject=Subject(
            "NAME", "the name or ID of a host, or a holder as `caserver holders` shows it, in quotes", is_optional=True
        ),
        run=_dismiss,
    ),
)
