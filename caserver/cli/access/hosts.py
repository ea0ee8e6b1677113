"""``caserver invite`` and ``caserver hosts``."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, OUT, Document, acl_command, go_time
from caserver.cli.access.host_texts import host_details, host_listing, host_text, hosts_text, last_login, leaf_names
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes, UsageError
from caserver.cli.frame.names import given_names, name_flags
from caserver.cli.frame.style import is_released
from caserver.cli.printers.lists import DETAILED, SHORT_ID, seconds_since, span
from caserver.cli.printers.output import complain, emit, table, warn
from caserver.cli.printers.results import show_data

_SILENT_MIN = 2 * 3600  # seconds; a short outage must not make a running host look gone
_ONLY_JOIN_STRING = {"service", "host-name", "dns", "ip", "shared", "description", "uses", "ttl", "out"}  # flags
_REJOIN = {"rejoin": "true"}
_LISTING = "Failed to retrieve the list of hosts"


def _given(acl: ACL, **members: str) -> Document:
    """Return the members whose flags were given, even if empty: the server judges them."""
    return {member: acl.parsed.text(flag) for member, flag in members.items() if flag in acl.parsed.given}


def _join_token_request(acl: ACL) -> Document:
    if not (services := acl.parsed.texts("service")):
        raise CommandFailed("Missing required '-service' flag")
    document: Document = {"Services": services, "Description": acl.parsed.text("description")}
    document |= _given(acl, HostName="host-name") | given_names(acl.parsed)
    if lifetime := acl.parsed.text("ttl"):
        document["TTL"] = lifetime
    if "uses" in acl.parsed.given:
        try:
            document["Uses"] = int(acl.parsed.text("uses"))
        except ValueError:
            raise UsageError(f'invalid -uses "{acl.parsed.text("uses")}": give the number of hosts') from None
    return document


def _invite(acl: ACL) -> None:
    (_show_machine_string if "method" in acl.parsed.given else _create_join_token)(acl)


def _show_machine_string(acl: ACL) -> None:
    if others := sorted(acl.parsed.given.keys() & _ONLY_JOIN_STRING):
        raise UsageError(
            f"-method cannot be used with {'a host name' if others[0] == 'host-name' else '-' + others[0]}, because "
            "binding rules give each machine its services, and its JWT gives its name"
        )
    method, servers = acl.parsed.text("method"), tuple(map(_checked_server, acl.parsed.texts("server")))
    if not method:
        raise UsageError("-method is empty; `caserver auth-methods` lists the auth methods")
    found = acl.call("Failed to get the machine string", "GET", "machine-string", method)
    if servers:
        found["Join"] = _with_servers(found["Join"], servers)
        _warn_of_names(servers, {each.lower().rstrip(".") for each in found["ServerNames"]})
    _warn_of_owners(found)
    acl.show(found, lambda each, _: each["Join"])
    if acl.parsed.text("format") != "json":
        complain(
            "This machine string has no secret, and does not expire. Give it to `caserver install -join-file`, "
            "with -jwt-command or -jwt-file."
        )


def _create_join_token(acl: ACL) -> None:
    document, servers = _join_token_request(acl), tuple(map(_checked_server, acl.parsed.texts("server")))

    def request() -> Document:
        host: Document = acl.call("Failed to create the join token", "PUT", "join-token", document=document)
        if "Join" not in host and (servers or "out" in acl.parsed.given):
            acl.call("Failed to delete the join token", "DELETE", "host", host["ID"])
            raise CommandFailed(
                "This server makes no join strings: it has no HTTPS, or an older release\n"
                "Set tls { auto = true } there, or use the JoinToken that this command prints without -out and -server"
            )
        if servers:
            host["Join"] = _with_servers(host["Join"], servers)
            _warn_of_names(servers, {each.lower().rstrip(".") for each in host.get("ServerNames", ())})
        _warn_of_owners(host)
        created.update(host)
        return host

    created: Document = {}
    acl.create(request, host_text if is_released() else _invitation, "Join", "JoinToken")
    if not is_released() and acl.parsed.text("format") != "json":
        complain(_next_steps(created, acl.parsed.text("out")))


def _checked_server(address: str) -> str:
    from caserver.common.join_string import is_server  # noqa: PLC0415 - loads slowly, and only -server needs it

    if not is_server(address):
        raise CommandFailed(
            f'Invalid -server "{address}": give the host and port of HTTPS, such as ca.example.com:8501'
        )
    return address


def _with_servers(join: str, servers: tuple[str, ...]) -> str:
    from msgspec.structs import replace  # noqa: PLC0415 - as above

    from caserver.common.join_string import parse_invitation  # noqa: PLC0415

    return replace(parse_invitation(join), servers=servers, fixed=True).reveal()


def _invitation(host: Document, _meta: bool) -> str:  # noqa: FBT001
    """Return the secret alone, so that a script can take it from standard output. With -out, the host has none."""
    invited = host.get("Name") or f"the host {host['ID'][:SHORT_ID]}"
    if host.get("Uses", 1) > 1:
        invited = f"{host['Uses']} hosts"
    return str(host.get("Join") or host.get("JoinToken") or f"Invited {invited} to run {', '.join(host['Services'])}.")


def _next_steps(host: Document, out: str) -> str:
    lifetime = span(seconds_since(host["CreateTime"], datetime.fromisoformat(host["ExpirationTime"])) or 0)
    limits = f"works {host['Uses']} times" if host.get("Uses", 1) > 1 else "works once"
    file = Path(out).name or f"{host.get('Name') or host['Services'][0]}.join"
    if "Join" not in host:
        return (
            f"This join token {limits}, within {lifetime}. It lacks the addresses of the servers, because they have no "
            f"HTTPS.\nSave it on the host as {file}, and give the host both -join-file and -http-addr: caserver workload -h"
        )
    if not out and _is_piped():  # as to `ssh HOST caserver install`, which is the next step already
        return f"This join string {limits}, within {lifetime}."
    commands = (
        shlex.join(["caserver", "install", f"-join-file={file}", f"-service={each}", f"-out=/run/caserver/{each}"])
        for each in host["Services"]
    )
    first = f"The join string in {out}" if out else "This join string"
    then = "Copy the file to the host" if out else f"Save it on the host as {file}"
    return "\n    ".join((f"{first} {limits}, within {lifetime}.\n{then}, and run there as root:", *commands))


def _is_piped() -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode)
    except OSError:  # a stream in memory
        return False


def _warn_of_owners(host: Document) -> None:
    warn(host.get("Warnings", []))


def _warn_of_names(servers: Iterable[str], certified: set[str]) -> None:
    for name in (each.rpartition(":")[0].strip("[]") for each in servers):
        if certified and name.lower().rstrip(".") not in certified:
            complain(
                f'Warning: the HTTPS certificate of this server is not valid for "{name}", so the host may refuse it. '
                "Add the name to tls.names on every server, and reload them"
            )


def _host_id(acl: ACL) -> str:
    """Return the ID of the host that -id or -name selects."""
    failure, flags = "Error determining host ID", {"id", "name"} & acl.parsed.given.keys()
    if len(flags) > 1:
        raise UsageError("give either -id or -name")
    if given := acl.parsed.text("id"):
        return acl.full_id(failure, "host", given)
    if not (name := acl.parsed.text("name")):
        raise CommandFailed("Must specify the -id parameter, or -name")
    hosts = acl.call(failure, "GET", "hosts")
    found = [each["ID"] for each in hosts if each.get("Name", "").lower() == name.lower()]
    if not (found or is_released()) and len(name) >= SHORT_ID:  # a missing host "db" must not select the ID db31...
        found = [each["ID"] for each in hosts if each["ID"].startswith(name.lower())]
    if not found:
        raise CommandFailed(f'{failure}: no host has the name "{name}"; `caserver acl host list` shows names and IDs')
    if len(found) > 1:
        raise CommandFailed(f'{failure}: several hosts have the name "{name}"; give one -id: {", ".join(found)}')
    return str(found[0])


def _update_host(acl: ACL) -> None:
    document = _given(acl, Name="new-name", Description="description") | given_names(acl.parsed)
    if services := acl.parsed.texts("service"):
        document["Services"] = services
    if not document:
        raise UsageError("give -service, -dns, -ip, -new-name or -description")
    host_id = _host_id(acl)
    compared = {"DNSNames", "IPAddresses", *(() if is_released() else ("Services",))}
    before = acl.call(_LISTING, "GET", "hosts") if document.keys() & compared else []
    host = acl.call(f'Error updating host "{host_id}"', "PUT", "host", host_id, document=document)
    acl.show(host, host_text)
    _warn_of_owners(host)
    if former := next((known for known in before if known["ID"] == host["ID"]), None):
        if not is_released():
            _warn_of_lost_services(former, host)
        _warn_of_changed_names(former, host)


def _warn_of_lost_services(former: Document, host: Document) -> None:
    """Name the services that an update has removed. Somebody who means to add a service easily names only that one."""
    if not (lost := [service for service in former["Services"] if service not in host["Services"]]):
        return
    flags = [f"-service={service}" for service in (*lost, *host["Services"])]
    for flag, member in (("dns", "DNSNames"), ("ip", "IPAddresses")):
        if names := [name for name in former.get(member, ()) if name.partition("=")[0] in lost]:
            flags += [f"-{flag}={name}" for name in (*names, *host.get(member, ()))]
    complain(f"Warning: this has removed {', '.join(lost)} from the host, because -service replaces the whole list.")
    if host["Joined"]:
        complain(
            "A removed service gets no new leaf, so it breaks when its leaf expires or its root is withdrawn.\n"
            "While the workload agent of the host still has that service, the host counts as failing."
        )
    command = shlex.join(["caserver", "hosts", "update", host.get("Name") or host["ID"], *flags])
    complain(f"To keep {', '.join(lost)}, run:\n    {command}")


def _warn_of_changed_names(former: Document, host: Document) -> None:
    if not former["Joined"] or leaf_names(former) == leaf_names(host):
        return
    if any(not machine["Release"] for machine in host.get("Machines", [])[:1]):
        complain(
            "Warning: the host's agent is older than release 0.3.0; it follows at its next renewal, or its upgrade"
        )
    if lost := [name for name in leaf_names(former) if name not in leaf_names(host)]:
        complain(f"Warning: the host has lost {', '.join(lost)}; clients that connect there refuse its next leaves")


def _delete_host(acl: ACL) -> None:
    host_id = _host_id(acl)
    may_rejoin, found = acl.parsed.switch("rejoin"), None
    with suppress(CommandFailed):  # the deletion reports the reason
        found = [each for each in acl.call("", "GET", "hosts") if each.get("ID") == host_id.lower()]
    machine = next((each["Name"] for each in found or () if "Principal" in each), "")
    acl.delete("host", host_id, _REJOIN if may_rejoin else None, is_missing=found == [])
    if machine and may_rejoin:
        complain("Note: the machine can join again with a JWT. Its former leaves stay valid until they expire.")
        return
    if machine:
        complain(f"Note: the machine is barred. To let it join again, run: caserver readmit {machine}")
    complain(
        "Note: if the host had joined, its leaves stay valid until they expire. If it was stolen, run: "
        f"caserver connect ca revoke -host={host_id}"
    )


def _list_hosts(acl: ACL) -> None:
    lists_all = acl.parsed.switch("all") or acl.parsed.switch(DETAILED.name)
    acl.show_list(
        acl.call(_LISTING, "GET", "hosts"), hosts_text, lambda hosts: host_listing(hosts, acl.now, lists_all=lists_all)
    )


def _read_host(acl: ACL) -> None:
    host_id = _host_id(acl).lower()
    found = [each for each in acl.call(_LISTING, "GET", "hosts") if each["ID"] == host_id]  # no route reads one host
    if not found:
        raise CommandFailed(f'No host has the ID "{host_id}"; `caserver hosts` shows names and IDs')
    acl.show(found[0], lambda host, _: host_details(host, acl.now))


def _silent_for(acl: ACL) -> float:
    text = acl.parsed.text("silent-for")
    if (seconds := acl.parsed.seconds("silent-for")) >= _SILENT_MIN:
        return seconds
    raise UsageError(f'invalid -silent-for "{text}": give at least 2h, such as 30d')


def _prune_hosts(acl: ACL) -> None:
    seconds, status = _silent_for(acl), acl.call(_LISTING, "GET", "hosts", "status")
    before = datetime.fromisoformat(status["Time"]).timestamp() - seconds  # the clock of this machine may be wrong
    hosts = [
        each
        for each in (acl.call(_LISTING, "GET", "hosts") if status["Silent"] else ())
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
        (each["ID"], each.get("Name", ""), ", ".join(each["Services"]), go_time(each.get("LastProofTime", "")))
        for each in hosts
    ]
    if acl.parsed.text("format") != "json":
        emit(table([("ID", "Name", "Services", last_login()), *rows]))
    if status["Doubt"] and not acl.parsed.switch("force"):
        raise CommandFailed(
            f"Nothing was deleted: {status['Doubt']}\n"
            "Check the clock, and try again in half an hour. If these hosts are gone for sure, add -force"
        )
    if is_dry_run:
        return report(f"Would delete {counted}. Nothing was changed")
    for done, each in enumerate(hosts):
        failure = f"Error after deleting {done} of these hosts; repeat the command"
        acl.call(failure, "DELETE", "host", each["ID"], query=_REJOIN if "Principal" in each else None)
    by_jwt = ", unless it joins with a JWT" if any("Principal" in each for each in hosts) else ""
    return report(f"Deleted {counted}. A machine that returns needs a new join string{by_jwt}")


_SELECT = (
    Flag("id", "ID of the host. A unique prefix is enough.", kind=Kind.WORD),
    Flag("name", "Name of the host.", kind=Kind.WORD),
)
_HOST = Subject("HOST", "the name or the ID of the host, as `caserver hosts` shows them", ("name", "id"))
_NAMES = name_flags("If the host has several services, write SERVICE=NAME.")

COMMANDS = (
    acl_command(
        "invite",
        "Create the join string with which a new host joins. The string contains a secret, the addresses of the servers, "
        "and the fingerprint of their CA. Give it to `caserver install -join-file` on the host. After the join, the host "
        "logs in with a key of its own.\n\n"
        "With -method, print a machine string instead. It has no secret: any number of machines join with it, each with a "
        "JWT of its platform. See `caserver help machines`.",
        "invite web-1 -service=web -service=db -out=web-1.join",
        _invite,
        Flag(
            "service", "Service that runs on the host. Also allows NAME-sidecar-proxy.", Takes.VALUES, kind=Kind.SERVICE
        ),
        Flag(
            "host-name",
            "Name of the host in lists and commands. With -uses, each host gets a suffix.",
            placeholder="name",
            kind=Kind.WORD,
        ),
        *_NAMES,
        DESCRIPTION,
        Flag(
            "uses",
            "Number of hosts that may join, as in an autoscaling group. The default is 1.",
            placeholder="number",
            kind=Kind.NUMBER,
        ),
        Flag(
            "ttl",
            "Time in which the host must join: 1m to 24h, with -uses to 2160h. The default is 1h.",
            kind=Kind.DURATION,
        ),
        Flag(
            "server",
            "Fixed address at which the host reaches HTTPS. By default, the host follows the list of servers.",
            Takes.VALUES,
            "host:port",
            kind=Kind.ADDRESS,
        ),
        Flag("method", "Auth method with a MachineClaim, for a machine string.", placeholder="name", kind=Kind.WORD),
        OUT,
        FORMAT[0],
        subject=Subject(
            "HOST",
            "the name that the new host gets in lists and commands",
            ("host-name",),
            is_optional=True,
            see="`caserver hosts` lists the invited hosts, and `caserver hosts delete` ends an invitation.",
        ),
    ),
    acl_command(
        "hosts delete",
        "Delete a host with its tokens, or end an unused join string. The certificates of the host stay valid until they expire. "
        "If the host has joined with a JWT, its machine is barred until you run `caserver readmit`.",
        "hosts delete web-1",
        _delete_host,
        *_SELECT,
        Flag(
            "rejoin",
            "Do not bar the machine, so that it joins again by itself, as after it has lost its key.",
            Takes.NOTHING,
        ),
        FORMAT[0],
        subject=_HOST,
    ),
    acl_command(
        "hosts",
        "List the hosts with their services, state and presence. Failing hosts come first. "
        "The list includes invited hosts that have not joined yet.",
        "hosts",
        _list_hosts,
        Flag(
            "all",
            "Also list the machines that have vanished or left, instead of counting them.",
            Takes.NOTHING,
            is_released=False,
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
        "an outage or with a wrong clock, all hosts look silent, so the command refuses until another host has logged in.",
        "hosts prune -silent-for=720h -dry-run",
        _prune_hosts,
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
        _update_host,
        *_SELECT,
        Flag(
            "service",
            "Service of the host. Name all services, because the new list replaces the former list.",
            Takes.VALUES,
            kind=Kind.SERVICE,
        ),
        *_NAMES,
        Flag("new-name", "Name that the host gets.", placeholder="name", kind=Kind.WORD),
        DESCRIPTION,
        FORMAT[0],
        subject=_HOST,
    ),
)
