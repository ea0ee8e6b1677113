"""The changes that all examples go through together, while honest clients send requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from enum import IntEnum, auto
from functools import partial

from cryptography import x509

from caserver.host.workload.files import is_applied, roots_change
from caserver.pki.certificates import load_certificate
from caserver.pki.keys import key_info
from caserver.pki.post_quantum.parameters import SETS
from tests.testkit.processes.cluster import SLOW_POLL, NotInTime, wait_for
from tests.testkit.traffic.callers import Callers, wait_until_accepted
from tests.testkit.trials.examples.site import SERVICES, STOLEN, Site
from tests.testkit.trials.examples.table import SERVERS, UNPROTECTED, Server
from tests.testkit.trials.examples.thief import FULL, RESUMED, Thief, Way

_PAUSE = 0.4  # seconds between two requests of a client
_LONG_PAUSE = 2.0  # in the revocation and for stock clients; well below the pause of an agent between two reloads
_RELOADS_WITHIN = 30.0


class Stage(IntEnum):
    """ML-DSA comes last, because it ends TLS 1.2, the partner, and the programs that lack it."""

    START = auto()
    RENEWAL = auto()
    ROTATION = auto()
    REVOCATION = auto()
    MLDSA_ROOT = auto()
    MLDSA_LEAVES = auto()

    @property
    def is_classical(self) -> bool:
        """In the other stages, all clients are processes: the Python of the tests may lack ML-DSA."""
        return self < Stage.MLDSA_ROOT

    @property
    def servers(self) -> list[Server]:
        return [server for server in SERVERS.values() if server.has_mldsa or self.is_classical]


class Trial:
    """Takes a site through the stages, and keeps what the clients have seen."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.stage = Stage.START
        self.failures = dict[str, list[str]]()  # of honest clients during the last change, by server
        self.thief_before = dict[str, set[Way]]()
        self.thief_after = dict[str, set[Way]]()
        self._leaves = dict[str, x509.Certificate]()
        self._is_broken = False
        self._settle()

    def reach(self, stage: Stage) -> None:
        """Make all changes up to this stage."""
        assert not self._is_broken, f"the stage {self.stage.name} has failed"
        assert self.stage <= stage
        while self.stage < stage:
            self.stage = Stage(self.stage + 1)
            self._is_broken = True
            try:
                getattr(self, f"_{self.stage.name.lower()}")()
            except Exception as exc:
                exc.add_note(self.site.host.logs())
                raise
            self._is_broken = False

    def _renewal(self) -> None:
        restarts = self._restarts()
        self._change(*(f"caserver connect ca renew {service}" for service in (*SERVICES, "etcd")), has_new_root=False)
        assert self._restarts() == restarts

    def _rotation(self) -> None:
        restarts = self._restarts()
        self._change("caserver connect ca rotate", has_new_root=True)
        assert self._restarts() == [count + 1 for count in restarts]

    def _revocation(self) -> None:
        """Revoke a host of ours, and one of the partner."""
        site = self.site
        stolen = site.steal()
        thieves = {
            server.name: Thief(site.address(server), server.request, stolen[server.client])
            for server in (*SERVERS.values(), UNPROTECTED)
        }
        for name, thief in thieves.items():
            thief.refresh()
            self.thief_before[name] = thief.ways_in()
        revoke = f"caserver revoke -host={STOLEN} -settle=3s"
        refreshes = {name: partial(thief.refresh, RESUMED & self.thief_before[name]) for name, thief in thieves.items()}

        def refuse_handshakes() -> bool | None:
            return not any(thief.ways_in(FULL) for thief in thieves.values()) or None

        with self._traffic(has_new_root=True), Callers(refreshes, pause=_LONG_PAUSE), ThreadPoolExecutor() as pool:
            theirs = pool.submit(site.partner.run, revoke)
            for printed in (site.operator.run(revoke), theirs.result()):
                assert f"Revoked: host {STOLEN}. Services refuse" in printed, printed
            # A program without a check may still be reloading. If it never does, its own case fails.
            with suppress(NotInTime):
                wait_for("the new roots", refuse_handshakes, within=_RELOADS_WITHIN, poll=SLOW_POLL)
        self.thief_after = {name: thief.ways_in() for name, thief in thieves.items()}

    def _mldsa_root(self) -> None:
        self.site.prepare_for_mldsa()
        self._await_answers()
        self._change("caserver config set PrivateKeyType=mldsa PrivateKeyBits=65 -allow-unchecked", has_new_root=True)
        assert {leaf.signature_algorithm_oid.dotted_string for leaf in self._leaves.values()} == {SETS["mldsa-65"].oid}

    def _mldsa_leaves(self) -> None:
        self._change("caserver config set LeafKeyType=mldsa-65 -allow-unchecked", has_new_root=False)
        assert {key_info(leaf.public_key()) for leaf in self._leaves.values()} == {("mldsa", 65)}

    def _restarts(self) -> list[int]:
        return [len(unit.restarts) for unit in self.site.units]

    def _change(self, *lines: str, has_new_root: bool) -> None:
        """Run commands. No program sees the change before its agent starts, so earlier requests would prove nothing."""
        agents = self.site.change(*lines)
        with self._traffic(has_new_root=has_new_root):
            for agent in agents:
                agent.launch()
            for agent in agents:
                agent.await_notice("READY=1")

    @contextmanager
    def _traffic(self, *, has_new_root: bool) -> Iterator[None]:
        """Send requests during a change, and until every program uses a new key."""
        before = self._leaves
        is_classical = self.stage.is_classical
        exchanges = {
            server.name: partial(self.site.send if is_classical else self.site.use, server)
            for server in self.stage.servers
            if not (has_new_root and server.restarts)
        }
        with Callers(exchanges, pause=_PAUSE if self.stage < Stage.REVOCATION else _LONG_PAUSE) as callers:
            yield
            self._settle()
            wait_for("requests", lambda: all(callers.seen[name] or callers.errors[name] for name in exchanges) or None)
        self.failures = callers.errors
        assert {leaf.issuer != before[name].issuer for name, leaf in self._leaves.items()} == {has_new_root}

    def _settle(self) -> None:
        """Wait until no former key is in use, and the agents have run their commands."""
        site = self.site
        readers = {service: partial(self._written_leaf, service) for service in ("web", "shop", "intruder")}
        served = site.served_leaf if self.stage.is_classical else site.served_mldsa_leaf
        for server in self.stage.servers:
            for machine in site.machines(server):
                readers[f"{server.name} at {machine.address}"] = partial(served, server, machine)
        self._leaves = {
            name: wait_for(f"a new leaf of {name}", partial(self._new_leaf, name, read), poll=SLOW_POLL)
            for name, read in readers.items()
        }
        reloaded = [site.host.files(service) for service in ("web", "shop", "edge", "db", "mqtt")]
        wait_for("the restarts", lambda: not any(roots_change(unit.files) for unit in site.units) or None)
        wait_for(
            "the reloads",
            lambda: all(is_applied(files, (files / "current").resolve().name) for files in reloaded) or None,
        )

    def _await_answers(self) -> None:
        for server in self.stage.servers:
            wait_until_accepted(partial(self.site.send, server))

    def _written_leaf(self, service: str) -> x509.Certificate:
        return load_certificate((self.site.files(service) / "cert.pem").read_text())

    def _new_leaf(self, name: str, read: Callable[[], x509.Certificate | None]) -> x509.Certificate | None:
        leaf = read()
        former = self._leaves.get(name)
        return None if leaf and former and leaf.public_key() == former.public_key() else leaf
