"""Faults and changes in Kubernetes. They have the form of those in ``mesh.faults`` and ``mesh.changes``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from caserver.server.keys.https_ca import HttpsCA
from tests.sim.mesh import changes
from tests.sim.mesh.cluster import KEYRING, Cluster
from tests.sim.mesh.faults import wrong_clocks
from tests.sim.mesh.pods.kubernetes import RULES, SignerPod

if TYPE_CHECKING:
    from tests.sim.mesh.pods.world import PodWorld


def _signers(world: PodWorld) -> list[SignerPod]:
    found = world.chance.sample(world.kubernetes.signers, world.chance.choice((1, 2)))
    world.note(f"it concerns {[each.name for each in found]}")
    return found


def _setting(parts: list[object], name: str, value: object) -> Iterator[None]:
    former = [getattr(each, name) for each in parts]
    for each in parts:
        setattr(each, name, value)
    yield
    for each, its in zip(parts, former, strict=True):
        setattr(each, name, its)


def signers_killed(world: PodWorld) -> Iterator[None]:
    """Often they have just got leaves."""
    signers = _signers(world)
    if world.chance.random() < 0.5:
        restart_kubelet(world)
        world.pass_time(world.chance.uniform(0.1, 0.6))
    for each in signers:
        each.kill()
    yield
    for each in signers:
        each.start()


def signers_without_servers(world: PodWorld) -> Iterator[None]:
    return _setting([each.uplink for each in _signers(world)], "is_cut", True)


def signers_without_kubernetes(world: PodWorld) -> Iterator[None]:
    return _setting([each.link for each in _signers(world)], "is_cut", True)


def watches_refused(world: PodWorld) -> Iterator[None]:
    world.kubernetes.api.break_watches()
    return _setting([each.link for each in _signers(world)], "refusals", {"WATCH": world.chance.choice((403, 504))})


def watches_silent(world: PodWorld) -> Iterator[None]:
    return _setting([each.link for each in _signers(world)], "is_silent", True)


def answers_to_signers_lost(world: PodWorld) -> Iterator[None]:
    """Both Kubernetes and the servers have done what they were asked to."""
    signers = _signers(world)
    restart_kubelet(world)
    return _setting([part for each in signers for part in (each.link, each.uplink)], "loss", 0.4)


def signer_clocks(world: PodWorld) -> Iterator[None]:
    return wrong_clocks(world, _signers(world))


def rule_removed(world: PodWorld) -> Iterator[None]:
    account = world.chance.choice([*RULES])
    world.kubernetes.set_rules({name: service for name, service in RULES.items() if name != account})
    roll_out(world)
    yield
    world.kubernetes.set_rules(dict(RULES))


def bundle_deleted(world: PodWorld) -> Iterator[None]:
    world.kubernetes.api.bundles.clear()
    world.witness.bundle_replaced()
    yield


def bundle_edited(world: PodWorld) -> Iterator[None]:
    """An administrator adds a root, and may drop the annotations."""
    api = world.kubernetes.api
    for each in [*api.bundles.values()]:
        spec = each["spec"] | {"trustBundle": each["spec"]["trustBundle"] + HttpsCA(KEYRING).pems[0]}
        if is_bare := world.chance.random() < 0.5:
            world.witness.bundle_replaced()
        api.store_bundle(each | {"spec": spec} | ({"metadata": {"name": each["metadata"]["name"]}} if is_bare else {}))
    yield


def older_etcd(world: PodWorld) -> Iterator[None]:
    """A restore of etcd brings an older bundle back."""
    api = world.kubernetes.api
    api.restart()
    world.witness.bundle_replaced()
    for each in world.chance.choice(world.kubernetes.images).values():
        api.store_bundle(each)
    yield


def foreign_servers(world: PodWorld) -> Iterator[None]:
    """Signers reach a new, empty cluster at the usual address, and may be restarted meanwhile."""
    other, signers = Cluster(world), _signers(world)
    for each in other.servers.values():
        each.start()
    for each in signers:
        each.uplink.other = other
        if world.chance.random() < 0.7:
            each.restart()
    yield
    for each in signers:
        each.uplink.other = None
    for each in other.servers.values():
        each.kill()


def restart_kubelet(world: PodWorld) -> None:
    world.kubernetes.kubelets.restart(world.chance.choice(("node-1", "node-2")))


def roll_out(world: PodWorld) -> None:
    pods = [*world.kubernetes.kubelets.pods.values()]
    world.kubernetes.roll_out(world.chance.sample(pods, world.chance.choice((1, 2, len(pods)))))


def upgrade_kubernetes(world: PodWorld) -> None:
    world.kubernetes.api.restart(min(37, world.kubernetes.api.release + 1))
    for node in ("node-1", "node-2", "node-3"):
        world.kubernetes.kubelets.restart(node)


def roll_out_and_withdraw(world: PodWorld) -> None:
    """Only one pod of a service has moved, and the plan must name the other one."""
    root = world.operator.distrust()
    world.kubernetes.roll_out(world.kubernetes.served[:1])
    world.pass_time(45)
    world.wait_for_answers()
    world.witness.is_abrupt |= world.has_faults or world.cluster.machine.state.level < 3
    world.operator.change("withdraw", root)


# Never two of these at once: a signer that starts without a bundle takes any CA, as a new host does.
OF_MEMORY = (bundle_deleted, bundle_edited, older_etcd, foreign_servers)
OTHERS = (
    *(signers_killed, signers_without_servers, signers_without_kubernetes, answers_to_signers_lost),
    *(watches_refused, watches_silent, signer_clocks, rule_removed),
)
CHANGES = (
    *(restart_kubelet, roll_out, upgrade_kubernetes, roll_out_and_withdraw),
    *(changes.withdraw, changes.revoke_service, changes.rotate_without_cross_signing),
)
