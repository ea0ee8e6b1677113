"""The course of the trial. ``scripts/federation`` runs it, and ``tests/e2e/federation_test.py`` its short form."""

from __future__ import annotations

import re
import shutil
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from cryptography import x509

from caserver.pki.certificates import load_certificate, read_all
from tests.testkit.builders.forgery import KEY, forged_chain, forged_jwt
from tests.testkit.keys import key_pem
from tests.testkit.manual import blocks, page, prompted
from tests.testkit.processes.cluster import SLOW_POLL, wait_for
from tests.testkit.processes.region import Region
from tests.testkit.traffic.callers import Callers, wait_until_accepted
from tests.testkit.trials.federation.site import SPARE, Host, Site
from tests.testkit.trials.federation.spiffe_service import AUDIENCE
from tests.testkit.trials.fortnight.peers import Client, Files, accepts
from tests.testkit.waiting import HANG_LIMIT

GUIDE = "guides/federation.md"
ROOTS = "/v1/connect/ca/roots"
SERVICES = {"us": "web", "eu": "billing"}
REGIONS = {"admin": "us", "eu": "eu"}  # by the prompts of the guide
ARRIVES_WITHIN = 60.0  # seconds that a withdrawal may take to the programs of the partner
HOUR = 3600
STEP = 12 * HOUR  # of the clock
RENEWED_AFTER = 40 * HOUR  # at the latest, for a leaf of 72 hours


@dataclass(frozen=True)
class Side:
    """One cluster with its host."""

    name: str
    region: Region
    host: Host
    spiffe_id: str

    @property
    def domain(self) -> str:
        return self.spiffe_id.split("/")[2]

    def partner(self) -> dict:
        (partner,) = self.region.read("/v1/connect/ca/partners")["Partners"]
        return partner

    def roots(self) -> set[x509.Certificate]:
        return {load_certificate(each["RootCert"]) for each in self.region.read(ROOTS)["Roots"]}

    def has_problem(self, code: str) -> bool:
        return code in self.region.leader().get("/v1/status/ready").text

    def has_moved(self) -> bool:
        """Return whether all programs show the newest leaf, and that is of the active root."""
        (root,) = (each for each in self.region.read(ROOTS)["Roots"] if each["Active"])
        files = Files.of(self.host.files)
        return files.leaf.issuer == load_certificate(root["RootCert"]).subject and all(
            each.meet(files) == files.leaf for each in self.host.programs().values()
        )

    def has_roots_of(self, other: Side) -> bool:
        file = self.host.files / "federated" / f"{other.domain}.pem"
        return file.exists() and other.roots() <= {*read_all(file.read_text())}

    def accepting(self, peer: Files) -> list[str]:
        return [name for name, each in self.host.programs().items() if accepts(each, peer)]

    def accepts(self, peer: Files) -> bool:
        """Return whether all programs accept the peer."""
        return len(self.accepting(peer)) == len(self.host.programs())

    def refuses(self, peer: Files) -> bool:
        """Return whether all programs refuse the peer."""
        return not self.accepting(peer)


class Trial:
    """In both directions, each client calls each server of the other cluster all the time, and one sends JWT-SVIDs."""

    def __init__(self, site: Site, *, pause: float, tell: Callable[[str], None]) -> None:
        self._site, self._tell, self._began, self._stage = site, tell, time.monotonic(), "start"
        self._pool = ThreadPoolExecutor(4)
        site.stack.callback(self._pool.shutdown, wait=False)
        ids = dict(zip(SERVICES, self._pool.map(self._prepare, SERVICES), strict=True))
        # Each side also accepts its own ID, so that only the chain can be the reason to refuse a forgery.
        self.us, self.eu = self._sides = [
            Side(name, region, Host(site.stack, region, SERVICES[name], [*ids.values()], site.clock), ids[name])
            for name, region in site.regions.items()
        ]
        self._ways = (self.us, self.eu), (self.eu, self.us)
        self._exchanges, self._tokens_flow = dict[str, Callable[[], str]](), threading.RLock()
        for one, other in self._ways:
            self._exchanges[f"JWT of {one.name}"] = partial(self._send_token, one, other)
            self._exchanges |= {
                f"{caller} of {one.name} to {callee}": partial(_call, client, server.port)
                for caller, client in one.host.clients.items()
                for callee, server in other.host.servers.items()
            }
        self._callers = Callers(self._exchanges, pause=pause)

    def run(self, *, short: bool) -> None:
        """AssertionError if anything fails."""
        long = (self._rotations, self._lost_leaders, self._cut, self._new_servers, self._revocation, self._forgery)
        stages = (self._revocation_in_a_cut, self._forgery) if short else (*long, self._restore, self._two_weeks)
        self._federate()
        with self._callers:
            for stage in (self._unnamed_services, *stages):
                self._stage = stage.__name__.replace("_", " ").strip()
                stage()
                self._flow()
                self._say(f"done, after {sum(self._callers.counts().values())} calls")
        self._check()
        self._removal()
        counts = self._callers.counts()
        self._tell(f"none of {sum(counts.values())} calls failed: {counts}")

    def _prepare(self, name: str) -> str:
        """Turn on JWT-SVIDs that need renewals during each stage, and return the SPIFFE ID of the service."""
        region = self._site.regions[name]
        region.type("caserver connect ca jwt-issuer enable -ttl=30s")
        (form,) = re.findall(r"`(spiffe://\S+)`", page(GUIDE))
        return form.replace("TRUST_DOMAIN", region.read(ROOTS)["TrustDomain"]).replace("SERVICE", SERVICES[name])

    def _federate(self) -> None:
        for one, other in self._ways:
            self._wait("the programs", partial(_is_up, one))
            assert one.refuses(Files.of(other.host.files)), "a cluster is accepted before it is a partner"
        strings, additions = prompted(f"{GUIDE}#exchange-the-strings")
        self._type(strings)
        for one, other in self._ways:
            shutil.copy(one.region.shell.home / f"{one.name}.partner", other.region.shell.home)
        self._type(additions)
        for exchange in self._exchanges.values():
            wait_until_accepted(exchange)
        self._wait_until_agreed()
        check, _ = prompted(f"{GUIDE}#check")
        _, services, state, *_, trusts_us = self._type(check).splitlines()[1].split()
        assert (services, state, trusts_us) == (SERVICES["us"], "ok", "yes")

    def _unnamed_services(self) -> None:
        for one, other in self._ways:
            assert one.host.foreign_domains() == [{other.domain}] * 4
            assert not any(one.host.foreign_domains(unnamed=True)), "an unnamed service has a foreign bundle"

    def _rotations(self) -> None:
        for side in self._sides:
            self._rotate(side)
            self._wait("new leaves", side.has_moved)
            self._wait_until_agreed()
            self._flow()

    def _lost_leaders(self) -> None:
        for side in self._sides:
            self._kill_leader(side)
            self._wait_until_agreed()

    def _revocation_in_a_cut(self) -> None:
        self._cut(revokes=True)

    def _cut(self, *, revokes: bool = False) -> None:
        """Without a link, both sides rotate, us loses its leader, and eu begins to change its secret."""
        self._site.cut()
        cut_at, rotation = time.monotonic(), self._pool.submit(self._rotate, self.us)
        finish_revocation = self._revoke() if revokes else self._rotate(self.eu)
        rotation.result()
        change, output = self._change_secret(self.eu), self.eu.region.shell.home / "change.log"
        self._kill_leader(self.us)
        self._wait("the problem", lambda: all(side.has_problem("PartnerBundleStale") for side in self._sides))
        for side in self._sides:
            assert "PartnerBundleStale" in side.region.type("caserver connect ca doctor", fails=None)
        self._say(f"doctor reports the cut on both sides after {time.monotonic() - cut_at:.0f} s")
        self._wait("new leaves", lambda: all(side.has_moved() for side in self._sides))
        self._wait(
            "the change of the secret", lambda: change.done() or "Waiting for the partners" in output.read_text()
        )
        self._flow()
        assert not any(one.has_roots_of(other) for one, other in self._ways), "a root has crossed the cut link"
        assert not change.done(), f"the change of the secret has not waited for the partner\n{output.read_text()}"

        self._site.heal()
        if finish_revocation:
            finish_revocation()
        self._wait("the end of the change of the secret", change.done)
        assert change.exception() is None, output.read_text()
        self._wait_until_agreed()
        for side in self._sides:
            assert not side.has_problem("Partner")

    def _new_servers(self) -> None:
        """Replace all servers of eu. A new leader of us then finds them without an address from the string."""
        for old, number in zip([*self.eu.region], SPARE, strict=True):
            self.eu.region.replace(old, f"ca{number}", self._site.networks.address(number))
            self._flow()
        self._kill_leader(self.us)
        self._wait_until_agreed()

    def _revocation(self) -> None:
        self._revoke()()

    def _revoke(self) -> Callable[[], None]:
        """Begin to revoke the service of eu. The returned function waits until both sides refuse its leaf."""
        stolen, region = Files.of(self.eu.host.files), self.eu.region
        assert all(side.accepts(stolen) for side in self._sides), "the leaf is refused already, so this proves nothing"
        former, revoke = self.eu.roots(), "caserver connect ca revoke"
        # The command gives up on a partner after 45 s, and a cut can last longer on a busy machine.
        command = self._pool.submit(region.type, f"{revoke} -service={SERVICES['eu']} || {revoke} -continue")

        def is_withdrawn() -> bool:
            assert not command.done() or "Revoked" in command.result()
            return former.isdisjoint(self.eu.roots())

        def finish() -> None:
            self._wait("the withdrawal", is_withdrawn)
            withdrawn_at = time.monotonic()
            for side in (self.eu, self.us):
                self._wait(f"{side.name} to refuse the revoked leaf", partial(side.refuses, stolen), ARRIVES_WITHIN)
                seconds = time.monotonic() - withdrawn_at
                assert seconds <= ARRIVES_WITHIN
                self._say(f"all programs of {side.name} refuse the revoked leaf {seconds:.1f} s after the withdrawal")
            assert "Revoked" in command.result()

        self._wait("the rotation of the revocation", lambda: is_withdrawn() or self.eu.roots() != former)
        return finish

    def _forgery(self) -> None:
        """The keys of each side sign both IDs. The other side must accept only that of the signer."""
        for one, other in self._ways:
            keys = one.region.steal()
            honest, posing = (Files(forged_chain(each.spiffe_id, *keys), key_pem(KEY), "") for each in (one, other))
            assert other.accepts(honest)
            assert other.accepts(Files.of(other.host.files))
            assert not (accepting := other.accepting(posing)), f"{accepting} accept their own ID from the partner"
            verdicts = [other.host.verdict(forged_jwt(each.spiffe_id, AUDIENCE, *keys)) for each in (one, other)]
            assert verdicts == [HTTPStatus.NO_CONTENT, HTTPStatus.UNAUTHORIZED], f"forged JWT-SVIDs get {verdicts}"

    def _restore(self) -> None:
        """Restore a backup that lacks the root of the present leaves."""
        self.eu.region.type("caserver snapshot save backup.snap")
        saved = self.eu.roots()
        self._rotate(self.eu)
        self._wait("new leaves", self.eu.has_moved)
        self._wait_until_agreed()
        self.eu.region.type(*blocks("guides/restore.md#restore-into-the-running-cluster")[0])
        assert self.eu.roots() == saved
        self._wait("leaves of the restored root", self.eu.has_moved)
        self._wait_until_agreed()

    def _two_weeks(self) -> None:
        for side in self._sides:
            side.region.type("caserver connect ca rotate")
        self._wait("new leaves", lambda: all(side.has_moved() for side in self._sides))
        self._wait_until_agreed()
        first = [Files.of(side.host.files) for side in self._sides]
        for _ in range(14 * 24 * HOUR // STEP):
            with self._tokens_flow:  # a step ends the tokens that are under way, and those of the hosts
                self._site.clock.advance(STEP)
                for one, other in self._ways:
                    wait_until_accepted(partial(self._send_token, one, other))
            self._wait("renewed leaves", self._is_renewed)
            self._wait_until_agreed()
            self._flow()
        assert not any(side.accepting(each) for side in self._sides for each in first), "a program has another clock"
        chains = [len(read_all(Files.of(side.host.files).chain)) for side in self._sides]
        assert chains == [1, 1], "leaves are still cross-signed, so the partner need not know their root"

    def _removal(self) -> None:
        self._stage = "removal"
        for one, other in self._ways:
            leaf = Files.of(other.host.files)
            token = other.region.type(f"caserver connect ca jwt -audience={AUDIENCE} {SERVICES[other.name]}").strip()
            assert one.accepts(leaf)
            assert one.host.verdict(token) == HTTPStatus.NO_CONTENT
            one.region.type(f"caserver connect ca partner remove {other.domain}")
            removed_at = time.monotonic()
            self._wait("the refusal of a removed partner", partial(_refuses, one, leaf, token), ARRIVES_WITHIN)
            self._say(f"all programs of {one.name} refuse the partner after {time.monotonic() - removed_at:.1f} s")
            assert one.accepts(Files.of(one.host.files))

    def _type(self, commands: Iterable[tuple[str, str]]) -> str:
        return "".join(self._pool.map(lambda each: self._site.regions[REGIONS[each[0]]].type(each[1]), commands))

    def _rotate(self, side: Side) -> None:
        side.region.type("caserver connect ca rotate", "caserver connect ca jwt-issuer rotate -force")

    def _kill_leader(self, side: Side) -> None:
        side.region.kill(leader := side.region.leader())
        side.region.leader()
        side.region.restart(leader)
        side.region.wait_ready()

    def _change_secret(self, side: Side) -> Future[str]:
        _, (command,) = blocks("guides/change-secret.md#change-it")
        servers = {f"SERVER_{letter}": node.address for letter, node in zip("ABC", side.region, strict=True)}
        (side.region.shell.home / "change.log").touch()
        return self._pool.submit(side.region.type, f"{command} > change.log 2>&1", **servers)

    def _send_token(self, one: Side, other: Side) -> str:
        with self._tokens_flow:
            return _call(one.host.jwt_client, other.host.jwt_port)

    def _is_renewed(self) -> bool:
        oldest = min(Files.of(side.host.files).leaf.not_valid_before_utc.timestamp() for side in self._sides)
        return oldest > self._site.clock.now() - RENEWED_AFTER

    def _wait_until_agreed(self) -> None:
        """Wait until each leader has fetched the partner's bundle, each host has it, and each partner has confirmed ours."""

        def agrees(one: Side, other: Side) -> bool:
            partner = one.partner()
            is_confirmed = partner["TrustsUs"] and not partner["Behind"]
            return partner["FetchedAt"] and not partner["Error"] and is_confirmed and one.has_roots_of(other)

        self._wait("the partners to agree", lambda: all(agrees(*each) for each in self._ways))

    def _flow(self) -> None:
        """Wait for three more calls of each kind. The first one may have begun earlier."""
        before = self._callers.counts()
        self._wait("calls", lambda: all(count >= before[name] + 3 for name, count in self._callers.counts().items()))

    def _wait(self, event: str, probe: Callable[[], object], within: float = HANG_LIMIT) -> None:
        def has_happened() -> object:
            self._check()
            return probe() or None

        wait_for(f"{event} ({self._stage})", has_happened, within=within, poll=SLOW_POLL)

    def _check(self) -> None:
        failures = [f"{name}: {errors[0]}" for name, errors in self._callers.errors.items() if errors]
        assert not failures, "\n".join([f"{self._stage}: calls failed", *failures])

    def _say(self, text: str) -> None:
        self._tell(f"{time.monotonic() - self._began:4.0f} s  {self._stage}: {text}")


def _call(client: Client, port: int) -> str:
    client.call(port)
    return "done"


def _is_up(side: Side) -> bool:
    try:
        return side.accepts(Files.of(side.host.files))
    except OSError:
        return False


def _refuses(side: Side, leaf: Files, token: str) -> bool:
    is_token_refused = side.host.verdict(token) == HTTPStatus.UNAUTHORIZED
    return is_token_refused and side.refuses(leaf) and not any(side.host.foreign_domains())
