"""``caserver acl join-token`` and ``caserver acl host``."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from caserver.cli.acl import ACL, DESCRIPTION, FORMAT, OUT, Document, acl_command, go_time
from caserver.cli.flags import CommandFailed, Flag, Kind, Takes, UsageError
from caserver.cli.login import labelled
from caserver.cli.names import given_names, name_flags
from caserver.cli.output import complain, say, table, warn
from caserver.common.text.fields import go_duration

_SILENT_MIN = 2 * 3600  # seconds; a short outage must not make a running host look gone
_LISTING = "Failed to retrieve the list of hosts"


def _leaf_names(host: Document) -> list[str]:
    return [*host.get("DNSNames", ()), *host.get("IPAddresses", ())]


def _host_rows(host: Document) -> list[tuple[str, object]]:
    rows: list[tuple[str, object]] = [("Description", host["Description"]), ("Services", ", ".join(host["Services"]))]
    if names := _leaf_names(host):
        rows.append(("Leaf Names", ", ".join(names)))
    if not host["Joined"]:
        rows.append(("Join Until", go_time(host.get("ExpirationTime", ""))))
        return [*rows, ("Uses Left", host["Uses"])] if "Uses" in host else rows
    rows.append(("Last Proof", go_time(host.get("LastProofTime", ""))))
    rows += [("Joined With", host["JoinedWith"])] if "JoinedWith" in host else []
    machines = host.get("Machines", [])
    for each in machines[:1]:
        rows += [(name, each[name]) for name in ("Address", "Label", "Release") if each[name]]
    for each in machines[1:]:
        rows.append(("Same Key On", f"{each['Address']} at {go_time(each['LastProofTime'])} {each['Label']}".rstrip()))
    rows += [("Last Contact", go_time(host["LastContact"]))] if "LastContact" in host else []
    for each in host.get("Problems", ()):
        risk = f"; {each['Risk']} (breaks by {go_time(each['BreaksAt'])})" if each["Risk"] else ""
        text = f"{each['Service']}: {each['Reason']}: {each['Problem']}{risk}"
        rows += [("Fails" if each["IsFailing"] else "Behind", text), ("Remedy", each["Remedy"])]
    return rows


def _members(host: Document, *names: str) -> list[tuple[str, object]]:
    return [(name, host[name]) for name in names if name in host]


def _host_text(host: Document, _meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    proxies = ", ".join(f"{service}-sidecar-proxy" for service in host["Services"])
    return labelled([*_members(host, "ID", "Name", "JoinToken", "Join"), *_host_rows(host), ("Also Allows", proxies)])


def _hosts_text(hosts: Iterable[Document], _meta: bool) -> str:  # noqa: FBT001
    return "".join(
        f"{each['ID']}:\n{labelled([*_members(each, 'Name'), *_host_rows(each)], indent='   ')}" for each in hosts
    )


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


def _create_join_token(acl: ACL) -> None:
    # Imported here because they load slowly.
    from msgspec.structs import replace  # noqa: PLC0415

    from caserver.common.join_string import is_server, parse_join  # noqa: PLC0415

    document, servers = _join_token_request(acl), tuple(acl.parsed.texts("server"))
    if wrong := [each for each in servers if not is_server(each)]:
        raise CommandFailed(
            f'Invalid -server "{wrong[0]}": give the host and port of HTTPS, such as ca.example.com:8501'
        )

    def request() -> Document:
        host: Document = acl.call("Failed to create the join token", "PUT", "join-token", document=document)
        if "Join" not in host and (servers or "out" in acl.parsed.given):
            acl.call("Failed to delete the join token", "DELETE", "host", host["ID"])
            raise CommandFailed(
                "This server makes no join strings: it has no HTTPS, or an older release\n"
                "Set tls { auto = true } there, or use the JoinToken that this command prints without -out and -server"
            )
        if servers:
            host["Join"] = replace(parse_join(host["Join"]), servers=servers, fixed=True).reveal()
            _warn_of_names(servers, {each.lower().rstrip(".") for each in host.get("ServerNames", ())})
        _warn_of_owners(host)
        return host

    acl.create(request, _host_text, "Join", "JoinToken")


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
    found = [each["ID"] for each in acl.call(failure, "GET", "hosts") if each.get("Name", "").lower() == name.lower()]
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
    before = acl.call(_LISTING, "GET", "hosts") if document.keys() & {"DNSNames", "IPAddresses"} else []
    host = acl.call(f'Error updating host "{host_id}"', "PUT", "host", host_id, document=document)
    acl.show(host, _host_text)
    _warn_of_owners(host)
    former = [name for each in before if each["ID"] == host["ID"] and each["Joined"] for name in _leaf_names(each)]
    if before and former != _leaf_names(host) and any(not each["Release"] for each in host.get("Machines", [])[:1]):
        complain(
            "Warning: the host's agent is older than release 0.3.0; it follows at its next renewal, or its upgrade"
        )
    if lost := [each for each in former if each not in _leaf_names(host)]:
        complain(f"Warning: the host has lost {', '.join(lost)}; clients that connect there refuse its next leaves")


def _delete_host(acl: ACL) -> None:
    host_id = _host_id(acl)
    acl.delete("host", host_id)
    complain(
        "Note: if the host had joined, its leaves stay valid until they expire. If it was stolen, run: "
        f"caserver connect ca revoke -host={host_id}"
    )


def _list_hosts(acl: ACL) -> None:
    acl.show(acl.call(_LISTING, "GET", "hosts"), _hosts_text)


def _silent_for(acl: ACL) -> float:
    text = acl.parsed.text("silent-for")
    try:
        if (seconds := go_duration(text)) >= _SILENT_MIN:
            return seconds
    except ValueError:
        pass
    raise UsageError(f'invalid -silent-for "{text}": give at least 2h, such as 720h for 30 days')


def _prune_hosts(acl: ACL) -> None:
    seconds, status = _silent_for(acl), acl.call(_LISTING, "GET", "hosts", "status")
    before = datetime.fromisoformat(status["Time"]).timestamp() - seconds  # the clock of this machine may be wrong
    hosts = [
        each
        for each in (acl.call(_LISTING, "GET", "hosts") if status["Silent"] else ())
        if each["Joined"] and datetime.fromisoformat(each.get("LastProofTime", each["CreateTime"])).timestamp() < before
    ]
    counted = f"{len(hosts)} of {status['Joined']} hosts"
    if not hosts:
        return say(f"No host was silent for {acl.parsed.text('silent-for')}")
    rows = [
        (each["ID"], each.get("Name", ""), ", ".join(each["Services"]), go_time(each.get("LastProofTime", "")))
        for each in hosts
    ]
    say(table([("ID", "Name", "Services", "Last Proof"), *rows]))
    if status["Doubt"] and not acl.parsed.switch("force"):
        raise CommandFailed(
            f"Nothing was deleted: {status['Doubt']}\n"
            "Check the clock, and try again in half an hour. If these hosts are gone for sure, add -force"
        )
    if acl.parsed.switch("dry-run"):
        return say(f"Would delete {counted}. Nothing was changed")
    for done, each in enumerate(hosts):
        acl.call(f"Error after deleting {done} of these hosts; repeat the command", "DELETE", "host", each["ID"])
    return say(f"Deleted {counted}. A machine that returns needs a new join string")


_SELECT = (
    Flag("id", "ID of the host. A unique prefix is enough.", kind=Kind.WORD),
    Flag("name", "Name of the host.", kind=Kind.WORD),
)
_NAMES = name_flags("If the host has several services, write SERVICE=NAME.")

COMMANDS = (
    acl_command(
        "invite",
        "Create a token with which one host can join, or several with -uses. The line Join has it together with the servers "
        "and their CA, for `caserver workload -join-file`. The host then gets tokens for its services with its own key.",
        "invite -service=web -service=db -host-name=web-1 -out=web.join",
        _create_join_token,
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
            "Fixed address at which the host reaches HTTPS. By default, it follows the list of servers.",
            Takes.VALUES,
            "host:port",
            kind=Kind.ADDRESS,
        ),
        OUT,
        FORMAT[0],
    ),
    acl_command(
        "hosts delete",
        "Delete a host with its tokens, or a join token. The certificates of the host stay valid until they expire.",
        "hosts delete -name=web-1",
        _delete_host,
        *_SELECT,
    ),
    acl_command(
        "hosts",
        "List the hosts with their services that fail or are behind, and the join tokens that were not used yet. "
        "Label and Release are what a host says of itself.",
        "hosts",
        _list_hosts,
        FORMAT[0],
    ),
    acl_command(
        "hosts prune",
        "Delete the hosts that have not logged in for some time; a running agent does so every half hour. It refuses while "
        "no other host shows that logins work, as after an outage or with a wrong clock.",
        "hosts prune -silent-for=720h -dry-run",
        _prune_hosts,
        Flag("silent-for", "Time since the last login: at least 2h.", placeholder="duration", kind=Kind.DURATION),
        Flag("dry-run", "Only list these hosts.", Takes.NOTHING),
        Flag("force", "Delete them even if no other host shows that logins work.", Takes.NOTHING),
    ),
    acl_command(
        "hosts update",
        "Change a host or a join token. Fields without a flag stay as they are. Leaves with a removed service or name stay valid until "
        "they expire.",
        "hosts update -name=web-1 -service=web -service=db",
        _update_host,
        *_SELECT,
        Flag(
            "service",
            "Service of the host. Name all of them: they replace the former ones.",
            Takes.VALUES,
            kind=Kind.SERVICE,
        ),
        *_NAMES,
        Flag("new-name", "Name that the host gets.", placeholder="name", kind=Kind.WORD),
        DESCRIPTION,
        FORMAT[0],
    ),
)
