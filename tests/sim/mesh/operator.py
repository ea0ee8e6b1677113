"""The operator, who uses the HTTP API as the commands do, and follows the manual."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from caserver.cli.frame.flags import CommandFailed
from caserver.client.client import Answer, ClientError, ClientSettings, UnexpectedResponse
from caserver.common.text.fields import Secret
from caserver.health.codes import UPKEEP_CODES, has_grace
from caserver.health.signing import SIGNING
from caserver.server.state.machine.revocation import is_unfinished
from caserver.server.state.stored.level_numbers import HOLDERS_LEVEL
from caserver.server.state.views.hosts import host_title
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.cluster import MANAGEMENT, NAMES
from tests.sim.mesh.network import Uplink
from tests.sim.mesh.revocations import Result, unknown_readers
from tests.sim.mesh.threads import block
from tests.sim.mesh.unknown_holders import Unknown, unknown_under

if TYPE_CHECKING:
    from tests.sim.mesh.host import Host
    from tests.sim.mesh.world import World

_SHORTENING = 7  # seconds between the two steps of ``withdraw``
_CHECKS = "/v1/operator/checks"
_COMMAND = re.compile(
    r"caserver (?:roots |rotate )?(rotate|undo|withdraw)( -force-without-cross-signing)?(?: ([0-9a-f:]{8,}))?"
)


class Backup(NamedTuple):
    snapshot: bytes
    withdrawn: frozenset[bytes]  # before it


class Operator:
    def __init__(self, world: World) -> None:
        self._world = world
        self._uplink = Uplink(world, "operator", MachineClock(world.loop))
        self._deleted: list[str] = []
        self.backups: list[Backup] = []

    def call(self, method: str, path: str, body: Any = None, *, at: str = "", key: str = "", **query: str) -> Answer:
        world = self._world
        at = at or world.noise.choice([each.name for each in world.cluster.linked] or NAMES)
        settings = ClientSettings(f"https://{at}:8501", Secret(MANAGEMENT), verify=False)
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        return self._uplink.client(settings).call(method, path, query=query, body=data, idempotency_key=key)

    # -- hosts

    def admit(self, host: Host) -> None:
        """Put a new join string or token on the disk of a host."""
        if host.kind == "joined":
            answer = self.call("PUT", "/v1/acl/join-token", {"Services": host.services}).json()
            host.id = answer["ID"]
            (host.disk / "join").write_text(answer["Join"])
        else:
            body = {"ServiceIdentities": [{"ServiceName": each} for each in host.services]}
            answer = self.call("PUT", "/v1/acl/token", body).json()
            host.accessor = answer["AccessorID"]
            (host.disk / "token").write_text(answer["SecretID"])
        host.given |= {*host.services}

    def delete(self, host_id: str) -> None:
        self.call("DELETE", f"/v1/acl/host/{host_id}")
        self._deleted.append(host_id)

    def dismiss(self, host: Host) -> None:
        """Delete a host or its token, unless a restore has lost it."""
        acl = self._world.cluster.machine.state.acl
        if acl.host(host.id):
            self.delete(host.id)
        elif host.accessor in acl.tokens:
            self.call("DELETE", f"/v1/acl/token/{host.accessor}")

    def compare_hosts(self) -> None:
        """Delete hosts that a restore has brought back, and let those join that the servers do not list."""
        listed = [each["ID"] for each in self.call("GET", "/v1/acl/hosts").json()]
        for each in listed:
            if each in self._deleted:
                self.delete(each)
        for host in self._world.hosts:
            if host.id and (host.id not in listed or host.id in self._deleted):
                self.admit(host)
                host.reload()

    # -- roots

    def change(self, verb: str, root: str = "", *, force: bool = False, now: bool = False) -> None:
        query = ({"root": root} if root else {}) | ({"without-cross-signing": "true"} if force else {})
        if verb == "withdraw" and not now:
            with suppress(ClientError):
                if self.call("PUT", "/v1/connect/ca/withdraw", shorten="true", **query).json()["Effect"] == "store":
                    self._world.pass_time(_SHORTENING)
        self.call("PUT", f"/v1/connect/ca/{verb}", **query)

    def distrust(self) -> str:
        """Distrust the active root, and return its ID."""
        root = self.call("GET", "/v1/connect/ca/roots").json()["ActiveRootID"]
        self.change("distrust", root)
        return root

    def revoke(self, *, force: bool = True, **stolen: str) -> Result:
        """Run the command. If it stops without ``force``, the operator repeats it; otherwise ``ready`` must ask for the rest."""
        world = self._world
        is_clear = not (world.has_faults or world.chores)
        result = self._revoke(stolen, force=force)
        if not force and is_clear and not self._delete_gone(result):
            world.revocations.check_finished(result)
        return result

    def _revoke(self, stolen: Mapping[str, str], *, force: bool) -> Result:
        return self._world.revocations.run(stolen, force=force)

    def repeat_revocation(self) -> None:
        """Run the same command again, at once after the repair."""
        if (stolen := self._world.revocations.pending) is not None:
            with suppress(ClientError):
                self._delete_gone(self._revoke(stolen, force=False))
            self._world.counts["revoke finishes at once after the repair"] += self._world.revocations.pending is None

    def finish_revocation(self) -> None:
        """Run the same command in the recovered mesh. Use ``-skip-away`` or ``-force`` only for what ``excuse`` names."""
        world, stolen = self._world, self._world.revocations.pending
        try:
            world.programs.renew()
            while self._delete_gone(result := self._revoke(stolen, force=False)):
                pass
        except ClientError as exc:
            is_refused = isinstance(exc.__cause__, CommandFailed) and not is_unfinished(world.cluster.machine.state)
            world.check("finishes", not is_refused and f"revoke fails without a fault: {exc}")
            world.revocations.pending = None
            return
        world.revocations.check_finished(result)
        if world.revocations.pending is not None and unknown_readers(result) and not result["Unknown"]:
            result = self._revoke({"skip-away": "true"}, force=False)
            world.check("finishes", result["RootIDs"] and "-skip-away does not get past the unknown readers")
        if world.revocations.pending is not None:
            world.witness.is_abrupt = True
            self._revoke({}, force=True)

    def _delete_gone(self, result: Result) -> bool:
        """Delete or dismiss the listed holders that no machine is any more, as the remedy says; return whether there were any."""
        world = self._world
        running = {each.id for each in (*world.hosts, *(copy for copy in world.copies if copy.process))}
        behind = str(result["Behind"]) if result["RootIDs"] else ""
        gone = [each.id for each in world.cluster.machine.state.acl.hosts.values() if each.id in behind]
        gone = sorted({*gone} - running)
        for each in gone:
            world.event("revoke lists a host that is gone")
            self.delete(each)
        lost = self._lost_and_gone(result) if world.revocations.leader_finishes else []
        for each in lost:
            world.event("revoke lists a holder that is gone, and that a restore has lost")
            self.call("PUT", "/v1/connect/ca/dismiss", name=each)
        return bool(gone or lost)

    def _lost_and_gone(self, result: Result) -> list[str]:
        """Return the listed holders whose machines have ended, and whose host or token cannot be deleted after a restore."""
        world, acl = self._world, self._world.cluster.machine.state.acl
        ended = {each.id or each.accessor for each in world.copies if not each.process} - {
            each.id for each in world.hosts
        }
        lost = [each for each in ended if each and not acl.host(each) and each not in acl.tokens]
        listed = (each for each in result["Behind"] if result["RootIDs"] and each.get("Presence") != "connected")
        return sorted({each["Holder"] for each in listed if any(account in each["Holder"] for account in lost)})

    def excuse(self, result: Result) -> str:
        """Return why a revocation may need a flag without a fault; empty if it must not."""
        if result["Unknown"] and self._world.cluster.machine.state.level < HOLDERS_LEVEL:
            return "holders are unknown below level 4"
        if not self._world.revocations.leader_finishes and (lost := self._lost_and_gone(result)):
            is_all = not result["Unknown"] and {each["Holder"] for each in result["Behind"]} == {*lost}
            return "a holder that a restore has lost cannot be dismissed below level 5" if is_all else ""
        readers = unknown_readers(result)
        others = [each for each in result["Behind"] if not (each.get("IsSkipped") or each in readers)]
        if others or not (result["Unknown"] or readers):
            return ""
        return "; ".join(self._causes(result["RootIDs"]))

    def _causes(self, root_ids: Collection[str]) -> list[str]:
        """Return why the leader cannot know the holders under these roots. One without a cause fails the run."""
        world = self._world
        server = world.cluster.leader or world.cluster.linked[0]
        census = block(world.spawn(server.process, server.survey(exact=True))).census
        unlisted = census.unlisted | census.under_active.unlisted
        causes = {unknown: self._cause(unknown) for unknown in unknown_under(census, root_ids)}
        unexplained = [unknown for unknown, cause in causes.items() if not cause]
        unexplained += [unlisted[root_id] for root_id in root_ids if root_id in unlisted]
        world.check("finishes", unexplained and f"revoke stops, and holders are unknown without a cause: {unexplained}")
        return sorted({*causes.values()} - {""})

    def _cause(self, unknown: Unknown) -> str:
        """Return why the servers cannot know the holder of a leaf; empty if they must."""
        cluster, leaf = self._world.cluster, unknown.leaf
        if unknown.shared_key:
            hosts = filter(None, map(cluster.machine.state.acl.host, cluster.losses.shared_keys))
            is_shared = unknown.shared_key in map(host_title, hosts)
            return "a host with a copied or older disk counts as several machines at one address" if is_shared else ""
        if leaf.service == "cached" and cluster.losses.has_failure_since(leaf):
            return "a failed server has taken along who got a leaf from its cache"
        if leaf in cluster.losses.below_level_4 and cluster.losses.is_unrecorded(leaf):
            return "all servers have lost the records of leaves from below level 4"
        return ""

    def back_up(self) -> None:
        self.backups.append(Backup(self.call("GET", "/v1/snapshot").body, frozenset(self._world.witness.withdrawn)))

    def follow_ready(self) -> bool:
        """Run a command that ``ready`` names; return whether there was one. ``doctor`` must name it, too."""
        world = self._world
        problems = [each for name in NAMES for each in self._problems("/v1/status/ready", name)]
        if any(each["Code"] == "ClockSkew" for each in problems):  # that one says to wait
            return False
        if any(each["Code"] == "RevocationUnfinished" for each in problems) and world.revocations.pending is None:
            world.event("ready names revoke")
            world.witness.is_abrupt = True
            self.revoke()
            return True
        found = _COMMAND.search(" ".join(each["Reason"] for each in problems))
        if found is None:
            return False
        checks = self.call("GET", _CHECKS).json()["Findings"]
        world.check("named", found[0] not in str(checks) and f"doctor does not name {found[0]}: {checks}")
        world.event(f"ready names {found[1]}")
        world.witness.is_abrupt = True
        self.change(found[1], found[3], force=bool(found[2]))
        return True

    def lasting_faults(self) -> list[str]:
        """Return the findings about servers and signing. After the faults have ended, no server may show one."""
        return [
            f"{name} shows: {found['Result']}"
            for name in NAMES
            for found in self.call("GET", _CHECKS, at=name).json()["Findings"]
            if (has_grace(found["Code"]) and found["Code"] not in UPKEEP_CODES) or found["Name"] == SIGNING
        ]

    def follow_agents(self) -> bool:
        """Run the commands that an agent names; return whether one does.

        At level 1, agents take each removed root for a withdrawn one. A restored cluster cannot know that.
        """
        if self._world.plan.level > 1 or not any(host.refuses_roots for host in self._world.hosts):
            return False
        self._world.event("exempt: only agents name the command, after level 1")
        self._world.witness.is_abrupt = True
        self.change("withdraw", self.distrust())
        return True

    def _problems(self, path: str, at: str) -> list[dict[str, str]]:
        try:
            return self.call("GET", path, at=at).json().get("Degraded", [])
        except UnexpectedResponse as exc:
            if not exc.text.startswith("{"):
                raise
            return json.loads(exc.text).get("Degraded", [])
