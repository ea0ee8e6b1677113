"""``caserver cluster``: the list of the servers, its changes, and the limits for their health."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed, api_flags
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, UsageError
from caserver.cli.frame.own_flags import typable, with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import Listing, by_name, show_list
from caserver.cli.printers.output import complain, escaped, format_flag, show, table, warn, warn_of_even_servers
from caserver.cli.printers.results import show_data
from caserver.client import ClientError, UnexpectedResponse
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.errors import ErrorCode
from caserver.remedies import run, runbook

if TYPE_CHECKING:
    from caserver.common.answers.servers import Autopilot, RaftConfiguration, RaftServer, ServerHealth

_TEXT = format_flag("text", "json")
_FORMAT = format_flag("table", "json")
_LISTING = Action("list the servers")
_TOLERANT_MIN = 3  # voters that survive a failure

if TYPE_CHECKING:

    class ListedServer(RaftServer):
        """A server in the output of ``cluster``."""

        Health: str
        Release: str


def _list_servers(parsed: Parsed, environ: Mapping[str, str]) -> None:
    configuration, reports, is_led = _read_servers(API(parsed, environ))
    known = {report["Name"]: report for report in reports}
    servers: list[ListedServer] = []
    for server in configuration["Servers"]:
        report = known.get(server["Node"])
        release = report["Version"] if report else ""
        servers.append({**server, "Health": _health(report, is_led=is_led), "Release": release})
    listing = _listing(escaped(servers), has_reports=bool(reports), is_led=is_led)
    show_list(parsed, {**configuration, "Servers": servers}, lambda _: peer_table(configuration), lambda _: listing)


def _read_servers(api: API) -> tuple[RaftConfiguration, list[ServerHealth], bool]:
    """Return the servers, their health, and whether the leader has answered. Otherwise this is the view of one server."""
    if api.ask(_LISTING, routes.GET_STATUS_LEADER):
        with suppress(CommandFailed):  # the leader may just have failed; the second call reports any other error
            return api.ask(_LISTING, routes.GET_OPERATOR_RAFT_CONFIGURATION), _read_health(api, {}), True
    stale = {"stale": ""}
    return api.ask(_LISTING, routes.GET_OPERATOR_RAFT_CONFIGURATION, query=stale), _read_health(api, stale), False


def _read_health(api: API, query: Mapping[str, str]) -> list[ServerHealth]:
    try:
        health = api.ask(_LISTING, routes.GET_OPERATOR_AUTOPILOT_HEALTH, query=query)
    except CallFailed as exc:
        if not (isinstance(exc.cause, UnexpectedResponse) and exc.cause.code is ErrorCode.UNHEALTHY):
            return []
        health = json.loads(exc.cause.text)
    return health.get("Servers", [])


def _health(server: ServerHealth | None, *, is_led: bool) -> str:
    if server is None:
        return "unknown"
    if server["SerfStatus"] != "alive":
        return "unreachable"
    return "ok" if server["Healthy"] and is_led else "behind" if is_led else "running"


def _listing(servers: list[ListedServer], *, has_reports: bool, is_led: bool) -> Listing:
    colours = {"ok": Colour.GOOD, "unreachable": Colour.BAD}
    rows = (
        (
            each["Node"],
            each["Address"],
            "leader" if each["Leader"] else "follower" if each["Voter"] else "no vote",
            paint(each["Health"], colours.get(each["Health"], Colour.WARNING)),
            each["Release"],
        )
        for each in servers
    )
    notes, voters = [], [each for each in servers if each["Voter"]]
    if not is_led:
        knows_one = any(each["Leader"] for each in servers)
        lack = "has got no answer from the leader" if knows_one else "knows no leader, so it signs nothing"
        notes.append(f"The server that has answered {lack}. This list is its own view.")
    elif 2 * sum(each["Health"] == "unreachable" for each in voters) >= len(voters):
        notes.append("The leader reaches no majority of the servers, so the CA stops signing.")
    unlisted = [each for each in servers if has_reports and each["Health"] == "unknown" and not each["Voter"]]
    for each in unlisted:  # only listed servers have a report, and only those concern doctor
        add = run("cluster add", each["Node"], f"-address={each['Address']}", to="add it")
        notes.append(f"{each['Node']} is connected, but no member; {typable(add)}")
    if any(each["Health"] != "ok" for each in servers if each not in unlisted):
        notes.append(f"For details and remedies, run `{with_own_flags('caserver doctor')}`.")
    empty = f"This server has not joined a cluster yet. Find out why with: {with_own_flags('caserver doctor')}"
    return Listing(("Name", "Address", "Role", "Health", "Release"), by_name(rows), empty, notes)


def peer_table(document: RaftConfiguration) -> str:
    """Return the servers as Raft knows them, in the layout of Consul."""
    rows = [["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]]
    for server in document.get("Servers") or ():
        node, server_id, address, protocol = (
            str(server.get(name, "")) for name in ("Node", "ID", "Address", "ProtocolVersion")
        )
        state = "leader" if server.get("Leader") else "follower"
        rows.append([node, server_id, address, state, "true" if server.get("Voter") else "false", protocol])
    return table(rows)


def transfer_leader(parsed: Parsed, environ: Mapping[str, str], printer: Callable[[str], str]) -> None:
    """Make another server the leader. ``printer`` gets its name, if the user has given one."""
    name = parsed.text("id")
    query = {"id": name} if name else {}
    API(parsed, environ).send(Action("transfer leadership"), routes.PUT_OPERATOR_RAFT_TRANSFER_LEADER, query=query)
    show_data(parsed, {"Success": True}, lambda _: printer(name))


def _new_leader(name: str) -> str:
    return f"{name or 'Another server'} is the leader now."


def _add_peer(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if len(parsed.arguments) != 1 or not parsed.text("address"):
        raise UsageError("give the name of one server, and its -address")
    name, address, given = parsed.arguments[0], parsed.text("address"), parsed.text("timeout")
    timeout = parsed.seconds("timeout", 600.0)
    api = API(parsed, environ)
    hint = (
        f"Start {name}, and check -address and the firewall. This command waits for {given or '10m'} (-timeout); "
        "it is safe to end it with Ctrl-C, and to repeat it."
    )

    def progress(reason: Note) -> None:
        nonlocal hint
        complain(reason)
        if hint and reason.code is NoteCode.PEER_NOT_CONNECTED:
            complain(hint)
            hint = ""

    try:
        answer = api.client.add_peer(name, address, timeout=timeout, progress=progress, **api.query)
        servers = routes.PUT_OPERATOR_RAFT_PEER.decode(answer)["Servers"]
    except ClientError as exc:
        raise _failed(api, Action("add peer"), exc) from exc
    text = (
        f'Added peer "{name}". The servers are {", ".join(servers)}.\n'
        "Make the `peer` blocks of every server name these, and no others. That needs no restart."
    )
    show_data(parsed, {"Added": name, "Servers": servers}, lambda _: text)
    warn_of_even_servers(len(servers))


def _failed(api: API, action: Action, exc: ClientError) -> CommandFailed:
    """Return the error of a change of the list. Former releases have no route to add, and refuse to remove."""
    if exc.code is ErrorCode.METHOD_NOT_ALLOWED:
        steps = f"Upgrade every server, then run `{with_own_flags('caserver upgrade finish')}`"
        return ActionFailed(action, f"the release of this server is older than 0.2.0\n{steps}")
    return CallFailed(action, exc, api)


def _remove_peer(parsed: Parsed, environ: Mapping[str, str]) -> None:
    given = {name: parsed.text(name) for name in ("address", "id") if parsed.text(name)}
    if not given:
        raise ActionFailed(Action("remove peer"), "an address or id is required for the peer to remove")
    if len(given) > 1:
        raise ActionFailed(Action("remove peer"), "cannot give both an address and id")
    api = API(parsed, environ)
    ((name, value),) = given.items()
    voters = _voters(api)  # afterwards, the server that answers may have stopped
    try:
        api.client.remove_peer(**api.query, **given)
    except ClientError as exc:
        raise _failed(api, Action("remove peer"), exc) from exc
    left = [each["Node"] for each in voters if value not in _names_of(each)]
    if 0 < len(left) < min(len(voters), _TOLERANT_MIN):
        only = f"only {' and '.join(left)} {'are' if left[1:] else 'is'} left"
        warn([f"{only}, so the CA stops if one server fails; {runbook('servers', to='add a server')}"])
    show_data(parsed, {"Removed": value}, lambda _: f'Removed peer with {name} "{value}"')


def _voters(api: API) -> list[RaftServer]:
    """Return the voters that the addressed server knows; none if it cannot tell them."""
    with suppress(CommandFailed, ClientError):  # the next request reports the reason
        known = api.ask(None, routes.GET_OPERATOR_RAFT_CONFIGURATION, query={"stale": ""})
        return [each for each in known["Servers"] if each["Voter"]]
    return []


def _names_of(server: RaftServer) -> tuple[str, ...]:
    """Return the values of -id and -address that select a server."""
    return server["Node"], server["Address"], server["Address"].rpartition(":")[0]


def _autopilot(parsed: Parsed, environ: Mapping[str, str]) -> None:
    failure = Action("read Autopilot configuration")
    show(parsed, API(parsed, environ).ask(failure, routes.GET_OPERATOR_AUTOPILOT_CONFIGURATION), _limits)


def _limits(limits: Autopilot) -> str:
    """Return the fields that Consul shows, in its order."""
    values = {
        "CleanupDeadServers": json.dumps(limits.get("CleanupDeadServers", False)),
        "LastContactThreshold": limits.get("LastContactThreshold", ""),
        "MaxTrailingLogs": limits.get("MaxTrailingLogs", 0),
        "MinQuorum": limits.get("MinQuorum", 0),
        "ServerStabilizationTime": limits.get("ServerStabilizationTime", ""),
        "RedundancyZoneTag": json.dumps(limits.get("RedundancyZoneTag", "")),
        "DisableUpgradeMigration": json.dumps(limits.get("DisableUpgradeMigration", False)),
        "UpgradeVersionTag": json.dumps(limits.get("UpgradeVersionTag", "")),
    }
    return "\n".join(f"{name} = {value}" for name, value in values.items())


LIST = Command(
    words="cluster",
    description="List the servers, and show which one is the leader.",
    flags=api_flags(_FORMAT),
    run=_list_servers,
)
TRANSFER_LEADER = Command(
    words="cluster transfer-leader",
    description="Transfer leadership to another server. The default is the server with the most recent log.",
    example="caserver cluster transfer-leader ca2",
    subject=Subject("NAME", "the name of the server that becomes the leader", ("id",), is_optional=True),
    flags=api_flags(Flag("id", "Name of the new leader.", kind=Kind.WORD), _TEXT),
    run=partial(transfer_leader, printer=_new_leader),
)
COMMANDS = (
    Command(
        words="cluster limits",
        description="Show the limits that decide whether a server is healthy. They follow from the configuration files.",
        flags=api_flags(_FORMAT),
        run=_autopilot,
    ),
    Command(
        words="cluster add",
        description="Add a server to the running cluster. First start the new server with -rejoin or join_existing. The command waits until the "
        "server has caught up and votes. It is safe to repeat.",
        usage="[options] NAME",
        arguments=Kind.TEXT,
        example="caserver cluster add ca4 -address=10.0.0.4",
        flags=api_flags(
            Flag(
                "address",
                "Raft address of the server. The default port is that of the server that answers.",
                placeholder="host[:port]",
                kind=Kind.ADDRESS,
            ),
            Flag("timeout", "How long to wait. The default is 10m.", placeholder="duration", kind=Kind.DURATION),
            _TEXT,
        ),
        run=_add_peer,
    ),
    LIST,
    Command(
        words="cluster remove",
        description="Remove a server from the running cluster. The process of that server ends. You may remove the leader, but a majority "
        "of the remaining servers must answer. The command is safe to repeat.",
        example="caserver cluster remove ca3",
        subject=Subject("NAME", "the name of the server, as `caserver cluster` shows it", ("id", "address")),
        flags=api_flags(
            Flag("address", "Raft address of the server.", placeholder="address", kind=Kind.ADDRESS),
            Flag("id", "Name of the server.", kind=Kind.WORD),
            _TEXT,
        ),
        run=_remove_peer,
    ),
    TRANSFER_LEADER,
)
