"""The operator of one side, and the further changes that this operator makes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.client.client import ClientError
from caserver.server.holders.evidence import ALL_SERVICES
from caserver.server.keys.keyring import Keyring
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.stored.level_numbers import FEDERATION_LEVEL
from tests.sim.mesh.changes import revoke_service_without_force
from tests.sim.mesh.operator import Operator
from tests.sim.mesh.revocations import Result

if TYPE_CHECKING:
    from tests.sim.mesh.partners.world import Side

_PARTNERS, _ISSUER = "/v1/connect/ca/partners", "/v1/connect/ca/jwt-issuer"
_SERVICES = ("web", "db", "queue", "search", "api")  # "mail" is never named
_LOGINS = 45  # seconds in which running hosts learn of another secret


class PartnerOperator(Operator):
    _world: Side

    def __init__(self, world: Side) -> None:
        super().__init__(world)
        self.wanted: list[str] | None = sorted(_SERVICES[:4])  # the services of the partner; None: no partner
        self.secret = world.secret

    @property
    def partner_path(self) -> str:
        return f"/v1/connect/ca/partner/{self._world.other.cluster.machine.state.trust_domain}"

    def add(self, *, replace: bool = False) -> None:
        string = self._world.other.operator.call("GET", _PARTNERS).json()["String"]
        self.call("PUT", _PARTNERS, {"String": string, "Services": self.wanted, "Replace": replace})

    def federate(self) -> bool:
        """Turn JWT-SVIDs on, and bring the partner to the wanted state. Return whether a command was needed."""
        world = self._world
        if world.cluster.machine.state.level < FEDERATION_LEVEL:
            return False
        if not self.call("GET", _ISSUER).json()["Enabled"]:
            self.call("PUT", _ISSUER, {})
        listed = next(iter(self.call("GET", _PARTNERS).json()["Partners"]), None)
        if listed and (self.wanted is None or world.witness.is_revived):  # a new cluster needs the removal again
            self.call("DELETE", self.partner_path)
            self.federate()
        elif self.wanted is None:
            return False
        elif not listed or (listed["Error"] and self._is_told_to_replace()):
            world.counts["the health of the cluster advises -replace"] += bool(listed)
            self.add(replace=bool(listed))
        elif listed["Services"] != self.wanted:
            self.call("PUT", self.partner_path, {"Services": self.wanted})
        else:
            return False
        return True

    def _is_told_to_replace(self) -> bool:
        return any("-replace" in each["Reason"] for each in self.partner_problems("/v1/operator/autopilot/health"))

    def follow_ready(self) -> bool:
        return super().follow_ready() | self.federate()

    def change(self, verb: str, root: str = "", *, force: bool = False, now: bool = False) -> None:
        keys = self._world.probes.keys
        super().change(verb, root, force=force, now=now)
        if verb == "distrust":
            self._world.probes.end(keys)

    def excuse(self, result: Result) -> str:
        world = self._world
        is_apart = world.other.has_faults or world.other.witness.partner is None
        awaited = {each["Service"] for each in result["Behind"] if not each.get("IsSkipped")}
        if is_apart and awaited == {ALL_SERVICES}:
            return "revoke waits for a partner that has a fault, or has removed us"
        return super().excuse(result)

    def partner_problems(self, path: str, at: str = "") -> list[dict[str, str]]:
        return [each for each in self._problems(path, at) if each["Code"].startswith("Partner")]


def name_services(world: Side) -> None:
    """Name other services. This also adds a partner that was removed."""
    world.operator.wanted = sorted(world.chance.sample(_SERVICES, world.chance.choice((0, 2, 3, 4, 5))))
    world.operator.federate()


def remove_partner(world: Side) -> None:
    world.operator.wanted = None
    world.operator.federate()


def remove_and_add(world: Side) -> None:
    remove_partner(world)
    world.pass_time(world.chance.choice((0, 2, 20)))
    name_services(world)


def replace_partner(world: Side) -> None:
    if world.operator.wanted is not None:
        world.operator.add(replace=True)


def revoke_all(world: Side) -> None:
    keys = world.probes.keys
    world.operator.revoke(all="true")
    world.probes.end(keys)


def rotate_jwt_key(world: Side) -> None:
    world.operator.call("PUT", f"{_ISSUER}/rotate")


def turn_jwts_off(world: Side) -> None:
    """The operator turns them on again after the faults."""
    keys = world.probes.keys
    world.operator.call("DELETE", _ISSUER)
    world.probes.end(keys)


def change_secret(world: Side, *, force: bool = False) -> None:
    """Take the three rounds. The last one follows the faults, and waits for the partner; with ``force`` it does neither."""
    cluster, operator = world.cluster, world.operator
    if len(cluster.keyring.key_ids) > 1:
        return
    old, new = operator.secret, world.chance.randbytes(32)

    def hold(*secrets: bytes) -> None:
        cluster.keyring.adopt(Keyring(secrets))
        cluster.refresh()

    def drop_the_old_one() -> None:
        world.pass_time(_LOGINS)
        behind = operator.call("GET", "/v1/operator/keyring").json()["PartnersBehind"]
        if (behind and not force) or keys_in_state(cluster.machine.state) != {cluster.keyring.key_ids[0]}:
            raise ClientError(f"the old secret is still needed; partners behind: {behind}")
        hold(new)
        operator.backups.clear()  # they need the old secret, and so do older disks
        for each in world.hosts:
            each.images.clear()
        operator.back_up()

    for secrets in ((old, new), (new, old)):
        hold(*secrets)
        world.pass_time(2)
    operator.secret = new
    if force and not world.has_own_faults:
        drop_the_old_one()
    else:
        world.chores.append(drop_the_old_one)


def change_secret_with_force(world: Side) -> None:
    change_secret(world, force=True)


CHANGES = (
    *(name_services, name_services, name_services, remove_partner, remove_and_add, remove_and_add, replace_partner),
    *(
        revoke_service_without_force,
        revoke_service_without_force,
        revoke_all,
        rotate_jwt_key,
        rotate_jwt_key,
        turn_jwts_off,
    ),
    *(change_secret, change_secret_with_force),
)
