"""``caserver holders``: list the holders with their states, and dismiss those that no longer run."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import unsure
from caserver.cli.ca.follow import SKIP_AWAY, Following, is_done, wait_for_holders
from caserver.cli.ca.holder_texts import HolderPrinter, group_of, merged, paragraphs, unknown_holders, vanished_advice
from caserver.cli.ca.holders import holders_of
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
_USUAL = frozenset({"Verified", "Delivered", "OlderAgent", "NoReports", "Moving"})  # reasons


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
    listed = [holder for holder in report["Holders"] if not holder.get("IsVanished")]
    absent = report.get("Blockers"), report.get("CutOff"), report.get("Away")
    group = merged(group_of(listed), *absent, report.get("Unverified"), report.get("Checked"))
    if states := report.get("States"):
        group["Total"] = states["Current"] + states["Updating"] + states["Failing"] + states["Offline"]
    elif len(listed) < report["HoldersBehind"]:
        group["Total"] = max(group["Total"], report["HoldersBehind"])
    found = paragraphs(group, advised=[holder for holder in group["Named"] if _needs_action(holder)])
    found += vanished_advice(group["Vanished"])
    found += unknown_holders(report["Unknown"], "an old root")
    found += unsure(report["Blockers"]) if "Blockers" in report else []
    return "\n\n".join(found + (_PRINTER.counts(report) or ["No holder is known."]))


def _needs_action(holder: Straggler) -> bool:
    """A leaf that was fetched once is normal, and so is a program without a check."""
    if holder.get("IsFetchedOnce"):
        return holder["IsBehind"] and not holder["KeepsWorking"]
    if holder["Reason"] == "Written":
        return holder.get("LacksReload", True)
    return holder["Reason"] not in _USUAL


def _dismiss(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if bool(parsed.arguments) == parsed.switch("vanished"):
        raise UsageError("give either the ID or name of a holder, as `caserver holders` shows it, or -vanished")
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
        description="List the holders. A holder is a host, pod or other client that has a leaf; it counts once for each of "
        "its services. It is current, updating, failing or offline. The program of an offline holder may still run, so "
        "`revoke` waits for it. The column Checked says whether a check has looked at the running program.",
        flags=api_flags(
            Flag("wait", "Wait like `caserver rotate -wait`, without a further rotation.", takes=Takes.NOTHING),
            SKIP_AWAY,
            _FORMAT,
        ),
        run=_list,
    ),
    Command(
        words="holders dismiss",
        description="Declare that a holder no longer runs, with all its services. Then nothing waits for it or warns of it. A connected holder "
        "cannot be dismissed, and a holder that calls again counts again. Its leaf stays valid; for a stolen holder, use "
        "`caserver revoke`. A Secret can be dismissed once its signer no longer keeps it; 'signer of NAME' means that signer "
        "with all its Secrets.",
        example="caserver holders dismiss web-1",
        arguments=Kind.TEXT,
        flags=api_flags(
            Flag("vanished", "Dismiss all ephemeral machines that are offline.", takes=Takes.NOTHING), DRY_RUN, _FORMAT
        ),
        subject=Subject("NAME", "the ID or the name of a holder, as `caserver holders` shows it", is_optional=True),
        run=_dismiss,
    ),
)
