"""A Kubernetes with two real signers, and a controller that replaces pods."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from caserver.client.runtime import Runtime
from caserver.host.signer.settings import read_settings
from caserver.host.signer_process import Signer
from caserver.server.holders.pods import PODS_LEVEL
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.cluster import URLS
from tests.sim.mesh.network import LATENCY, Uplink
from tests.sim.mesh.threads import Condition, Lock, Workers, in_thread
from tests.testkit.doubles.kubelets import TICK, Kubelets, Pod
from tests.testkit.doubles.kubernetes import ApiServer, Document, Link

if TYPE_CHECKING:
    from tests.sim.mesh.pods.world import PodWorld

# The service of each account. Hosts have ``web``, too.
RULES = {"shop/web": "web", "shop/cart": "cart", "batch/report": "report"}


class Kubernetes:
    def __init__(self, world: PodWorld) -> None:
        self._world = world
        chance = random.Random(f"kubernetes {world.plan.seed}")
        self.api = ApiServer(world.plan.release, lambda: world.loop.wall, chance)
        self.kubelets = Kubelets(self.api)
        self.signers = [SignerPod(world, self, name) for name in ("signer-1", "signer-2")]
        self.rules = dict(RULES)
        self.directory = world.directory / "signer"
        self.directory.mkdir()
        self.images: list[dict[str, Document]] = []  # copies of the bundles
        self.gone_at: dict[str, float] = {}  # by UID, as ``MeshLoop.lived``
        self.replaced: dict[Pod, Pod] = {}  # a new pod, and the one that ends when it runs

    def start(self) -> None:
        """Give the signers a token, and start the kubelets."""
        body = {"ServiceIdentities": [{"ServiceName": each} for each in RULES.values()]}
        (self.directory / "token").write_text(
            self._world.operator.call("PUT", "/v1/acl/token", body).json()["SecretID"]
        )
        self._world.spawn(self._world.process("kubelets"), self._run())

    def service_of(self, pod: Pod) -> str:
        """Return the service that a pod should get now; empty if there is none."""
        has_level = self._world.cluster.machine.state.level >= PODS_LEVEL
        return self.rules.get(f"{pod.namespace}/{pod.account}", "") if has_level else ""

    @property
    def served(self) -> list[Pod]:
        return [each for each in self.kubelets.pods.values() if self.service_of(each)]

    @property
    def waiting(self) -> list[Pod]:
        """The pods for which a signer has work."""
        return [each for each in self.served if (each.request or not each.runs) and not each.denial]

    def set_rules(self, rules: dict[str, str]) -> None:
        self.rules = rules
        for each in self.signers:
            each.restart()

    def roll_out(self, pods: Iterable[Pod]) -> None:
        """Replace pods. One of a deployment runs until its successor does."""
        for old in [each for each in pods if each not in self.replaced.values()]:
            new = self.kubelets.create(replace(old))
            self._world.note(f"{new} replaces {old}")
            if old in self.replaced:
                self.replaced[new] = self.replaced.pop(old)
            if old.runs and old.deployment:
                self.replaced[new] = old
            else:
                self.delete(old)

    def delete(self, pod: Pod, phase: str = "") -> None:
        self.kubelets.delete(pod, phase=phase)
        self.gone_at[pod.uid] = self._world.loop.lived

    async def _run(self) -> None:
        while True:
            self.kubelets.tick()
            for new in [each for each in self.replaced if each.runs]:
                self.delete(self.replaced.pop(new))
            await asyncio.sleep(TICK)


class SignerPod:
    """One replica of the signer."""

    def __init__(self, world: PodWorld, kubernetes: Kubernetes, name: str) -> None:
        self._world, self._kubernetes, self.name = world, kubernetes, name
        self.clock = MachineClock(world.loop)
        self.uplink = Uplink(world, name, self.clock)
        self.link = Link(kubernetes.api, lambda: self.clock.wall, self._keep_awake)
        self.cluster_name = ""
        self.process = None
        self.signer: Signer | None = None

    def start(self) -> None:
        if self.process is None:
            self.clock.boot()
            self.link.has_answer = False
            self.process = self._world.process(self.name)
            self._world.spawn(self.process, self._run())

    def kill(self) -> None:
        if self.process is not None:
            self._world.kill(self.process)
            self.process = self.signer = None

    def restart(self) -> None:
        if self.process is not None:
            self.kill()
            self.start()

    @property
    def is_ready(self) -> bool:
        return self.signer is not None and self.signer.is_ready()

    def _keep_awake(self) -> None:
        self._world.busy_until = self._world.loop.time() + 2 * LATENCY[1]

    async def _run(self) -> None:
        world, process, directory = self._world, self.process, self._kubernetes.directory
        settings = {
            "servers": URLS,
            "token_file": f"{directory}/token",
            "cluster_name": self.cluster_name,
            "kubernetes": {"address": "https://kubernetes.test"},
            "refresh_after": f"{world.plan.refresh_after}s",
            "service": {service: {"accounts": [account]} for account, service in self._kubernetes.rules.items()},
        }
        (directory / "signer.json").write_text(json.dumps(settings))
        runtime = Runtime(
            clock=self.clock,
            entropy=world.entropy(),
            start_thread=lambda work, _name: world.spawn(process, in_thread(work)),
            condition=Condition,
            lock=Lock,
            client=self.uplink.client,
        )
        read = read_settings([f"{directory}/signer.json"], {})
        self.signer = Signer(read, world.parts.link(self.link), runtime, Workers())
        await self.signer.run()
