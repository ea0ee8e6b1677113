"""Compares the presence that the servers show with the agents that run. It asks each server in turn.

* present: without a fault, no running agent is shown as away, also during an election or a change of the roots.
* away: an agent that was killed a minute ago is shown as away, if the servers have been undisturbed for that minute.
"""

from __future__ import annotations

from itertools import cycle
from math import inf
from typing import TYPE_CHECKING

from caserver.server.holders.presence import Presence
from caserver.server.holders.reported import records_presence

if TYPE_CHECKING:
    from caserver.server.node.survey import Survey
    from tests.sim.mesh.cluster import Server
    from tests.sim.mesh.host import Host
    from tests.sim.mesh.world import World

SHOWN_WITHIN = 60.0  # seconds
EVERY = 5.0  # seconds between two looks
_CONNECTING = 2.0  # seconds from the start of an agent to its first query
_PAUSE = 4.0  # seconds between two queries, with a login


class PresenceWitness:
    def __init__(self, world: World) -> None:
        self._world = world
        self._servers = cycle(world.cluster.servers.values())
        self._looked_at = 0.0
        self._refused_at: dict[Host, float] = {}  # the last look at which its agent has refused the roots
        self.expects_faults = False  # unlike ``World.has_faults``, also while the first fault begins

    def can_call(self, host: Host) -> bool:
        """Whether an agent runs, and no fault of its own keeps it from the servers. It may lack a valid token."""
        world = self._world
        rejects_https = world.plan.checks_https_dates and (host.clock.error or world.has_wrong_servers())
        refuses_roots = world.loop.lived < self._refused_at.get(host, -inf) + _PAUSE  # then it sends no token
        is_hindered = host.uplink.is_cut or host.uplink.loss or rejects_https or refuses_roots
        has_started = host.agent is not None and world.loop.lived > host.changed_at + _CONNECTING
        return has_started and self._is_admitted(host) and not is_hindered

    def look(self) -> None:
        world = self._world
        if world.witness.has_returned_root:
            self._refused_at |= {host: world.loop.lived for host in world.hosts if host.refuses_roots}
        if world.loop.lived < self._looked_at + EVERY:
            return
        self._looked_at = world.loop.lived
        server = next(self._servers)
        if server in world.cluster.linked and (self._present() or self._away()):
            world.spawn(server.process, self._compare(server))

    async def _compare(self, server: Server) -> None:
        check = self._world.check
        survey = await server.survey()
        for host in self._present():
            wrong = [name for name, is_away in self._shown(survey, host).items() if is_away]
            check("present", wrong and f"{server.name} shows {wrong} as away, but the agent of {host} runs")
        for host in self._away() if records_presence(server.log.state, server.log.leadership) else ():
            wrong = [name for name, is_away in self._shown(survey, host).items() if not is_away]
            check("away", wrong and f"{server.name} does not show {wrong} as away, but the agent of {host} was killed")

    def _present(self) -> list[Host]:
        world = self._world
        if not world.witness.is_calm and (world.has_faults or self.expects_faults):
            return []
        return [host for host in world.hosts if self.can_call(host) and not self._has_slept(host)]

    def _has_slept(self, host: Host) -> bool:
        """Whether a skip may have stretched the pause between two of its queries to hours."""
        loop = self._world.loop
        return loop.lived < min(loop.skipped_at, self._world.witness.answered_at(host)) + _PAUSE

    def _away(self) -> list[Host]:
        """Return the hosts that must be shown as away."""
        world = self._world
        since = world.loop.lived - SHOWN_WITHIN
        is_disturbed = max([world.cluster.changed_at, *world.witness.abrupt[-1:]]) > since or world.has_wrong_servers()
        if is_disturbed or world.cluster.leader is None:
            return []
        killed = (host for host in world.hosts if host.process is None and host.changed_at <= since)
        return [host for host in killed if self._is_admitted(host) and host not in world.witness.unheard]

    def _is_admitted(self, host: Host) -> bool:
        acl = self._world.cluster.machine.state.acl
        return bool(acl.host(host.id)) or host.accessor in acl.tokens

    def _shown(self, survey: Survey, host: Host) -> dict[str, bool]:
        """Return whether `caserver hosts` shows a host as away, and `caserver holders` each service with a valid leaf."""
        world = self._world
        away = {finding.service for finding in survey.evidence.away if (host.id or host.accessor) in finding.holder}
        shown = {
            name: name in away
            for name, program in host.programs.items()
            if program.loaded and program.loaded.chain[0].ends > world.loop.wall
        }
        if joined := world.cluster.machine.state.acl.host(host.id):
            shown["the host"] = survey.presence_of(joined, survey.timing.now).presence is Presence.AWAY
        return shown
