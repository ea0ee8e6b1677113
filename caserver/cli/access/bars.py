"""``caserver barred`` and ``caserver readmit``: the machines, subjects and names of hosts that are refused."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL, FORMAT, acl_command
from caserver.cli.access.texts import PLAIN, labelled
from caserver.cli.calls import routes
from caserver.cli.frame.failures import Action, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, UsageError
from caserver.cli.frame.own_flags import typable, with_own_flags
from caserver.cli.printers.lists import DETAILED, SHORT_ID, Listing, by_name, relative, short_ids
from caserver.cli.printers.output import warn
from caserver.cli.printers.results import show_data
from caserver.remedies import run

if TYPE_CHECKING:
    from caserver.common.answers.hosts import BarAnswer, BarRequest


def _bars(acl: ACL) -> list[BarAnswer]:
    return acl.ask(Action("read the barred machines and subjects"), routes.GET_ACL_BARS, query={"names": "true"})


def warn_of_barred_name(acl: ACL, name: str) -> None:
    """Warn that a host has got a barred name. Otherwise only the next run of an automation would show that."""
    with suppress(CommandFailed):  # the host has its name, so the command has succeeded
        bars = [each for each in _bars(acl) if each["Name"].lower() == name.lower() and "ReadmitTime" not in each]
        for bar in bars:
            remedy = run("readmit", bar["ID"] if bars[1:] else name)
            remedy = remedy.given("if no attacker has the machine that had this name")
            problem = f"the name {name} is barred, so `caserver invite -ensure` refuses it"
            warn([f"{problem}; {typable(remedy)}"])


def _title(bar: BarAnswer) -> str:
    return bar["Name"] or bar["Principal"]["Value"]


def _details(bars: list[BarAnswer], _meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    rows = (
        [("Name", each["Name"]), *each["Principal"].items(), ("Barred", PLAIN.time(each["BarTime"]))] for each in bars
    )
    return "".join(f"{each['ID']}:\n{labelled(row, indent='   ')}" for each, row in zip(bars, rows, strict=True))


def _list_bars(acl: ACL) -> None:
    bars = _bars(acl)
    ids = short_ids(each["ID"] for each in bars)

    def listing(found: list[BarAnswer]) -> Listing:
        rows = (
            (_title(each), ids[each["ID"]], each["Principal"]["Issuer"], relative(each["BarTime"], acl.now))
            for each in found
        )
        return Listing(
            ("Machine or Subject", "ID", "Issuer", "Barred"), by_name(rows), "No machine or subject is barred."
        )

    acl.show_list([each for each in bars if "ReadmitTime" not in each], _details, listing)


def _bar_name(acl: ACL) -> None:
    if acl.parsed.text("method") or acl.parsed.text("value") or not acl.parsed.text("host-name"):
        raise UsageError("give -host-name alone, as in: caserver barred add -host-name=web-1")
    request: BarRequest = {"HostName": acl.parsed.text("host-name")}
    acl.ask(Action("bar it"), routes.PUT_ACL_BAR, body=request)
    text = "`caserver invite -ensure` refuses this name. If its host has valid leaves, `caserver revoke -service` ends those of each service."
    show_data(acl.parsed, {**request, "Barred": True}, lambda found: f"Barred {found['HostName']}. {text}")


def _add_bar(acl: ACL) -> None:
    if "host-name" in acl.parsed.given:
        _bar_name(acl)
        return
    method, value = acl.parsed.text("method"), acl.parsed.text("value")
    if not (method and value):
        raise UsageError("give -method and the value, as in: caserver barred add -method=google 4711")
    request: BarRequest = {"AuthMethod": method, "Value": value}
    acl.ask(Action("bar it"), routes.PUT_ACL_BAR, body=request)
    show_data(
        acl.parsed,
        {**request, "Barred": True},
        lambda found: (
            f"Barred {found['Value']}. Its leaves stay valid; `caserver revoke -service` ends those of each service."
        ),
    )


def _named(bars: list[BarAnswer], name: str) -> BarAnswer:
    """Return the bar with this name, value or ID. A present bar comes before an ended one of the same name."""
    found = [each for each in bars if name.lower() == each["Name"].lower() or name == each["Principal"]["Value"]]
    found = found or [each for each in bars if len(name) >= SHORT_ID and each["ID"].startswith(name.lower())]
    found = [each for each in found if "ReadmitTime" not in each] or found
    if not found:
        raise CommandFailed(f'No barred machine or subject has the name or ID "{name}"; `caserver barred` lists them')
    if len(found) > 1:
        raise CommandFailed(
            f'Several bars have the name "{name}"; give one ID: {", ".join(each["ID"] for each in found)}'
        )
    return found[0]


def _readmit(acl: ACL) -> None:
    if not (name := acl.parsed.text("name")):
        raise UsageError("give the name of the machine or subject, as `caserver barred` shows it")
    bars = _bars(acl)
    bar = _named(bars, name)
    acl.ask(Phrase('Error readmitting "{name}"', name=name), routes.DELETE_ACL_BAR_BY_ID.of(bar["ID"]))
    effect = (
        "`caserver invite -ensure` accepts this name again."
        if bar.get("IsName")
        else "New JWTs are accepted; those with an earlier time of issue stay refused."
    )
    namesakes = (other for other in bars if other is not bar and other["Name"].lower() == bar["Name"].lower())
    if bar.get("IsName") and (left := [other["ID"] for other in namesakes if "ReadmitTime" not in other]):
        effect = f"A machine with this name is still barred; to end that, too, run: {with_own_flags(f'caserver readmit {left[0]}')}"
    show_data(
        acl.parsed,
        {"ID": bar["ID"], "Name": _title(bar), "Readmitted": True},
        lambda found: f"Readmitted {found['Name']}. {effect}",
    )


COMMANDS = (
    acl_command(
        "barred",
        "List the machines and subjects whose JWTs are refused. `revoke` and `hosts delete` bar the machine of a host that "
        "has joined with a JWT, and `revoke -bar` bars the subject of a login. The list also has the names of "
        "revoked, deleted and renamed hosts, which `invite -ensure` refuses.",
        "barred",
        _list_bars,
        DETAILED,
        FORMAT[0],
    ),
    acl_command(
        "barred add",
        "Bar a machine that is no host, a subject of logins, or a host name. This also deletes the tokens of its logins. Use it for a stolen "
        "machine that has not joined yet, or whose host has ended. For a host, use `caserver revoke -host`.",
        "barred add -method=aws arn:aws:ec2:eu-west-1:123456789012:instance/i-0a1b2c3d4e5f60718",
        _add_bar,
        Flag("method", "Auth method that accepts its JWTs.", placeholder="name", kind=Kind.WORD),
        Flag(
            "host-name",
            "Bar the name of a host that the cluster has forgotten, as after a restore.",
            placeholder="name",
            kind=Kind.WORD,
        ),
        Flag("value", "Value that names it in its JWTs.", kind=Kind.TEXT),
        FORMAT[0],
        subject=Subject(
            "VALUE",
            "the whole value of the method's MachineClaim, or of the claim sub if the method has none",
            ("value", "host-name"),
        ),
    ),
    acl_command(
        "readmit",
        "Let a barred machine or subject join and log in again. First make sure that the thief can get no new JWT. A "
        "running workload agent joins again by itself. For the name of a host, first make sure that no thief has "
        "the machine, because the next `invite -ensure` prints a join string for it.",
        "readmit aws-i-0a1b2c3d4e5f60718",
        _readmit,
        Flag("name", "Name or ID of the machine or subject.", kind=Kind.WORD),
        FORMAT[0],
        subject=Subject(
            "NAME", "the name or the ID of the machine, subject or host, as `caserver barred` shows them", ("name",)
        ),
    ),
)
