"""Holders that report late or share a name, and waits for the steps of their revocation."""

from __future__ import annotations

from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import put
from tests.testkit.api.revoking import fleet_of, read

OTHER_ID = "838f036d-2872-2c69-9558-000000000002"


async def stall_after_the_withdrawal(fleet, agent):
    """Revoke the host web-1, while the last reload of an agent fails."""
    when(fleet, lambda: is_withdrawn(fleet), lambda: setattr(agent, "obstacle", "CommandFailed"))
    report = await fleet.revoke({"host": "web-1"})
    assert (report["Step"], [reason for _, reason in named(report)]) == ("withdraw", ["CommandFailed"])
    fleet.before_holders.clear()


def servers(*levels):
    return {f"n{number}": Release("1.0", level) for number, level in enumerate(levels, 1)}


def named(report, member="Behind"):
    return [(each["Holder"], each["Reason"]) for each in report[member]]


async def timed(fleet, query, **options):
    """Return the last report of the command, and its seconds."""
    began = fleet.world.clock.monotonic()
    return await fleet.revoke(query, **options), fleet.world.clock.monotonic() - began


def when(fleet, condition, action):
    """Do something before the agents follow a step."""

    async def look():
        if condition():
            action()

    fleet.before_holders.append(look)


def is_withdrawn(fleet):
    return len(fleet.state.roots) == 1


async def add_file_partner(fleet):
    async with fleet_of(seed=2, cluster_id=OTHER_ID) as other:
        partner = {"Profile": "file", "TrustDomain": "eu.example", "Bundle": other.state.active_root.pem}
        read(await put(fleet.world, "/v1/connect/ca/partners", partner | {"Services": ["web"]}))


async def process(fleet, agent, number=1, *, is_transient=True):
    """Another process with the same credential gets a leaf, and reports."""
    name = f"{number + 1:016x}"
    changed = {"reporter": name, "run": name, "is_transient": is_transient, "is_running": True}
    fleet.holders.append(other := type(agent)(**vars(agent) | changed))
    await fleet.world.clock.advance(1)
    read(await other.renew())
    await other.follow()
    return other


async def stopped_agent(fleet, name):
    """Return an agent on a host, or one with a token that gives itself a name."""
    stopped = await fleet.reporting(await (fleet.token() if name else fleet.host("web-2")))
    if name:  # its first name stays with the agent that runs on
        stopped = await process(fleet, type(stopped)(**vars(stopped) | {"name": name}), 2, is_transient=False)
    stopped.is_running = False
    return stopped


async def hidden_agent(fleet, name=""):
    """An agent stops, and a later one of its holder begins at another place."""
    stopped = await stopped_agent(fleet, name)
    await fleet.pass_time(1)
    await fleet.sibling(stopped, "1")
    return stopped
