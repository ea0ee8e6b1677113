"""Three servers, two signers and a Kubernetes without hosts, for tests that tell one story."""

from __future__ import annotations

from collections.abc import Callable

from tests.sim.mesh.pods.plan import PodPlan
from tests.sim.mesh.pods.world import PodWorld
from tests.sim.mesh.verifiers import Certificates, from_pem
from tests.sim.mesh.world import simulate
from tests.testkit.doubles.kubelets import Pod


class Scene(PodWorld):
    """The writes of the signers are checked as in the mesh."""

    story: Callable[[Scene], None]

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.api, self.kubelets, self.signers = self.kubernetes.api, self.kubernetes.kubelets, self.kubernetes.signers

    def live(self) -> None:
        for each in self.cluster.servers.values():
            each.start()
        self.wait(4)
        self.kubernetes.start()
        for each in self.signers:
            each.start()
        self.wait(6)
        self.story(self)
        self.verdict.set_result("")

    def wait(self, seconds: float) -> None:
        self._wait(seconds)

    def until(self, is_true: Callable[[], object], seconds: float) -> float:
        """Return the seconds until something is true, and fail after ``seconds``."""
        began = self.loop.time()
        while not is_true():
            assert self.loop.time() < began + seconds, "".join(self.trace[-15:])
            self.wait(0.25)
        return self.loop.time() - began

    def create(self, account: str = "shop/web", **fields) -> Pod:
        return self.kubelets.create(Pod(*account.split("/"), **fields))

    def running(self, account: str = "shop/web", **fields) -> Pod:
        pod = self.create(account, **fields)
        self.until(lambda: pod.runs, 3)
        return pod

    def events_of(self, pod: Pod) -> list[str]:
        return [each["message"] for each in self.api.events.values() if each["involvedObject"]["uid"] == pod.uid]

    def held(self) -> int:
        """Return the number of leaves that count as delivered and held."""
        return sum(each.is_held and bool(getattr(each, "delivered_at", 0)) for each in self.receipts())

    @property
    def bundle(self) -> Certificates:
        return from_pem(self.kubelets.roots)

    @property
    def ready(self) -> list[bool]:
        return [each.is_ready for each in self.signers]


def play(story: Callable[[Scene], None], **settings) -> None:
    """Run a story, which may block. ``settings`` are those of ``PodPlan``."""

    def scene(*args) -> Scene:
        (found := Scene(*args)).story = story
        return found

    violation = simulate(PodPlan(1, (), **settings), kind=scene).violation
    if violation:
        raise AssertionError(violation)
