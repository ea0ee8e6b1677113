"""The course of the trial. ``scripts/fortnight`` runs it, and ``tests/e2e/fortnight_test.py`` its short form."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

from caserver.host.workload.files import is_applied, roots_change
from caserver.pki.certificates import load_certificate, read_all
from tests.testkit.processes.cluster import SLOW_POLL, NotInTime, wait_for
from tests.testkit.traffic.callers import Callers, wait_until_accepted
from tests.testkit.trials.fortnight.peers import Client, Files, Server, accepts
from tests.testkit.trials.fortnight.site import Site

HOUR = 3600
RENEWED_AFTER = 40 * HOUR  # at the latest, for a leaf of 72 hours
DONE, RESTARTING = "done", "restarting"


@dataclass(frozen=True)
class Form:
    """The size of a trial."""

    step_hours: int  # a step must fit into the rest of a leaf's life, or make all leaves due
    members: int  # of etcd
    pause: float  # seconds between two handshakes of a pair
    is_hurried: bool  # skips the half minute in which agents replace their leaves


LONG, SHORT = Form(6, 3, 0.15, is_hurried=False), Form(48, 1, 0.4, is_hurried=True)


class Trial:
    """Each client calls each server all the time. The test itself calls etcd and Mosquitto, with the files of ``shop``."""

    def __init__(self, site: Site, form: Form, *, tell: Callable[[str], None] = print) -> None:
        self._site, self._tell, self._began = site, tell, time.monotonic()
        self._shop, self._web = site.clients["Go"].files, site.servers["Go"].files
        self._programs: dict[str, Server | Client] = {
            **{f"{name} as server": each for name, each in site.servers.items()},
            **{f"{name} as client": each for name, each in site.clients.items()},
            **{name: Server(each.files, each.port, each.dialogue) for name, each in site.units.items()},
        }
        self._exchanges = {name: partial(self._call_unit, name) for name in site.units} | {
            f"{caller} to {callee}": partial(_call, client, server)
            for caller, client in site.clients.items()
            for callee, server in site.servers.items()
        }
        self._callers = Callers(self._exchanges, pause=form.pause)
        self._form, self._stage = form, "start"

    def run(self) -> None:
        """AssertionError if anything fails."""
        for exchange in self._exchanges.values():
            wait_until_accepted(exchange)
        with self._callers:
            self._settle()
            self._refuse("a foreign CA", {name: each.of_foreign_ca() for name, each in self._good_peers().items()})
            self._replace_root("rotate")
            self._pass_days(0, 10)
            expiring = self._good_peers()
            self._pass_days(10, 14)
            self._refuse("an expired leaf", expiring)
            (root,), withdrawn = self._roots(), self._good_peers()
            self._replace_root("distrust")
            self._stage = "withdraw"
            self._site.caserver("connect", "ca", "withdraw", root["ID"])
            self._settle()
            assert all(
                each.leaf.not_valid_after_utc.timestamp() > self._site.clock.now() for each in withdrawn.values()
            )
            self._refuse("a leaf of the withdrawn root", withdrawn)
        self._check()
        self._check_restarts()
        self._tell(f"none of {self._count(DONE)} handshakes failed; {self._count(RESTARTING)} more met a restart")

    def _replace_root(self, verb: str) -> None:
        self._stage = verb
        self._site.caserver("connect", "ca", verb)
        if self._form.is_hurried:
            self._wait(self._without_roots)
            self._site.clock.advance(60)
        self._settle()

    def _pass_days(self, first: int, last: int) -> None:
        step_hours = self._form.step_hours
        for hours in range(first * 24 + step_hours, last * 24 + 1, step_hours):
            self._stage = f"day {hours / 24:.4g}"
            self._site.clock.advance(step_hours * HOUR)
            self._settle()

    def _settle(self) -> None:
        """Wait until all programs have what is due, and every pair has met since then."""
        self._wait(lambda: self._without_roots() or self._without_leaf())
        self._wait(partial(self._without_handshake, {name: seen[DONE] for name, seen in self._callers.seen.items()}))
        self._wait(self._without_roots)  # a step of the clock would end a spread
        web = Files.of(self._web)
        sizes = f"roots {len(read_all(web.roots))}, chain {len(read_all(web.chain))}, handshakes {self._count(DONE)}"
        self._tell(f"{time.monotonic() - self._began:4.0f} s  {self._stage}: {sizes}")

    def _wait(self, lacking: Callable[[], list[str]]) -> None:
        last = list[str]()

        def is_complete() -> bool | None:
            self._check()
            try:
                last[:] = lacking()
            except OSError as exc:  # the traffic judges failures
                last[:] = [repr(exc)]
            return not last or None

        try:
            wait_for("the programs", is_complete, poll=SLOW_POLL)
        except NotInTime as exc:
            raise NotInTime(f"{self._stage}: {exc}: {', '.join(last)}") from None

    def _roots(self) -> list[dict[str, str]]:
        reply = self._site.cluster.nodes[0].get("/v1/connect/ca/roots?consistent")
        if reply.status != 200:
            raise ConnectionError(reply.text)
        return reply.json()["Roots"]

    def _without_roots(self) -> list[str]:
        roots = {load_certificate(each["RootCert"]) for each in self._roots()}
        found = [name for name, each in self._programs.items() if {*read_all(Files.of(each.files).roots)} != roots]
        found += [name for name, each in self._site.units.items() if self._site.exec_roots and roots_change(each.files)]
        found += [
            each.name for each in (self._web, self._shop) if not is_applied(each, (each / "current").resolve().name)
        ]
        return [f"{name} lacks the roots" for name in found]

    def _without_leaf(self) -> list[str]:
        (active,) = (load_certificate(each["RootCert"]) for each in self._roots() if each["Active"])
        leaves = {name: Files.of(each.files).leaf for name, each in self._programs.items()}
        overdue = self._site.clock.now() - RENEWED_AFTER
        return [
            f"{name} needs a new leaf"
            for name, leaf in leaves.items()
            if leaf.issuer != active.subject or leaf.not_valid_before_utc.timestamp() < overdue
        ] or [
            f"{name} has not loaded its leaf"
            for name, each in self._programs.items()
            if each.meet(self._peer(each)) != leaves[name]
        ]

    def _without_handshake(self, before: Mapping[str, int]) -> list[str]:
        """The first handshake may have begun earlier."""
        return [
            f"{name} makes no handshake" for name, seen in self._callers.seen.items() if seen[DONE] < before[name] + 2
        ]

    def _peer(self, program: Server | Client) -> Files:
        return Files.of(self._shop if isinstance(program, Server) else self._web)

    def _good_peers(self) -> dict[str, Files]:
        """Return a peer that each program accepts now, so that a later refusal has only one reason."""
        peers = {name: self._peer(each) for name, each in self._programs.items()}
        refusing = [name for name, each in self._programs.items() if not accepts(each, peers[name])]
        assert not refusing, f"{self._stage}: a good leaf is refused by {', '.join(refusing)}"
        return peers

    def _refuse(self, what: str, peers: Mapping[str, Files]) -> None:
        accepting = [name for name, each in self._programs.items() if accepts(each, peers[name])]
        assert not accepting, f"{self._stage}: {what} is accepted by {', '.join(accepting)}"
        self._tell(f"        all {len(peers)} programs refuse {what}")

    def _call_unit(self, name: str) -> str:
        began, now = time.monotonic(), self._site.clock.now()
        try:
            leaf = self._programs[name].meet(Files.of(self._shop))
        except ConnectionError, TimeoutError, ssl.SSLEOFError, ssl.SSLZeroReturnError:  # no alert of TLS
            if self._site.units[name].was_down(since=began):
                return RESTARTING
            raise
        if leaf.not_valid_after_utc.timestamp() < now:
            raise ConnectionError("its leaf has expired")
        return DONE

    def _count(self, outcome: str) -> int:
        return sum(seen[outcome] for seen in self._callers.seen.values())

    def _check(self) -> None:
        failures = [f"{name}: {errors[0]}" for name, errors in self._callers.errors.items() if errors]
        assert not failures, "\n".join([f"{self._stage}: handshakes failed", *failures])

    def _check_restarts(self) -> None:
        """Two roots came and two left. Any further restart could hide outdated roots."""
        counts = {name: len(each.restarts) for name, each in self._site.units.items()}
        assert set(counts.values()) == {4}, f"restarts: {counts}"
        spans = sorted(span for name, each in self._site.units.items() if "etcd" in name for span in each.restarts)
        assert all(one[1] < other[0] for one, other in pairwise(spans)), f"members of etcd restarted together: {spans}"


def _call(client: Client, server: Server) -> str:
    client.call(server.port)
    return DONE
