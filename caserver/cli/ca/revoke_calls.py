"""The single requests of ``revoke``. ``revoke_watch.py`` and ``revoke_steps.py`` repeat them until the end."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.command_lines import CONTINUE
from caserver.cli.ca.revoke_notes import stolen_of, warnings_of, with_warnings
from caserver.cli.ca.revoke_request import Revocation, finishing
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.levels import cluster_level, require_level
from caserver.cli.calls.retries import persistently
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.lists import SHORT_ID
from caserver.client.client import new_idempotency_key
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.health.holders import FINISHING_LEVEL

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


Send = Callable[[Mapping[str, str]], "RevocationStatus"]

UNFINISHED = "The revocation may be unfinished; repeat the command"
_REVOKE = Action("revoke")
_KINDS = {"host": "host", "accessor-id": "token"}  # by the flag


def send(api: API, query: Mapping[str, str], key: str = "") -> RevocationStatus:
    """Send one write. ``key`` is its idempotency key."""
    return api.ask(_REVOKE, routes.PUT_CA_REVOKE, query=query, idempotency_key=key)


def read(api: API) -> RevocationStatus:
    """Ask how far the latest revocation is."""
    return api.ask(Action("read the revocation"), routes.GET_CA_REVOCATION)


def leader_finishes(api: API, request: Revocation) -> bool:
    """Ask whether the leader can take the steps by itself; CommandFailed if the request needs that, and it cannot."""
    read_level = partial(cluster_level, api, _REVOKE)
    level = read_level() if request.is_plan else persistently(read_level, pause, UNFINISHED, is_first=True)
    if request.skip_away:
        require_level(level, "-skip-away")
    return level >= FINISHING_LEVEL


def hold(api: API) -> RevocationStatus:
    """Let the leader take no further step."""
    action = Action("put the revocation on hold")
    advice = "The revocation may not be on hold; repeat the command"
    require_level(persistently(partial(cluster_level, api, action), pause, advice, is_first=True), "-hold")
    key = new_idempotency_key()
    return persistently(
        lambda: api.ask(action, routes.PUT_CA_REVOKE, query={"hold": "true"}, idempotency_key=key), pause, advice
    )


def plan(api: API, request: Revocation, *, by_leader: bool) -> RevocationStatus:
    """Ask for the steps that are left, and who would block them."""
    query = finishing(request.query(), request.settle) if by_leader else request.query()
    report = send(api, {**query, "plan": "true"})
    warnings = warnings_of(report)
    if any(note.code is NoteCode.PARTNERS_CONFIRM for note in warnings):
        return with_warnings(report, [*_unreachable_partners(api), *warnings])
    return report


def _unreachable_partners(api: API) -> Iterator[Note]:
    """Yield a warning for each caserver whose confirmation a revocation would wait for in vain."""
    with suppress(CommandFailed):
        for partner in api.ask(Action("list the partners"), routes.GET_CA_PARTNERS).get("Partners", ()):
            if partner["Error"] and partner["TrustsUs"]:
                yield Note(
                    NoteCode.PARTNER_UNREACHABLE,
                    f"the last fetch from the partner {partner['TrustDomain']} has failed ({partner['Error']}). "
                    "The revocation waits for its confirmation; repair that first, or -force cuts it off",
                    partner=partner["TrustDomain"],
                    reason=partner["Error"],
                )


def with_whole_id(api: API, request: Revocation) -> Revocation:
    """Complete an ID as `caserver hosts` and `caserver tokens` show it. The servers take only a name or a whole ID."""
    given = request.name
    kind = _KINDS.get(request.form)
    if kind is None or not re.fullmatch(f"[0-9a-f]{{{SHORT_ID}}}", given):
        return request
    names = _existing(api, kind)
    if not any(name == given or whole.startswith(given) for whole, name in names.items()):
        names = _revoked(api, kind)  # the first run of a repeated command has deleted it
    if given in names.values():
        return request
    found = [whole for whole in names if whole.startswith(given)]
    if not found:
        raise CommandFailed(
            f'No {kind} has an ID that begins with "{given}"; `caserver {kind}s` shows the IDs, and a deleted {kind} '
            "needs its whole ID. Nothing has changed.\n"
            f"If an unfinished revocation has deleted the {kind}, run: {CONTINUE}"
        )
    if len(found) > 1:
        raise CommandFailed(f'Several IDs begin with "{given}"; give one of them: {", ".join(found)}')
    return request._replace(name=found[0])


def _existing(api: API, kind: str) -> dict[str, str]:
    """Return the name for the ID of each host or token."""
    action = Action("read the {kind}s", kind=kind)
    if kind == "host":
        return {host["ID"]: host.get("Name", "").lower() for host in api.ask(action, routes.GET_ACL_HOSTS)}
    return {token["AccessorID"]: "" for token in api.ask(action, routes.GET_ACL_TOKENS)}


def _revoked(api: API, kind: str) -> dict[str, str]:
    """Return the name for the ID of each host or token of the latest revocation. Asking for a plan changes nothing."""
    with suppress(CommandFailed):  # as when there was no revocation
        stolen = stolen_of(send(api, {"plan": "true"}))
        return {note.value("id"): note.value("name").lower() for note in stolen if note.value("kind") == kind}
    return {}
