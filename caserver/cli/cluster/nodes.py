"""``caserver members`` and ``caserver info``: the servers of the cluster, and the state of one agent."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action, worded
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.printers.output import format_flag, show, table
from caserver.common.net.host_port import host_port

if TYPE_CHECKING:
    from caserver.common.answers.servers import Member

_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}
_EXIT_NONE = 2  # Consul's exit code if no member has the wanted status


def _members(parsed: Parsed, environ: Mapping[str, str]) -> int:
    try:
        wanted = re.compile(parsed.text("status"))
    except re.error as exc:
        raise UsageError(worded(exc, Action("compile status regexp"))) from exc
    scope = {"wan": "1"} if parsed.switch("wan") else {"segment": "_all"}
    found = API(parsed, environ).ask(Action("read members"), routes.GET_AGENT_MEMBERS, query=scope)
    members = sorted(
        (each for each in found if wanted.match(_status(each))), key=lambda each: str(each.get("Name", ""))
    )
    if not members:
        return _EXIT_NONE
    show(parsed, members, lambda found: table(_detailed(found) if parsed.switch("detailed") else _plain(found)))
    return 0


def _status(member: Member) -> str:
    return _STATUS.get(member.get("Status"), "unknown")


def _plain(members: list[Member]) -> list[list[str]]:
    rows = [["Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Segment"]]
    for member in members:
        tags = member.get("Tags") or {}
        server = tags.get("role") == "consul"
        kind, segment = ("server", "<all>") if server else ("client", str(tags.get("segment") or "<default>"))
        build = str(tags.get("build", "")).partition(":")[0]
        rows.append([*_heading(member), kind, build, str(tags.get("vsn", "")), str(tags.get("dc", "")), segment])
    return _with_releases(rows, [member.get("Tags") or {} for member in members])


def _with_releases(rows: list[list[str]], tags: list[dict[str, str]]) -> list[list[str]]:
    """Append release and levels during an upgrade. At other times the table is Consul's, which scripts parse."""
    running = [each for each in tags if "level_max" in each]
    if len({each["build"] for each in running}) <= 1 and all(each["level"] == each["level_max"] for each in running):
        return rows
    more = [
        [each["build"].partition(":caserver-")[2], each["level"], each.get("level_max", "unknown")] for each in tags
    ]
    return [row + cells for row, cells in zip(rows, [["Release", "Level", "MaxLevel"], *more], strict=True)]


def _detailed(members: list[Member]) -> list[list[str]]:
    rows = [["Node", "Address", "Status", "Tags"]]
    for member in members:
        tags = member.get("Tags") or {}
        if tags.get("role") == "consul":
            tags = {**tags, "segment": "<all>"}
        rows.append([*_heading(member), ",".join(f"{name}={tags[name]}" for name in sorted(tags))])
    return rows


def _heading(member: Member) -> list[str]:
    address = host_port(str(member.get("Addr", "")), member.get("Port", 0))
    return [str(member.get("Name", "")), address, _status(member)]


def _info(parsed: Parsed, environ: Mapping[str, str]) -> None:
    stats = API(parsed, environ, one_server=True).ask(Action("read agent"), routes.GET_AGENT_SELF).get("Stats")
    if not isinstance(stats, dict):
        raise CommandFailed("Agent response did not contain stats; is this the address of a caserver or Consul agent?")
    show(parsed, {section: dict(sorted(facts.items())) for section, facts in sorted(stats.items())}, _sections)


def _sections(stats: Mapping[str, Mapping[str, object]]) -> str:
    return "\n".join(
        f"{section}:" + "".join(f"\n\t{name} = {value}" for name, value in facts.items())
        for section, facts in stats.items()
    )


COMMANDS = (
    Command(
        words="members",
        description="List the servers in the layout of Consul. `caserver cluster` is easier to read. Build is the version of "
        "Consul whose API the servers offer. "
        "During an upgrade, and with -detailed, it also shows the releases of caserver and the cluster level.",
        flags=api_flags(
            Flag("detailed", "Show all tags of each server.", takes=Takes.NOTHING),
            format_flag("table", "json"),
            Flag("segment", "Ignored; Consul has this flag.", kind=Kind.TEXT),
            Flag(
                "status",
                "Show only servers whose status matches this regular expression.",
                placeholder="regexp",
                kind=Kind.TEXT,
            ),
            Flag("wan", "Show names with their datacenter.", takes=Takes.NOTHING),
        ),
        run=_members,
    ),
    Command(
        words="info",
        description="Show build, Raft and runtime information of one server.",
        flags=api_flags(format_flag("table", "json")),
        run=_info,
    ),
)
