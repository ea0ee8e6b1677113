"""Three servers, two signers, and pods that take their leaves from Secrets. Its invariants:

* unharmed: each running pod accepts each other one, unless a story has said otherwise.
* in effect: when the leader ends a revocation, no pod accepts a leaf from before it.
* withdrawn: a withdrawn root that has left a Secret never returns there.
* kept keys: a key is replaced only after a change of the root, or near the middle of its leaf's life. The exception is
  a Secret that a new keeper could not read at first: after 30 seconds it orders all missing leaves, for the other namespaces.
* finishes: after the faults, a revocation ends without ``-force``, and the pods have the present roots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import product

from caserver.cli.ca.command_lines import Retry
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.printers.colour import plain
from caserver.client.client import ClientError, new_idempotency_key
from caserver.health.holders import check_holders
from caserver.pki.checks import Check
from caserver.server.state.machine.revocation import is_unfinished
from tests.sim.mesh import world
from tests.sim.mesh.clocks import HOUR
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.tls_secrets.kubernetes import Kubernetes, Pod, held_in, text_in
from tests.sim.mesh.verifiers import Certificates, by_both, by_search, from_pem
from tests.testkit.cli.narration import PLAIN, watching

SETTLED = 150  # seconds in which all pods have a change
_FINISHED = 600  # seconds: three steps with the kubelets' delay, and a takeover
# A checked Secret, one that an ingress controller in another namespace reads, and one with a pod that has no port.
SECRETS = {
    "shop/web-tls": {"service": "web", "check": "web:443"},
    "shop/edge-tls": {"service": "edge", "check": ["ingress/traefik:https"]},
    "team/db-tls": {"service": "db", "check": "db:https"},
}
PODS = (
    Pod("shop/web", "shop/web-tls", "web"),
    Pod("shop/web", "shop/web-tls", "web", is_ready=False),
    Pod("ingress/traefik", "shop/edge-tls", "traefik", sync=(1, 3)),
    Pod("team/db", "team/db-tls", "db", sync=(5, 20)),
    Pod("team/backup", "team/db-tls"),
)


class SecretWorld(world.World):
    """A story may replace ``live``, and calls ``begin`` first."""

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.kubernetes = Kubernetes(self)
        self.api = self.kubernetes.api
        self.signers = self.kubernetes.signers
        self.api.listeners.append(self._written)
        self.told: list[str] = []  # by revoke
        self.accessor = ""  # of the token of the signers
        self.may_harm = False
        self.may_replace_keys = False
        self._unread = set[str]()  # Secrets that a keeper has ordered a leaf for, without having read them
        self._stolen = set[Certificates]()
        self._dropped = set[tuple[object, bytes]]()  # Secret and root

    def begin(self, secrets: Mapping[str, dict] = SECRETS, pods: Iterable[Pod] = PODS, **settings) -> list[Pod]:
        """Start everything, and return the pods."""
        for server in self.cluster.servers.values():
            server.start()
        self.wait(4)
        self.accessor = self.kubernetes.give_token({block["service"]: None for block in secrets.values()})
        self.kubernetes.settings = {"secret": dict(secrets), **settings}
        created = [self.kubernetes.create(replace(pod)) for pod in pods]
        self.kubernetes.start()
        self.wait(20)
        return created

    def wait(self, seconds: float) -> None:
        self._wait(seconds)

    def until(self, is_true: Callable[[], object], seconds: float, invariant: str = "story") -> float:
        """Return the seconds until something is true, and fail after ``seconds``."""
        began = self.loop.lived
        while not is_true():
            self.check(invariant, self.loop.lived > began + seconds and f"waited {seconds} s; {self.holders()}")
            self.wait(0.5)
        return self.loop.lived - began

    def pass_days(self, days: float) -> None:
        for _ in range(int(days * 24 / 12)):
            self.loop.skip(12 * HOUR)
            self.wait(SETTLED)

    # -- the operator

    def holders(self) -> dict:
        return self.operator.call("GET", "/v1/connect/ca/holders").json()

    def warnings(self, holders: dict | None = None) -> list[Check]:
        """Return the findings of ``status`` and ``doctor`` on the holders."""
        checks = check_holders(holders or self.holders(), datetime.fromtimestamp(self.loop.wall, UTC))
        return [check for check in checks if check.remedy]

    def revoke(self, *, force: bool = False, pause: Callable[[float], None] | None = None, **flags: str) -> dict:
        """Run the command, and return its last answer. ``told`` gets its output."""
        key = new_idempotency_key()

        def send(query: Mapping[str, str] | None) -> dict:
            try:
                if query is None:
                    return self.operator.call("GET", "/v1/connect/ca/revocation").json()
                return self.operator.call("PUT", "/v1/connect/ca/revoke", key=key * ("finish" in query), **query).json()
            except ClientError as exc:
                raise CommandFailed(str(exc)) from exc

        self.steal()
        self.told.clear()
        command = watching(send, partial(send, None), pause or self.wait, self.told.append, force=force, settle=None)
        result = command.finish({name.replace("_", "-"): value for name, value in flags.items()})
        self.told.append(plain(PLAIN.result(result, Retry(may_skip=True))))
        return result

    def steal(self) -> None:
        """Let each present leaf stand for the stolen one of the next revocation."""
        if not self.is_revoking:
            self._stolen = {pod.loaded.chain for pod in self.kubernetes.running}

    @property
    def is_revoking(self) -> bool:
        return is_unfinished(self.cluster.machine.state)

    @property
    def is_settled(self) -> bool:
        """Whether each pod has the roots of the servers, and a leaf of the active one."""
        roots = {*self.witness.roots}
        return all(
            pod.loaded and {*pod.loaded.roots} == roots and self.is_of_active_root(pod.loaded.chain)
            for pod in self.kubernetes.pods
        )

    def accepting_thief(self) -> list[str]:
        pairs = product(self.kubernetes.running, self._stolen)
        return sorted({pod.title for pod, chain in pairs if not by_search(chain, pod.loaded.roots, self.loop.wall)})

    # -- invariants

    def look(self) -> None:
        """Let the pods call each other."""
        self._unread.update(title for signer in self.signers for title in signer.unread_secrets())
        for client, server in () if self.may_harm else product(self.kubernetes.running, repeat=2):
            fault = by_both(client.loaded.chain, server.loaded.roots, self.loop.wall)
            self.check("unharmed", fault and f"{server.title} refuses {client.title}: {fault}")
        if self._stolen and self.witness.withdrawn and not self.is_revoking and not self.may_harm:
            gone = {chain for chain in self._stolen if by_search(chain, self.witness.roots, self.loop.wall)}
            if gone == self._stolen:
                self.check("in effect", self.accepting_thief())

    def is_of_active_root(self, chain: Certificates) -> bool:
        return not by_search(chain[:1], from_pem(self.cluster.machine.state.active_root.pem), self.loop.wall)

    def _written(self, key, before, after) -> None:
        if key[0] != "secrets" or not (before and after) or not self.api.writes[key]:
            return
        old = held_in(before)
        new = held_in(after)
        self.note(f"{key} has {new}")
        self.check("withdrawn", [root for root in new.roots if (key, root) in self._dropped])
        self._dropped.update((key, root) for root in self.witness.withdrawn.difference(new.roots))
        if text_in(before, "tls.key") == text_in(after, "tls.key") or self.may_replace_keys:
            return
        if (title := "/".join(key[1:])) in self._unread:
            self._unread.remove(title)
            self.event("exempt: a keeper has ordered a leaf before it could read the Secret")
        else:
            leaf = old.chain[0]
            is_young = self.loop.wall < leaf.begins + 0.44 * (leaf.ends - leaf.begins)
            self.check("kept keys", is_young and self.is_of_active_root(old.chain) and f"{key} had {old}")

    # -- a run of the search

    def live(self) -> None:
        is_quick = self.plan.seed % 2  # then no checked pod hides a step that comes too early for the other one
        secrets = SECRETS if self.plan.seed % 4 else SECRETS | {"team/db-tls": {"service": "db"}}
        self.begin(secrets, [replace(pod, sync=(1, 3)) if is_quick and pod.service else pod for pod in PODS])
        for episode in self.plan.episodes:
            self._unread.clear()
            self._disturb(episode)
            self.until(lambda: not self.is_revoking and self.is_settled, _FINISHED, "finishes")
            self.until(self._is_clear, SETTLED, "finishes")
            self.pass_days(episode.quiet / (24 * HOUR))

    def _is_clear(self) -> bool:
        with suppress(ClientError):
            found = self.holders()
            counted = found["Confirmed"] + found["Written"]
            return (counted, found["Failing"], found["Blockers"]["Total"]) == (len(SECRETS), 0, 0)
        return False

    def _disturb(self, episode: Episode) -> None:
        self._change(episode)
        self.wait(episode.lead)
        with ExitStack() as faults:
            for fault in episode.faults:
                self.event(f"fault: {fault.__name__}")
                faults.enter_context(contextmanager(fault)(self))
            self.wait(episode.seconds)
        self.note("== the faults have ended")
        self.wait(5)


def simulate(plan: Plan, parts: world.Parts | None = None) -> world.Report:
    """Run one plan."""
    return world.simulate(plan, parts, SecretWorld)


def play(story: Callable[[SecretWorld], None], **settings) -> None:
    """Run a story, which may block. ``settings`` are those of ``Plan``."""

    class Scene(SecretWorld):
        live = story

    if violation := world.simulate(Plan(1, (), **settings), kind=Scene).violation:
        raise AssertionError(violation)
