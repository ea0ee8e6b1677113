"""``caserver invite``: the join string of a new host, or the machine string of an auth method."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Iterable
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, cast

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, acl_command
from caserver.cli.access.hosts import NAME_FLAGS
from caserver.cli.access.new_secrets import OUT, NewSecret, deliver, undelivered
from caserver.cli.calls import routes
from caserver.cli.calls.api import CallFailed
from caserver.cli.files.standard_streams import STANDARD_OUTPUT
from caserver.cli.frame.failures import Action, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes, UsageError
from caserver.cli.frame.names import given_names
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.lists import SHORT_ID, seconds_since, span
from caserver.cli.printers.output import complain, escaped, warn
from caserver.cli.printers.results import conclude
from caserver.errors import ErrorCode

if TYPE_CHECKING:
    from caserver.common.answers.hosts import HostAnswer, InvitationAnswer, InvitationRequest, JoinTokenRequest

_ONLY_JOIN_STRING = {
    "service",
    "host-name",
    "dns",
    "ip",
    "shared",
    "description",
    "uses",
    "ttl",
    "out",
    "ensure",
}  # flags


class InvitePrinter:
    """Shows a new invitation."""

    def invitation(self, host: HostAnswer) -> str:
        """Return the secret alone, so that a script can take it from standard output. With -out, the host has none."""
        invited = host.get("Name") or f"the host {host['ID'][:SHORT_ID]}"
        if host.get("Uses", 1) > 1:
            invited = f"{host['Uses']} hosts"
        return host.get("Join") or host.get("JoinToken") or f"Invited {invited} to run {', '.join(host['Services'])}."


class _Ensured(TypedDict):
    """The JSON of -ensure."""

    Changed: bool
    Barred: bool
    Host: HostAnswer


def _settings(acl: ACL) -> InvitationRequest:
    if not (services := acl.parsed.texts("service")):
        raise CommandFailed(Phrase("The flag -{flag} is missing", flag="service"))
    document: InvitationRequest = {"Services": services, "Description": acl.parsed.text("description")}
    document = {**document, **given_names(acl.parsed)}
    if lifetime := acl.parsed.text("ttl"):
        document["TTL"] = lifetime
    return document


def _join_token_request(acl: ACL) -> JoinTokenRequest:
    document = cast("JoinTokenRequest", _settings(acl))  # it has two further members
    if "host-name" in acl.parsed.given:  # even if empty: the server judges it
        document["HostName"] = acl.parsed.text("host-name")
    if "uses" in acl.parsed.given:
        try:
            document["Uses"] = int(acl.parsed.text("uses"))
        except ValueError:
            raise UsageError(f'invalid -uses "{acl.parsed.text("uses")}": give the number of hosts') from None
    return document


def invite(acl: ACL, printer: InvitePrinter) -> None:
    """Create a join string, or show a machine string."""
    if "method" in acl.parsed.given:
        _show_machine_string(acl)
    elif acl.parsed.switch("ensure"):
        _ensure(acl, printer)
    else:
        _create_join_token(acl, printer)


def _show_machine_string(acl: ACL) -> None:
    if others := sorted(acl.parsed.given.keys() & _ONLY_JOIN_STRING):
        raise UsageError(
            f"-method cannot be used with {'a host name' if others[0] == 'host-name' else '-' + others[0]}, because "
            "binding rules give each machine its services, and its JWT gives its name"
        )
    method, servers = acl.parsed.text("method"), tuple(map(_checked_server, acl.parsed.texts("server")))
    if not method:
        raise UsageError("-method is empty; `caserver auth-methods` lists the auth methods")
    found = acl.ask(Action("get the machine string"), routes.GET_ACL_MACHINE_STRING_BY_NAME.of(method))
    if servers:
        found["Join"] = _with_servers(found["Join"], servers)
        _warn_of_names(servers, {each.lower().rstrip(".") for each in found["ServerNames"]})
    warn(found["Warnings"])
    acl.show(found, lambda each, _: each["Join"])
    if acl.parsed.text("format") != "json":
        complain(
            "This machine string has no secret, and does not expire. Give it to `caserver install -join-file`, "
            "with -jwt-command or -jwt-file."
        )


def _create_join_token(acl: ACL, printer: InvitePrinter) -> None:
    document, servers = _join_token_request(acl), tuple(map(_checked_server, acl.parsed.texts("server")))

    def request() -> NewSecret[HostAnswer]:
        host = acl.ask(Action("create the join token"), routes.PUT_ACL_JOIN_TOKEN, body=document)
        return _completed(acl, host, servers)

    created = deliver(acl, request, lambda host, _: printer.invitation(host))
    if acl.parsed.text("format") != "json":
        complain(_next_steps(created, acl.parsed.text("out")))


class _HasJoined(Exception):
    """Ends the delivery of a join string that is not needed, so that the file of -out stays as it is."""

    def __init__(self, answer: InvitationAnswer) -> None:
        self.answer = answer


def _ensure(acl: ACL, printer: InvitePrinter) -> None:
    name = acl.parsed.text("host-name")
    if not name:
        raise UsageError("-ensure needs the name of the host, as in: caserver invite web-1 -ensure -service=web")
    if "uses" in acl.parsed.given:
        raise UsageError("-ensure is for one host; leave out -uses")
    document = _settings(acl)
    servers = tuple(map(_checked_server, acl.parsed.texts("server")))

    def request() -> NewSecret[_Ensured]:
        answer = _ask_for_invitation(acl, name, document)
        if answer["Host"]["Joined"]:
            raise _HasJoined(answer)
        new = _completed(acl, answer["Host"], servers)
        whole = _ensured(new.document, is_changed=True)
        return NewSecret(whole, _ensured(new.public, is_changed=True), new.secret, new.undelivered, new.may_replace)

    try:
        created = deliver(acl, request, lambda result, _: printer.invitation(result["Host"]))
    except _HasJoined as joined:
        _show_joined(acl, joined.answer)
        return
    if acl.parsed.text("format") != "json":
        complain(_next_steps(created["Host"], acl.parsed.text("out")))


def _ask_for_invitation(acl: ACL, name: str, document: InvitationRequest) -> InvitationAnswer:
    """If the name is barred, print that as JSON, too: a playbook must tell it from other failures."""
    try:
        return acl.ask(Action("invite the host"), routes.PUT_ACL_INVITATION_BY_NAME.of(name), body=document)
    except CallFailed as exc:
        if exc.cause.code is ErrorCode.NAME_BARRED:
            conclude(acl.parsed, {"Changed": False, "Barred": True})
        raise


def _ensured(host: HostAnswer, *, is_changed: bool) -> _Ensured:
    return {"Changed": is_changed, "Barred": False, "Host": host}


def _show_joined(acl: ACL, answer: InvitationAnswer) -> None:
    """Use standard error for the text, because a script takes standard output for a join string."""
    host = answer["Host"]
    warn(host.get("Warnings", []))
    conclude(acl.parsed, _ensured(host, is_changed=answer["Changed"]))
    if acl.parsed.text("format") != "json":
        name = host["Name"]
        granted = ", ".join((*host["Services"], *host.get("DNSNames", ()), *host.get("IPAddresses", ())))
        outcome = f"It now has: {granted}." if answer["Changed"] else "Nothing has changed."
        complain(
            f"{name} has joined, so it needs no join string. {outcome}\n"
            "If its agent reports a lost key, follow the advice in the log of that agent.\n"
            f"If its machine was installed anew, first run: {with_own_flags(f'caserver hosts delete -name={name} -rejoin')}"
        )


def _completed(acl: ACL, host: HostAnswer, servers: tuple[str, ...]) -> NewSecret[HostAnswer]:
    """Return a new invitation with the servers of -server. If it lacks a join string that the flags need, delete it."""
    if "Join" not in host and (servers or "out" in acl.parsed.given):
        acl.ask(Action("delete the join token"), routes.DELETE_ACL_HOST_BY_ID.of(host["ID"]))
        raise CommandFailed(
            "This server makes no join strings: it has no HTTPS, or an older release\n"
            "Set tls { auto = true } there, or use the JoinToken that this command prints without -out and -server"
        )
    if servers:
        host["Join"] = _with_servers(host["Join"], servers)
        _warn_of_names(servers, {each.lower().rstrip(".") for each in host.get("ServerNames", ())})
    warn([*host.get("Warnings", []), *_about_own_certificate(host.get("Join", ""))])
    return _new_invitation(host)


def _about_own_certificate(join: str) -> list[str]:
    """Return a warning if the field for the fingerprints is empty. The parser of the string loads slowly."""
    if join.split("/")[2:3] != [""]:
        return []
    remedy = "unless the host trusts its CA, give that CA in -ca-file of `caserver install` or `caserver workload`"
    return [f"the servers have your own HTTPS certificate; {remedy}"]


def _new_invitation(host: HostAnswer) -> NewSecret[HostAnswer]:
    public = host.copy()
    public.pop("JoinToken", "")
    join = public.pop("Join", "")
    name = escaped(host["ID"])
    subject = f"join {'string' if join else 'token'} for the host {name}"
    message = undelivered(subject, "Delete it with: " + with_own_flags(f"caserver hosts delete -id={name}"))
    return NewSecret(host, public, join, message, lambda _, data: _is_join_string(data))


def _is_join_string(data: bytes) -> bool:
    from caserver.common.join_string import parse_join  # noqa: PLC0415 - loads slowly, and only -out needs it

    try:
        return bool(parse_join(data.decode())) and len(data.split()) == 1
    except ValueError:
        return False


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


def _next_steps(host: HostAnswer, out: str) -> str:
    out = "" if out == STANDARD_OUTPUT else out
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


def _warn_of_names(servers: Iterable[str], certified: set[str]) -> None:
    for name in (each.rpartition(":")[0].strip("[]") for each in servers):
        if certified and name.lower().rstrip(".") not in certified:
            complain(
                f'Warning: the HTTPS certificate of this server is not valid for "{name}", so the host may refuse it. '
                "Add the name to tls.names on every server, and reload them"
            )


COMMANDS = (
    acl_command(
        "invite",
        "Create the join string with which a new host joins. The string contains a secret, the addresses of the servers, "
        "and the fingerprint of their CA. Give it to `caserver install -join-file` on the host. After the join, the host "
        "logs in with a key of its own.\n\n"
        "With -method, print a machine string instead. It has no secret: any number of machines join with it, each with a "
        "JWT of its platform. See `caserver help machines`.",
        "invite web-1 -service=web -service=db -out=web-1.join",
        partial(invite, printer=InvitePrinter()),
        Flag(
            "service", "Service that runs on the host. Also allows NAME-sidecar-proxy.", Takes.VALUES, kind=Kind.SERVICE
        ),
        Flag(
            "host-name",
            "Name of the host in lists and commands. With -uses, each host gets a suffix.",
            placeholder="name",
            kind=Kind.WORD,
        ),
        *NAME_FLAGS,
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
        Flag(
            "ensure",
            "Make the command safe to repeat, as in a playbook. A host that has joined gets no join string, but exactly "
            "these services, names and description. An unused join string is replaced. The name of a revoked, deleted or "
            "renamed host is refused until `caserver readmit`. The JSON has Changed, Barred and Host.",
            Takes.NOTHING,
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
)
