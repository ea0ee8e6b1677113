"""The course of a run with Secrets: a change begins, and faults meet it at any step."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.clocks import DAY
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.tls_secrets.kubernetes import LEASE, Pod, SignerPod, key_of

if TYPE_CHECKING:
    from tests.sim.mesh.tls_secrets.world import SecretWorld

EPISODES = 4


def rotate(world: SecretWorld) -> None:
    world.operator.change("rotate")


def revoke(world: SecretWorld) -> None:
    """Leave the revocation to the leader, as after a closed terminal."""
    world.steal()
    world.operator.call("PUT", "/v1/connect/ca/revoke", service="web", finish="true", **{"skip-away": "true"})


def _keeper(world: SecretWorld) -> SignerPod:
    return world.kubernetes.keeper or world.signers[0]


def keeper_killed(world: SecretWorld) -> Iterator[None]:
    signer = _keeper(world)
    signer.kill()
    yield
    signer.start()


def signers_killed(world: SecretWorld) -> Iterator[None]:
    for signer in world.signers:
        signer.kill()
    yield
    for signer in world.signers:
        signer.start()


def keeper_frozen(world: SecretWorld) -> Iterator[None]:
    if process := _keeper(world).process:
        process.paused = True
    yield
    if process:
        world.loop.go_on(process)


def keeper_without_kubernetes(world: SecretWorld) -> Iterator[None]:
    link = _keeper(world).link
    link.is_cut = True
    yield
    link.is_cut = False


def keeper_without_servers(world: SecretWorld) -> Iterator[None]:
    uplink = _keeper(world).uplink
    uplink.is_cut = True
    yield
    uplink.is_cut = False


def _refused(world: SecretWorld, pattern: str, status: int) -> Iterator[None]:
    for signer in world.signers:
        signer.link.refusals[pattern] = status
    world.api.break_watches()
    yield
    for signer in world.signers:
        del signer.link.refusals[pattern]


def kubernetes_down(world: SecretWorld) -> Iterator[None]:
    yield from _refused(world, "", 0)


def writes_throttled(world: SecretWorld) -> Iterator[None]:
    yield from _refused(world, "(PATCH|POST) .*secrets", 429)


def lists_throttled(world: SecretWorld) -> Iterator[None]:
    yield from _refused(world, "GET .*/(secrets|pods|endpointslices)$", 429)


def answers_lost(world: SecretWorld) -> Iterator[None]:
    for signer in world.signers:
        signer.link.loss = 0.5
    yield
    for signer in world.signers:
        signer.link.loss = 0.0


def watches_expired(world: SecretWorld) -> Iterator[None]:
    world.api.expire_watches()
    yield


def lease_deleted(world: SecretWorld) -> Iterator[None]:
    world.api.put(LEASE, None)
    yield


def secret_deleted(world: SecretWorld) -> Iterator[None]:
    world.api.put(key_of("shop/web-tls"), None)
    yield


def pods_replaced(world: SecretWorld) -> Iterator[None]:
    for pod in world.chance.sample(world.kubernetes.pods, 2):
        world.kubernetes.restart(pod)
    yield


def port_closed(world: SecretWorld) -> Iterator[None]:
    world.chance.choice(world.kubernetes.pods).is_open = False
    yield
    for pod in world.kubernetes.pods:
        pod.is_open = True


def check_blocked(world: SecretWorld) -> Iterator[None]:
    world.chance.choice(world.kubernetes.pods).is_blocked = True
    yield
    for pod in world.kubernetes.pods:
        pod.is_blocked = False


def kubelet_hangs(world: SecretWorld) -> Iterator[None]:
    """Only a check can notice that, so it concerns a pod with an open port."""
    pod = next(pod for pod in world.kubernetes.pods if pod.service == "web")
    pod.visit_at = float("inf")
    yield
    pod.visit_at = 0.0


def pod_keeps_copy(world: SecretWorld) -> Iterator[None]:
    """A pod starts that never gets a change. It only calls others, or its port shows no roots."""
    service = world.chance.choice(("", "db"))
    pod = Pod("team/old", "team/db-tls", service, sync=None, asks_for_certificate=False)
    pod.has_keystore = world.chance.random() < 0.5
    world.kubernetes.create(pod)
    yield
    world.kubernetes.delete(pod)


def leader_lost(world: SecretWorld) -> Iterator[None]:
    if leader := world.cluster.leader:
        leader.kill()
    yield
    if leader:
        leader.start()


def servers_restarted(world: SecretWorld) -> Iterator[None]:
    world.cluster.restart()
    yield


OF_SIGNERS = (keeper_killed, signers_killed, keeper_frozen, keeper_without_kubernetes, keeper_without_servers)
OF_KUBERNETES = (kubernetes_down, writes_throttled, lists_throttled, answers_lost, watches_expired, lease_deleted)
OF_PODS = (secret_deleted, pods_replaced, port_closed, check_blocked, kubelet_hangs, pod_keeps_copy)
OF_SERVERS = (leader_lost, servers_restarted)


def drawn(seed: int, episodes: int = EPISODES, *, hsm: bool = False) -> Plan:
    """Return the plan of a seed. With fewer episodes, it is the beginning of the same run."""
    chance = random.Random(f"secrets {seed}")
    return Plan(seed, [_episode(chance) for _ in range(episodes)], hsm=hsm)


def _episode(chance: random.Random) -> Episode:
    kinds = chance.sample((OF_SIGNERS, OF_KUBERNETES, OF_PODS, OF_SERVERS), chance.choice((1, 2, 2, 3)))
    return Episode(
        faults=[chance.choice(kind) for kind in kinds],
        change=chance.choice((revoke, revoke, revoke, rotate, None)),
        seconds=chance.choice((3, 12, 40, 150, 300)),
        quiet=chance.choice((0, 0, 0, 2 * DAY)),
        lead=chance.choice((0, 2, chance.uniform(0, 400), chance.uniform(0, 400))),
    )
