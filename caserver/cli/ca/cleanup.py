"""``caserver cleanups``: pending cleanups at former CA providers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Kind, Parsed, UsageError
from caserver.cli.printers.lists import DETAILED, Listing, by_name, show_list
from caserver.cli.printers.output import format_flag, show

if TYPE_CHECKING:
    from caserver.common.answers.ca import Cleanup, Cleanups

_NONE = "No cleanup is pending."
_PLACE: Final = ("ID", "Provider", "Address", "Namespace", "Path")
_NOT_TRIED = "the leader has not tried it yet"


def _list(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document = API(parsed, environ).ask(Action("list the cleanups"), routes.GET_CA_CLEANUP)
    show_list(parsed, document, lambda found: "\n".join(map(_shown, found.get("Cleanups") or ())) or _NONE, _listing)


def _listing(document: Cleanups) -> Listing:
    rows = by_name(
        (each["ID"], each["Provider"], each.get("Path") or "", each.get("Reason") or _NOT_TRIED)
        for each in document.get("Cleanups") or ()
    )
    notes = ["`caserver cleanups -detailed` shows the whole reason, and what is left at the provider."] if rows else []
    return Listing(("ID", "Provider", "Path", "Reason"), rows, _NONE, notes, prose=("Reason",))


def _shown(cleanup: Cleanup) -> str:
    rows: list[tuple[str, str | None]] = [(name, cleanup.get(name)) for name in _PLACE]
    rows += [("Left", each) for each in cleanup.get("Left") or ("nothing known at the provider",)]
    rows += [("Not Before", cleanup.get("NotBefore"))]
    rows += [("Reason", cleanup.get("Reason") or _NOT_TRIED)]
    width = max(len(name) for name, _ in rows)
    return "".join(f"{name.ljust(width)}  {value}\n" for name, value in rows if value)


def _forget(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if len(parsed.arguments) != 1:
        raise UsageError("name one cleanup by its ID; `caserver cleanups` lists them")
    (cleanup_id,) = parsed.arguments
    api = API(parsed, environ)
    action = Action("abandon the cleanup")
    listed = api.ask(action, routes.GET_CA_CLEANUP).get("Cleanups") or []
    api.send(action, routes.PUT_CA_CLEANUP_FORGET, query={"id": cleanup_id})
    found = next((cleanup for cleanup in listed if cleanup.get("ID") == cleanup_id), None)
    show(parsed, found or {"ID": cleanup_id}, lambda _: f"Abandoned: {cleanup_id}{_leftovers(found)}")


def _leftovers(cleanup: Cleanup | None) -> str:
    if not (cleanup and cleanup.get("Left")):
        return ""
    rows = _shown({**cleanup, "Reason": cleanup.get("Reason") or ""})
    return f"\nThese leftovers may still exist; remove them yourself:\n\n{rows}"


COMMANDS = (
    Command(
        words="cleanups",
        description="List what is still to be removed at former CA providers. The leader retries each cleanup until it "
        "succeeds. The leader keeps a key while the newest backups need that key. It never runs a cleanup that came with a "
        "restored backup; you must do that cleanup yourself.",
        flags=api_flags(DETAILED, format_flag("text", "json")),
        run=_list,
    ),
    Command(
        words="cleanups forget",
        usage="[options] <id>",
        arguments=Kind.TEXT,
        description="Abandon a cleanup. Use this if the former provider is gone for good: the leader stops trying, and "
        "the command prints the leftovers.",
        example="caserver cleanups forget 3-5a1f09b2",
        flags=api_flags(format_flag("text", "json")),
        run=_forget,
    ),
)
