"""Things that the operator does. During a fault they may fail; steps that must follow are ``World.chores``."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh.faults import with_command
from tests.sim.mesh.host import Host
from tests.sim.mesh.operator import Backup
from tests.sim.mesh.presence import EVERY, SHOWN_WITHIN
from tests.sim.mesh.revocations import Result, TerminalClosed
from tests.sim.mesh.verifiers import by_search
from tests.testkit.doubles.memory_disk import MemoryDisk

if TYPE_CHECKING:
    from tests.sim.mesh.world import World

Change = Callable[["World"], None]
STEPS = ("rotate", "shorten", "withdraw")  # of a revocation
_QUERY = 27  # seconds of a blocking query
_REISSUE = 45  # seconds: the window of a small mesh, and the time for services to reload


def rotate(world: World) -> None:
    world.operator.change("rotate")


def rotate_and_undo(world: World) -> None:
    rotate(world)
    world.pass_time(world.chance.choice((2, 20, 3600)))
    undo(world)


def undo(world: World) -> None:
    world.operator.change("undo")


def rotate_without_cross_signing(world: World) -> None:
    world.witness.is_abrupt = True
    world.operator.change("rotate", force=True)


def withdraw(world: World) -> None:
    """Replace a compromised root as the manual says. In a calm mesh at the highest level, no host may notice it."""
    root = world.operator.distrust()
    world.pass_time(_REISSUE)
    world.witness.is_abrupt |= world.has_faults or world.cluster.machine.state.level < 3
    world.operator.change("withdraw", root)


def withdraw_at_once(world: World) -> None:
    world.witness.is_abrupt = True
    world.operator.change("withdraw", world.operator.distrust(), now=True)


def restore(world: World) -> None:
    backup = _backup(world)
    world.chores.append(world.operator.compare_hosts)
    world.operator.call("PUT", "/v1/snapshot?allow-unchecked", backup.snapshot)


def restore_into_new_cluster(world: World) -> None:
    backup = _backup(world)
    world.cluster.begin_anew(backup.snapshot)
    if (name := world.cluster.machine.state.active_root.key_name) and not world.cluster.token.keys(name.label):
        world.chores.append(lambda: rotate_without_cross_signing(world))  # the manual's remedy for a lost key
    world.chores.append(world.operator.compare_hosts)
    if world.witness.withdrawn - backup.withdrawn:
        restored = [each.id for each in world.cluster.machine.state.roots]
        world.chores.append(lambda: _repeat_withdrawal(world, restored))


def _repeat_withdrawal(world: World, restored: list[str]) -> None:
    """Withdraw the active root, and then each restored one that remains: any of them may have cross-signed a stolen one."""
    withdraw_at_once(world)
    for root in restored:
        if any(each["ID"] == root for each in world.operator.call("GET", "/v1/connect/ca/roots").json()["Roots"]):
            world.operator.change("withdraw", root, now=True)


def _backup(world: World) -> Backup:
    world.pass_time(_QUERY)  # after a skip, the last answer to each agent seems hours old
    return world.chance.choice(world.operator.backups)


def upgrade(world: World) -> None:
    if world.cluster.known_level < HIGHEST_LEVEL:
        install_release(world)
    world.operator.call("PUT", "/v1/operator/upgrade/finish")


def install_release(world: World) -> None:
    """The servers get the present release, and the cluster keeps its level."""
    world.cluster.known_level = HIGHEST_LEVEL
    world.cluster.restart()
    world.pass_time(4)


def transfer_leadership(world: World) -> None:
    world.cluster.hand_over()


def reload_agents(world: World) -> None:
    for each in world.hosts:
        each.reload()


def restart_agents(world: World) -> None:
    for each in world.hosts:
        if each.process is not None:
            each.kill()
            each.start()


def clone(world: World) -> None:
    """A copy of a host joins for another service. Then the original logs in again."""
    original, copy = _copied(world, ["payments"])
    world.operator.admit(copy)
    copy.start()
    world.pass_time(5)
    original.reload()
    world.pass_time(5)
    world.chores.append(lambda: world.operator.delete(copy.id))


def delete_and_join_again(world: World) -> None:
    """The disk of a host was stolen. The host gets a new join string, and the thief starts the copy."""
    original, copy = _copied(world, [])
    world.chores.append(world.operator.compare_hosts)
    world.operator.delete(original.id)
    copy.given.clear()
    world.operator.admit(original)
    original.reload()
    world.pass_time(5)
    copy.start()
    world.pass_time(5)


def revoke_host(world: World, *, force: bool = True) -> None:
    """A further host for ``web`` is stolen, and keeps running. In a calm mesh, no other host may notice its revocation."""
    thief = Host(world, f"stolen{len(world.copies)}", "joined", ["web"])
    world.copies.append(thief)
    world.operator.admit(thief)
    thief.start()
    world.pass_time(5)
    result = _revoke(world, force=force, host=thief.id)
    if (held := thief.in_files("web")) is not None and not result["RootIDs"]:
        is_accepted = not by_search(held.chain, world.witness.roots, world.loop.wall)
        world.check("revoked", is_accepted and f"the roots of the servers accept the leaf of {thief}")


def revoke_service(world: World, *, force: bool = True) -> None:
    _revoke(world, force=force, service=world.chance.choice(world.hosts).services[0])


def revoke_host_without_force(world: World) -> None:
    revoke_host(world, force=False)


def revoke_service_without_force(world: World) -> None:
    revoke_service(world, force=False)


def restart_servers_and_revoke(world: World) -> None:
    world.cluster.restart()
    world.pass_time(world.chance.choice((4, 4, 40)))
    revoke_service_without_force(world)


def lose_records_and_revoke(world: World) -> None:
    """Only the log remains, as after an offline recovery."""
    for server in world.cluster.servers.values():
        server.disk = MemoryDisk()
    restart_servers_and_revoke(world)


def restore_and_revoke(world: World) -> None:
    world.chance.choice((restore, restore_into_new_cluster))(world)
    world.pass_time(world.chance.choice((4, 40)))
    revoke_service_without_force(world)


def revoke_and_lose_terminal_and_leader(world: World, step: str = "") -> None:
    """Both end during one step. The former leader returns when the next one has had the time to finish."""
    world.revocations.closes_at = step or world.chance.choice(STEPS)
    try:
        revoke_service_without_force(world)
    except TerminalClosed:
        world.has_faults = True
        world.pass_time(world.chance.choice((0, 0.3, 3)))
        leader = world.cluster.leader or world.chance.choice([*world.cluster.servers.values()])
        leader.kill()
        world.revocations.leave_to_the_leader()
        leader.start()
    finally:
        world.revocations.closes_at = ""


def revoke_and_only_repair(world: World) -> None:
    """A failing reload blocks the command. The operator repairs the program, and types nothing more."""
    program = with_command(world)
    program.fails = True
    world.has_faults = True
    try:
        revoke_host_without_force(world)
    finally:
        program.fails = False
    world.revocations.leave_to_the_leader()


def revoke_and_skip_away(world: World) -> None:
    """A host is off during the revocation, and then boots with its old files."""
    if not world.revocations.leader_finishes:
        revoke_service_without_force(world)
        return
    host = world.chance.choice(world.hosts)
    host.kill()
    world.pass_time(SHOWN_WITHIN + EVERY)
    try:
        _revoke(world, force=False, **{"service": world.chance.choice(world.hosts).services[0], "skip-away": "true"})
    finally:
        host.stop_programs()
        host.start()


def _revoke(world: World, *, force: bool, **stolen: str) -> Result:
    try:
        return world.operator.revoke(force=force, **stolen)
    finally:
        if world.revocations.pending is not None:
            world.chores.append(world.operator.repeat_revocation)


def grant_names(world: World) -> None:
    """Give a service and one of its hosts other names, or none. The name of a service may be taken."""
    chance, call = world.chance, world.operator.call
    host = chance.choice([each for each in world.hosts if each.id])
    service = chance.choice(host.services)
    call("PUT", f"/v1/acl/host/{host.id}", {"IPAddresses": [f"{service}=2001:db8::{chance.randrange(9999)}"]})
    names = chance.sample([f"n{number}.example.org" for number in range(9)], chance.randrange(3))
    call("PUT", f"/v1/connect/ca/service/{service}", {"DNSNames": names})


def change_subject(world: World) -> None:
    has_one = world.cluster.machine.state.configuration.stored.effective.subject_domain
    settings = {"LeafDNSNames": "{service}.mesh", "LeafCommonName": None if has_one else "{service}.mesh"}
    world.operator.call("PATCH", "/v1/connect/ca/configuration", {"Config": settings})


def renew_service(world: World) -> None:
    host = world.chance.choice(world.hosts)
    held = host.in_files(host.services[0])
    world.operator.call("PUT", "/v1/connect/ca/renew", service=host.services[0])
    world.witness.renewed.update(held.chain[:1] if held else ())


def _copied(world: World, services: list[str]) -> tuple[Host, Host]:
    original = world.chance.choice([each for each in world.hosts if each.kind == "joined"])
    copy = Host(world, f"copy{len(world.copies)}-of-{original}", "joined", services or original.services)
    copy.take_disk(original.disk)
    world.cluster.losses.shared_keys.add(original.id)
    copy.given |= original.given
    world.copies.append(copy)
    return original, copy


REVOCATIONS: tuple[Change, ...] = (
    *(revoke_host, revoke_service, revoke_host_without_force, revoke_service_without_force),
    *(restart_servers_and_revoke, lose_records_and_revoke, restore_and_revoke),
    *(revoke_and_lose_terminal_and_leader, revoke_and_only_repair, revoke_and_skip_away),
)
CHANGES: tuple[Change, ...] = (
    *(
        rotate,
        rotate,
        rotate,
        rotate_and_undo,
        undo,
        rotate_without_cross_signing,
        withdraw,
        withdraw,
        withdraw_at_once,
    ),
    *(restore, restore, restore_into_new_cluster, restore_into_new_cluster, upgrade, install_release),
    transfer_leadership,
    *(reload_agents, restart_agents, clone, delete_and_join_again, *REVOCATIONS),
    *(grant_names, grant_names, change_subject, renew_service),
)
