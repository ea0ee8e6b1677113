"""A Kubernetes whose kubelets bring Secrets to their pods late, and two real signers."""

from __future__ import annotations

import asyncio
import base64
import json
import random
import ssl
from dataclasses import dataclass, field, replace
from itertools import count
from typing import TYPE_CHECKING

from caserver.client.probe import Handshake
from caserver.client.runtime import Runtime
from caserver.host.signer.settings import read_settings
from caserver.host.signer_process import Signer
from tests.sim.mesh.clocks import MachineClock
from tests.sim.mesh.cluster import URLS
from tests.sim.mesh.host import Held
from tests.sim.mesh.network import Uplink
from tests.sim.mesh.threads import Condition, Lock, Workers, block, in_thread
from tests.sim.mesh.verifiers import by_search, from_pem
from tests.testkit.doubles.kubernetes import Document, Link, stamp
from tests.testkit.doubles.kubernetes_objects import ObjectStore

if TYPE_CHECKING:
    from tests.sim.mesh.tls_secrets.world import SecretWorld

LEASE = ("leases", "caserver", "caserver-signer")
SYNC = (60.0, 90.0)  # seconds between two visits of a kubelet
PORT = 8443
_TIMEOUT = 5.0  # of a handshake


def key_of(secret: str) -> tuple[str, str, str]:
    return "secrets", *secret.split("/")


def text_in(secret: Document, name: str) -> str:
    return base64.b64decode(secret["data"].get(name, "")).decode()


def held_in(secret: Document) -> Held:
    return Held(from_pem(text_in(secret, "tls.crt")), from_pem(text_in(secret, "ca.crt")))


@dataclass(eq=False)
class Pod:
    """A pod of a Deployment. It starts when its Secret exists."""

    deployment: str  # NAMESPACE/NAME
    secret: str
    service: str = ""  # of Kubernetes, in its namespace; empty if it only calls others
    sync: tuple[float, float] | None = SYNC  # None: it keeps a copy from its start
    has_keystore: bool = False  # that copy comes from an init container, and not from subPath
    is_ready: bool = True
    is_open: bool = True  # its port
    is_blocked: bool = False  # by a NetworkPolicy
    declines: bool = False  # each handshake of the check
    asks_for_certificate: bool = True
    name: str = field(default="", init=False)
    address: str = field(default="", init=False)
    loaded: Held | None = field(default=None, init=False)
    visit_at: float = field(default=0.0, init=False)

    @property
    def key(self) -> tuple[str, str, str]:
        return "pods", self.deployment.partition("/")[0], self.name

    @property
    def title(self) -> str:
        return "/".join(self.key[1:])


class Kubernetes:
    def __init__(self, world: SecretWorld) -> None:
        self._world = world
        self._chance = random.Random(f"kubernetes {world.plan.seed}")
        self._numbers = count(1)
        self.api = ObjectStore(lambda: world.loop.wall, self._chance)
        self.signers = [SignerPod(world, self, name) for name in ("signer-1", "signer-2")]
        self.pods: list[Pod] = []
        self.settings: dict[str, object] = {}  # of the signers
        self.directory = world.directory / "signer"
        self.directory.mkdir()

    def start(self) -> None:
        self._world.spawn(self._world.process("kubelets"), self._run_kubelets())
        for signer in self.signers:
            signer.start()

    def give_token(self, services) -> str:
        """Write a new token for the signers, and return its accessor ID."""
        body = {"ServiceIdentities": [{"ServiceName": service} for service in services]}
        token = self._world.operator.call("PUT", "/v1/acl/token", body).json()
        (self.directory / "token").write_text(token["SecretID"])
        return token["AccessorID"]

    def secret(self, title: str) -> Document | None:
        return self.api.objects.get(key_of(title))

    @property
    def running(self) -> list[Pod]:
        return [pod for pod in self.pods if pod.loaded]

    @property
    def keeper(self) -> SignerPod | None:
        """The signer that shows metrics of Secrets."""
        return next((signer for signer in self.signers if signer.readings("secret_expiry_seconds")), None)

    def create(self, pod: Pod) -> Pod:
        number = next(self._numbers)
        deployment = pod.deployment.partition("/")[2]
        pod.name = f"{deployment}-5d8f-{number}"
        pod.address = f"10.244.0.{number}"
        owner = {"kind": "ReplicaSet", "name": f"{deployment}-5d8f", "controller": True}
        namespace, _, secret = pod.secret.partition("/")
        volumes = [{"name": "tls", "secret": {"secretName": secret}}] if namespace == pod.key[1] else []
        metadata = {"ownerReferences": [owner], "labels": {"pod-template-hash": "5d8f"}}
        mount = {"name": "tls", "mountPath": "/tls"} | ({} if pod.sync else {"subPath": "tls.crt"})
        spec = {"volumes": volumes, "containers": [{"name": "main", "volumeMounts": [mount]}]}
        if pod.has_keystore:
            mounts = [{"name": "tls", "mountPath": "/tls"}, {"name": "store", "mountPath": "/store"}]
            spec = {
                "volumes": [*volumes, {"name": "store", "emptyDir": {}}],
                "initContainers": [{"name": "keytool", "volumeMounts": mounts}],
                "containers": [{"name": "main", "volumeMounts": mounts}],
            }
        self.api.put(pod.key, {"metadata": metadata, "spec": spec})
        self.pods.append(pod)
        self.publish(pod)
        self._visit(pod)
        return pod

    def delete(self, pod: Pod) -> None:
        self.pods.remove(pod)
        self.api.put(pod.key, None)
        self.publish(pod)

    def restart(self, pod: Pod, **changes) -> Pod:
        new = self.create(replace(pod, **changes))
        self.delete(pod)
        return new

    def publish(self, of: Pod) -> None:
        """Write the Service of a pod and its endpoints. The Service has another port number than its pods."""
        if not of.service:
            return
        namespace = of.key[1]
        ports = [{"name": "metrics", "port": 9090}, {"name": "https", "port": 443}]
        self.api.put(("services", namespace, of.service), {"spec": {"ports": ports}})
        endpoints = [
            {
                "addresses": [pod.address],
                "conditions": {"ready": pod.is_ready},
                "targetRef": {"kind": "Pod", "name": pod.name, "uid": self.api.objects[pod.key]["metadata"]["uid"]},
            }
            for pod in self.running
            if (pod.key[1], pod.service) == (namespace, of.service)
        ]
        part = {
            "metadata": {"labels": {"kubernetes.io/service-name": of.service}},
            "addressType": "IPv4",
            "endpoints": endpoints or None,
            "ports": [{"name": "metrics", "port": 9090}, {"name": "https", "port": PORT}],
        }
        self.api.put(("endpointslices", namespace, f"{of.service}-x7k"), part)

    async def _run_kubelets(self) -> None:
        while True:
            for pod in self.pods:
                if self._world.loop.lived >= pod.visit_at:
                    self._visit(pod)
            self._world.look()
            await asyncio.sleep(0.5)

    def _visit(self, pod: Pod) -> None:
        """A kubelet keeps the files of a deleted Secret."""
        if (secret := self.secret(pod.secret)) is None:
            return
        is_start = pod.loaded is None
        if held_in(secret) != pod.loaded:
            pod.loaded = held_in(secret)
            self._world.note(f"{pod.title} loads {pod.loaded}")
        pod.visit_at = self._world.loop.lived + self._chance.uniform(*pod.sync) if pod.sync else float("inf")
        if is_start:
            if pod.has_keystore:
                ended = {"terminated": {"exitCode": 0, "startedAt": stamp(self._world.loop.wall)}}
                self.api.patch(pod.key, {"status": {"initContainerStatuses": [{"name": "keytool", "state": ended}]}})
            self.start_container(pod)
            self.publish(pod)

    def start_container(self, pod: Pod) -> None:
        """Start the program of a pod, also after a crash. It gets the files that its volume has."""
        running = {"name": "main", "state": {"running": {"startedAt": stamp(self._world.loop.wall)}}}
        self.api.patch(pod.key, {"status": {"containerStatuses": [running]}})


class _Probe:
    """Answers the handshakes of ``check`` as nginx does with TLS 1.3 (port ``Prober``)."""

    def __init__(self, world: SecretWorld, address: tuple[str, int]) -> None:
        self._world = world
        self._address = address

    def is_shared(self, **_: bool) -> bool:
        return False

    def shake(self, _name, chain_pem: str = "", _key: object = None, *, waits: bool = False) -> Handshake:
        world = self._world
        pod = next((pod for pod in world.kubernetes.running if pod.address == self._address[0]), None)
        block(asyncio.sleep(_TIMEOUT if pod is None or pod.is_blocked else 0.005))
        if pod is None or pod.is_blocked:
            return Handshake(error=TimeoutError("timed out"))
        if not pod.is_open or self._address[1] != PORT:
            return Handshake(error=ConnectionRefusedError("connection refused"))
        if pod.declines:
            return Handshake(error=ssl.SSLError("handshake failure"))
        chain = "".join(map(ssl.DER_cert_to_PEM_cert, pod.loaded.chain))
        if not pod.asks_for_certificate:
            return Handshake(chain)
        names = b"".join(root.parsed.subject.public_bytes() for root in pod.loaded.roots)
        is_refused = waits and by_search(from_pem(chain_pem), pod.loaded.roots, world.loop.wall)
        refusal = ssl.SSLError()
        refusal.reason = "TLSV1_ALERT_UNKNOWN_CA"
        return Handshake(chain, b"\x0d" + names, refusal if is_refused else None)


class SignerPod:
    """One replica of the signer."""

    def __init__(self, world: SecretWorld, kubernetes: Kubernetes, name: str) -> None:
        self._world = world
        self._kubernetes = kubernetes
        self.name = name
        self.clock = MachineClock(world.loop)
        self.uplink = Uplink(world, name, self.clock)
        self.link = Link(kubernetes.api, lambda: self.clock.wall, lambda: None)
        self.process = None
        self.signer: Signer | None = None
        self._work: asyncio.Task | None = None

    def start(self) -> None:
        if self.process is None:
            self.clock.boot()
            self.link.has_answer = False
            self.process = self._world.process(self.name)
            self._work = self._world.spawn(self.process, self._run())

    def kill(self) -> None:
        if self.process is not None:
            self._world.kill(self.process)
            self.process = None
            self.signer = None

    def terminate(self) -> None:
        """End it as SIGTERM does."""
        self._work.cancel()
        block(asyncio.wait([self._work]))
        block(self._world.spawn(self.process, self.signer.leave()))
        self.kill()

    def unread_secrets(self) -> list[str]:
        """Return the Secrets that it has never listed, although it has begun to order leaves."""
        tenure = self.signer and self.signer._duties[-1]._tenure
        writers = tenure.writers.items() if tenure and tenure._feed else ()
        return [title for title, each in writers if not each.latest and tenure._secrets[each.block.namespace].is_stale]

    def readings(self, metric: str) -> dict[str, float]:
        found = self.signer.readings() if self.signer else ()
        return {each.labels["secret"]: each.value for each in found if each.metric.name == f"caserver.signer.{metric}"}

    @property
    def problem(self) -> str:
        return self.signer.problems["secrets"]

    async def _run(self) -> None:
        world = self._world
        process = self.process
        directory = self._kubernetes.directory
        settings = {
            "servers": URLS,
            "token_file": f"{directory}/token",
            "kubernetes": {"address": "https://kubernetes.test", "namespace": "caserver"},
            **self._kubernetes.settings,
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
        self.signer = Signer(
            read_settings([f"{directory}/signer.json"], {}),
            world.parts.link(self.link),
            runtime,
            Workers(),
            lambda address: _Probe(world, address),
        )
        await self.signer.run()
