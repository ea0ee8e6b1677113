"""``caserver hosts``: list, change and delete the hosts."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, Collection, acl_command, full_id
from caserver.cli.access.bars import warn_of_barred_name
from caserver.cli.access.host_texts import HostPrinter, host_listing, leaf_names
from caserver.cli.calls import routes
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Parsed, Subject, Takes, UsageError
from caserver.cli.frame.names import NAME_MEMBERS, given_names, name_flags
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.lists import DETAILED, SHORT_ID
from caserver.cli.printers.output import complain, say, table, warn
from caserver.cli.printers.results import show_data

if TYPE_CHECKING:
    from caserver.common.answers.hosts import HostAnswer, HostChange

HOSTS = Collection("host", "hosts", routes.DELETE_ACL_HOST_BY_ID)
_PLAIN = HostPrinter()
_SILENT_MIN = 2 * 3600  # seconds; a short outage must not make a running host look gone
_REJOIN = {"rejoin": "true"}
_LISTING = Action("read the list of hosts")
_Match = Callable[[list["HostAnswer"], str], list[str]]


def read_hosts(acl: ACL) -> list[HostAnswer]:
    """Return all hosts, also the invited ones. No route reads one host."""
    return acl.ask(_LISTING, routes.GET_ACL_HOSTS)


def with_id(hosts: list[HostAnswer], host_id: str) -> HostAnswer | None:
    """Return the host that has this whole ID."""
    return next((host for host in hosts if host["ID"] == host_id.lower()), None)


def match_name(hosts: list[HostAnswer], name: str) -> list[str]:
    """Return the IDs of the hosts with this name."""
    return [host["ID"] for host in hosts if host.get("Name", "").lower() == name.lower()]


def _match_name_or_id(hosts: list[HostAnswer], name: str) -> list[str]:
    found = match_name(hosts, name)
    if found or len(name) < SHORT_ID:  # a missing host "db" must not select the ID db31...
        return found
    return [host["ID"] for host in hosts if host["ID"].startswith(name.lower())]


def selected_id(acl: ACL, match: _Match = _match_name_or_id) -> str:
    """Return the ID of the host that -id or -name selects. ``match`` finds the hosts for -name."""
    action = Action("find the host")
    if {"id", "name"} <= acl.parsed.given.keys():
        raise UsageError("give either -id or -name")
    if given := acl.parsed.text("id"):
        return full_id(action, HOSTS, given, lambda: (host["ID"] for host in acl.ask(action, routes.GET_ACL_HOSTS)))
    if not (name := acl.parsed.text("name")):
        raise CommandFailed("Must specify the -id parameter, or -name")
    found = match(acl.ask(action, routes.GET_ACL_HOSTS), name)
    if not found:
        raise ActionFailed(action, f'no host has the name "{name}"; `caserver hosts` shows names and IDs')
    if len(found) > 1:
        raise ActionFailed(action, f'several hosts have the name "{name}"; give one -id: {", ".join(found)}')
    return found[0]


def _given_change(parsed: Parsed) -> HostChange:
    """Return the members whose flags were given, even if empty: the server judges them."""
    change: HostChange = {}
    if "new-name" in parsed.given:
        change["Name"] = parsed.text("new-name")
    if "description" in parsed.given:
        change["Description"] = parsed.text("description")
    change = {**change, **given_names(parsed)}
    if services := parsed.texts("service"):
        change["Services"] = services
    if not change:
        raise UsageError("give -service, -dns, -ip, -new-name or -description")
    return change


def update_host(acl: ACL, printer: HostPrinter, match: _Match = _match_name_or_id) -> None:
    """Change a host, and warn of the services and names that it loses."""
    change = _given_change(acl.parsed)
    host_id = selected_id(acl, match)
    before = read_hosts(acl) if change.keys() & {"Services", "DNSNames", "IPAddresses"} else []
    action = Action('update host "{host_id}"', host_id=host_id)
    host = acl.ask(action, routes.PUT_ACL_HOST_BY_ID.of(host_id), body=change)
    warn(host.get("Warnings", []))
    if name := change.get("Name"):
        warn_of_barred_name(acl, name)
    if former := with_id(before, host["ID"]):
        _warn_of_lost_services(former, host)
        _warn_of_changed_names(former, host)
    acl.show(host, lambda shown, _: printer.written(shown))


def _warn_of_lost_services(former: HostAnswer, host: HostAnswer) -> None:
    """Name the services that an update has removed. Somebody who means to add a service easily names only that one."""
    if not (lost := [service for service in former["Services"] if service not in host["Services"]]):
        return
    flags = [f"-service={service}" for service in (*lost, *host["Services"])]
    for flag, member in NAME_MEMBERS.items():
        if names := [name for name in former.get(member, ()) if name.partition("=")[0] in lost]:
            flags += [f"-{flag}={name}" for name in (*names, *host.get(member, ()))]
    complain(f"Warning: this has removed {', '.join(lost)} from the host, because -service replaces the whole list.")
    if host["Joined"]:
        complain(
            "A removed service gets no new leaf, so it breaks when its leaf expires or its root is withdrawn.\n"
            "While the workload agent of the host still has that service, the host counts as failing."
        )
    command = shlex.join(["caserver", "hosts", "update", host.get("Name") or host["ID"], *flags])
    complain(f"To keep {', '.join(lost)}, run:\n    {with_own_flags(command)}")


def _warn_of_changed_names(former: HostAnswer, host: HostAnswer) -> None:
    """Warn if the leaves of a host lose a name, or get their new names late."""
    if not former["Joined"] or leaf_names(former) == leaf_names(host):
        return
    if any(not machine["Release"] for machine in host.get("Machines", [])[:1]):
        complain(
            "Warning: the host's agent is older than release 0.3.0; it follows at its next renewal, or its upgrade"
        )
    if lost := [name for name in leaf_names(former) if name not in leaf_names(host)]:
        complain(f"Warning: the host has lost {', '.join(lost)}; clients that connect there refuse its next leaves")


def delete_host(acl: ACL, host_id: str, printer: HostPrinter) -> None:
    """Delete a host, and say what its machine can still do."""
    may_rejoin = acl.parsed.switch("rejoin")
    host = None
    is_missing = False
    with suppress(CommandFailed):  # the deletion reports the reason
        host = with_id(read_hosts(acl), host_id)
        is_missing = host is None
    notes = _after_deletion(host, host_id, may_rejoin=may_rejoin)
    acl.delete(HOSTS, host_id, printer, is_missing=is_missing, query=_REJOIN if may_rejoin else None, notes=notes)


def _after_deletion(host: HostAnswer | None, host_id: str, *, may_rejoin: bool) -> list[str]:
    """Say what the machine of a deleted host can still do. ``host`` is None if nothing is known about it."""
    machine = host["Name"] if host and "Principal" in host else ""
    if machine and may_rejoin:
        return ["the machine can join again with a JWT. Its former leaves stay valid until they expire."]
    readmit, revoke = with_own_flags(f"caserver readmit {machine}"), with_own_flags(f"caserver revoke -host={host_id}")
    found = [f"the machine is barred. To let it join again, run: {readmit}"] if machine else []
    if host is None or host["Joined"]:
        leaves = "its leaves" if host else "if the host had joined, its leaves"
        found.append(f"{leaves} stay valid until they expire. If it was stolen, run: {revoke}")
    return found


def list_hosts(acl: ACL, printer: HostPrinter) -> None:
    """Show the hosts."""
    lists_all = acl.parsed.switch("all") or acl.parsed.switch(DETAILED.name)
    acl.show_list(
        read_hosts(acl),
        lambda hosts, _: printer.hosts(hosts),
        lambda hosts: host_listing(hosts, acl.now, lists_all=lists_all),
    )


def _read_host(acl: ACL) -> None:
    host_id = selected_id(acl).lower()
    if not (found := with_id(read_hosts(acl), host_id)):
        raise CommandFailed(f'No host has the ID "{host_id}"; `caserver hosts` shows names and IDs')
    acl.show(found, lambda host, _: _PLAIN.details(host, acl.now))


def _silent_for(acl: ACL) -> float:
    text = acl.parsed.text("silent-for")
    if (seconds := acl.parsed.seconds("silent-for")) >= _SILENT_MIN:
        return seconds
    raise UsageError(f'invalid -silent-for "{text}": give at least 2h, such as 30d')


def prune_hosts(acl: ACL, printer: HostPrinter) -> None:
    """Delete the hosts that have been silent for the time of -silent-for."""
    seconds, status = _silent_for(acl), acl.ask(_LISTING, routes.GET_ACL_HOSTS_STATUS)
    before = datetime.fromisoformat(status["Time"]).timestamp() - seconds  # the clock of this machine may be wrong
    hosts = [
        each
        for each in (read_hosts(acl) if status["Silent"] else ())
        if each["Joined"]
        and "KeptUntil" not in each
        and datetime.fromisoformat(each.get("LastProofTime", each["CreateTime"])).timestamp() < before
    ]
    counted = f"{len(hosts)} of {status['Joined']} hosts"
    is_dry_run = acl.parsed.switch("dry-run")

    def report(text: str) -> None:
        show_data(acl.parsed, {"Hosts": hosts, "DryRun": is_dry_run}, lambda _: text)

    if not hosts:
        return report(f"No host was silent for {acl.parsed.text('silent-for')}")
    rows = [
        (each["ID"], each.get("Name", ""), ", ".join(each["Services"]), printer.time(each.get("LastProofTime", "")))
        for each in hosts
    ]
    if acl.parsed.text("format") != "json":
        say(table([("ID", "Name", "Services", printer.last_login), *rows]))
    if status["Doubt"] and not acl.parsed.switch("force"):
        raise CommandFailed(
            f"Nothing was deleted: {status['Doubt']}\n"
            "Check the clock, and try again in half an hour. Only if these hosts are gone for sure, add -force"
        )
    if is_dry_run:
        return report(f"Would delete {counted}. Nothing was changed")
    for done, each in enumerate(hosts):
        failure = Phrase("Error after deleting {done} of these hosts; repeat the command", done=done)
        acl.ask(failure, routes.DELETE_ACL_HOST_BY_ID.of(each["ID"]), query=_REJOIN if "Principal" in each else None)
    by_jwt = ", unless it joins with a JWT" if any("Principal" in each for each in hosts) else ""
    return report(f"Deleted {counted}. A machine that returns needs a new join string{by_jwt}")


_SELECT = (
    Flag("id", "ID of the host. A unique prefix is enough.", kind=Kind.WORD),
    Flag("name", "Name of the host.", kind=Kind.WORD),
)
_HOST = Subject("HOST", "the name or the ID of the host, as `caserver hosts` shows them", ("name", "id"))
NAME_FLAGS = name_flags("If the host has several services, write SERVICE=NAME.")

COMMANDS = (
    acl_command(
        "hosts delete",
        "Delete a host with its tokens, or end an unused join string. The certificates of the host stay valid until they expire. "
        "If the host has joined with a JWT, its machine is barred until `caserver readmit`. Until then, `invite -ensure` "
        "also refuses the name of any host that had joined.",
        "hosts delete web-1",
        lambda acl: delete_host(acl, selected_id(acl), _PLAIN),
        *_SELECT,
        Flag(
            "rejoin",
            "Bar neither the machine nor the name, as after the machine was installed anew. It then joins again with its JWT, or "
            "after `invite -ensure`.",
            Takes.NOTHING,
        ),
        FORMAT[0],
        subject=_HOST,
    ),
    acl_command(
        "hosts",
        "List the hosts with their services and states, as in `caserver holders`. Failing hosts come first. "
        "The list includes invited hosts that have not joined yet.",
        "hosts",
        partial(list_hosts, printer=_PLAIN),
        Flag(
            "all",
            "Also list the machines that have vanished or left, instead of counting them.",
            Takes.NOTHING,
            needs_short_name=True,
        ),
        DETAILED,
        FORMAT[0],
    ),
    acl_command(
        "hosts read",
        "Show all details of one host, with its problems and their remedies. The host itself reports Label and Release, "
        "so a thief can forge these two.",
        "hosts read web-1",
        _read_host,
        *_SELECT,
        FORMAT[0],
        subject=_HOST,
    ),
    acl_command(
        "hosts prune",
        "Delete the hosts that have not logged in for some time. A running workload agent logs in every half hour. After "
        "an outage or with a wrong clock, all hosts look silent, so the command refuses until another host has logged in. "
        "`invite -ensure` then refuses the names of the deleted hosts until `caserver readmit`.",
        "hosts prune -silent-for=720h -dry-run",
        partial(prune_hosts, printer=_PLAIN),
        Flag("silent-for", "Time since the last login: at least 2h.", placeholder="duration", kind=Kind.DURATION),
        Flag("dry-run", "Only list the silent hosts.", Takes.NOTHING),
        Flag("force", "Delete these hosts even if no other host shows that logins work.", Takes.NOTHING),
        FORMAT[0],
    ),
    acl_command(
        "hosts update",
        "Change the services or names of a host. This also works before the host has joined. Fields without a flag stay as they are. Leaves with a removed service or name stay valid until "
        "they expire.",
        "hosts update web-1 -service=web -service=db",
        partial(update_host, printer=_PLAIN),
        *_SELECT,
        Flag(
            "service",
            "Service of the host. Name all services, because the new list replaces the former list.",
            Takes.VALUES,
            kind=Kind.SERVICE,
        ),
        *NAME_FLAGS,
        Flag("new-name", "Name that the host gets.", placeholder="name", kind=Kind.WORD),
        DESCRIPTION,
        FORMAT[0],
        subject=_HOST,
    ),
)
