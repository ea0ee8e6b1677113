"""The setting ``check``: look at the running program, because a reload may succeed and load nothing.

The agent tries the DNS names of the leaf, and presents that leaf. It compares the served chain with its own.
It reads the program's roots from the CA names in the request for a client certificate, which nginx, HAProxy, PostgreSQL, Envoy
and Go send. It also tries a forged leaf, a leaf of a withdrawn root and, without those names, the present leaf; that works only if
the program admits its own service.

A port that stays closed is no obstacle: its program accepts nobody, and will read the present files when it starts.
Neither is a program that has declined every handshake at this address: it may be healthy, and speak another protocol. Both are
unverified. Where a handshake has once worked, a declined one is a failure.

A program that asks only for other CAs may do so on purpose. It is no obstacle either, but it confirms nothing.

A check does not show that clients are admitted. nginx completes every handshake, and refuses a client only in its answer to a
request. A request reaches the application in the name of the service, so we send ``HEAD /`` only after a withdrawal: nothing else
shows whether such a program still admits the attacker.

With ``-once``, a program that does not run is accepted, the command is repeated once, and no program is restarted twice.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Protocol

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from caserver.client.effect import ONLY_WRITTEN, Chain, Doubt, Proof, Roots, Strength, is_failure
from caserver.client.leaf import Leaf
from caserver.client.probe import Handshake, UnusableIdentity, can_sign_with
from caserver.client.usable import library_problem
from caserver.common.awaiting import wait_at_most
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Workers
from caserver.common.net.tls_errors import GreetsFirst
from caserver.common.text.fields import Secret
from caserver.host.workload.check_names import Found, Name, NameSearch, shown_instead
from caserver.host.workload.commands import RETRY
from caserver.host.workload.given import Address, Given, last_of_each_root, read_given, read_worked_at, write_given
from caserver.host.workload.settings import Workload
from caserver.pki import peer_requests, peer_roots
from caserver.pki.certificates import all_to_pem, read_all
from caserver.pki.client_cas import USE_ROOTS, only_other_cas
from caserver.pki.effect_report import Obstacle
from caserver.pki.post_quantum.trial import Trial, Verdict

GRACE = 8.0  # seconds that a program may need to load its files, or to start
_SOON = (0.25, 1.0)  # seconds until the first and the last repetition within that time
_FAILING, _ROUTINE = 3.0, 30.0  # seconds between two looks afterwards
_SELDOM = 300.0  # the longest pause at a program with another protocol, which logs each look as an error
_DAILY = 86400.0  # the same if it greets; MariaDB blocks a host after 100 aborted connections in a row
# For one identity, and counted separately for the leaf of another service.
_RESTARTS_MAX = 3  # each ends the program's connections, and a wrong path needs another repair
# Further handshakes that confirm new roots, or any change at a port with several listeners. The second number applies once
# their answers have differed; otherwise one of the many looks at such a port would pass by chance.
_SAMPLES = (8, 40)
_UNDECIDED_MAX = 4  # looks with requests; one answer may be slow, but some programs never give one
_ORPHAN = "stop the former process of the program, which `ss -ltnp` shows at that port; then correct the command that reloads it"
_SECOND_FILE = "let its other settings for CAs, such as ssl_trusted_certificate or ca-verify-file, use roots.pem, too"
_OTHER_PORT = "if the program works, remove check, or give it a port that begins with TLS"
_OTHER_REPLICA = "if the address in check leads to another replica, correct check; otherwise "
_WHOLE_CHAIN = "if the program gets only the first certificate of cert.pem, give it the whole file; otherwise "
_REFUSES_MESH = "the program refuses mesh clients, unless it trusts more CAs than it names"
_OTHER_PROGRAM = (
    "if another program has this address, correct check; otherwise give it the files of this service, and reload it"
)

_log = structlog.get_logger("caserver.workload")


class Prober(Protocol):
    """Makes handshakes with one program, like ``Probe``."""

    def shake(
        self,
        server_name: Name,
        chain_pem: str = "",
        key: Secret | None = None,
        *,
        waits: bool = False,
        is_brief: bool = False,
    ) -> Handshake:
        """Make one handshake."""
        ...

    def http_status(self, server_name: Name, chain_pem: str, key: Secret | None) -> int | None:
        """Return the status for a request; None unless the program speaks HTTP."""
        ...

    def is_shared(self, *, in_doubt: bool = False) -> bool:
        """Return whether several processes may answer at the port."""
        ...


class _Sight(Struct, frozen=True):
    """The result of one look."""

    chain: Chain = ()  # empty without a handshake
    has_roots: bool | None = None  # None if the program does not show them
    error: str = ""
    is_proof: bool = False  # the look would have found a withdrawn root
    needs_proof: bool = True  # the program has had a root that it must have dropped
    failure: Obstacle = Obstacle.CHECK_FAILED  # without a handshake, unless ``unseen`` explains that
    unseen: Doubt | None = None  # why the program shows nothing, although nothing has failed
    greets: bool = False  # so ``unseen`` is not caused by a program that only starts
    asked_for: str = ""
    presents: str = ""  # the identity of ``chain``, unless it is that of the service
    is_other_service: bool = False  # the address may be wrong, so endless reloads may disturb a healthy program
    other_cas: str = ""  # the CAs that it names, if none of them is ours
    # It names the given roots, but admits a leaf of a withdrawn one. None if its answers do not show that.
    trusts_more: bool | None = False
    name: Name = None  # under which it has answered
    request: bytes = b""  # for a client certificate
    refused: tuple[peer_roots.Credential, ...] = ()  # the leaves of withdrawn roots that its handshake has refused

    def shows(self, given: Given) -> bool:
        """Return whether the program has the chain of this identity, and shows no other roots."""
        return self.chain == given.leaf.chain and self.has_roots is not False

    @property
    def proof(self) -> Proof:
        """How well this look proves that the program has the given roots, unless it shows others.

        For example, nginx names the new root and no longer the withdrawn one: it is verified. If both roots have the same
        name, nginx may have either, so they are only delivered. A program that asks for no client certificate proves nothing.
        """
        if not self.has_roots:
            return Proof(Strength.WRITTEN, self.unseen or Doubt.UNCHECKED)
        if self.is_proof:
            return Proof(Strength.VERIFIED)
        return Proof(Strength.DELIVERED if self.needs_proof else Strength.VERIFIED, Doubt.UNCHECKED)


class Check:
    """Compares one program with the identity that it has been given."""

    def __init__(
        self,
        workload: Workload,
        probe: Prober,
        *,
        repeat: Callable[[tuple[str, ...], Chain | None], object],
        on_change: Callable[[], object],
        clock: Clock,
        workers: Workers,
        files: Sequence[Path],
        before: Check | None = None,
        former: Sequence[Given] = (),
    ) -> None:
        """``repeat`` runs one of the commands of the workload again; it also gets the chain that the program shows.

        ``files`` keep the former identities. So does ``before``, the check of this service under the former settings.
        An owner that stores them itself gives no files, but ``former``.
        """
        self._workload, self._probe, self._repeat, self._on_change = workload, probe, repeat, on_change
        self._clock, self._workers, self._files = clock, workers, files
        self._given: Given | None = None
        self._address = workload.check or ("", 0)
        self._names = NameSearch(self._address[0])
        self.worked_at: frozenset[Address] = before.worked_at if before else frozenset()  # where it got a handshake
        self._saved: tuple[Given, frozenset[Address]] | None = None
        self._is_loading, self._changed = True, asyncio.Event()
        self._former: list[Given] = []
        self._due_at = -inf  # monotonic
        self._reloads, self._repeat_at = Backoff(*RETRY), -inf
        self._restarts: Counter[bool] = Counter()  # by whether the program has shown another service
        self._after_greeting = Backoff(_FAILING, _DAILY)  # a new identity does not reset it
        self.chain: Chain | None = None  # what the program has; None if that is unknown
        self.roots: Roots | None = None
        self.proof = ONLY_WRITTEN
        self._verified: tuple[Given, _Sight, float] | None = None  # the last look, if it has verified the program
        self._other_cas = ""  # it names only these CAs, and no handshake shows that it accepts mesh clients
        self._is_split = False  # its answers have differed since the last good look
        self._sampled: tuple[Sequence[bytes], x509.Name] | None = None  # the roots and the issuer at that look
        self.obstacle: Obstacle | None = None
        for each in before.identities if before else former:
            self._remember(each)

    @property
    def identities(self) -> list[Given]:
        """The former identities, and then the present one."""
        return [*self._former, *filter(None, [self._given])]

    @property
    def shows_roots(self) -> bool:
        """Whether the program has shown ``roots``. Otherwise they are only those that it has been given."""
        return self.proof.strength > Strength.WRITTEN

    @property
    def _unseen(self) -> Doubt | None:
        """Why the program shows nothing. ``chain`` and ``roots`` are then only those that it has been given."""
        return self.proof.doubt if self.proof.doubt < Doubt.UNCHECKED else None

    @property
    def asks_for_other_cas(self) -> bool:
        """Whether the program has its files, but seems to admit only the clients of other CAs."""
        return bool(self._other_cas) and not (self.obstacle or self._unseen)

    @property
    def is_inconclusive(self) -> bool:
        """Whether the program may serve no mesh client at all, so that a successful command confirms nothing."""
        return bool(self._unseen or self._other_cas)

    @property
    def is_first_look_due(self) -> bool:
        """Whether a first result will come."""
        has_result = self.chain is not None or self.obstacle is not None
        return self._given is not None and not (self._is_loading or has_result)

    def ready_since(self) -> float:
        """Return the monotonic time of a look after which the program may get its next reload at once; otherwise -inf.

        That look has verified the program, and a later look would notice a lost signal. No look shows the roots of a
        partner, so after their change the program could go on trusting a withdrawn root.
        """
        if self._verified is None or (given := self._given) is None or not self._is_loading:
            return -inf
        before, seen, at = self._verified
        if given.bundle.roots == before.bundle.roots:
            is_visible = seen.chain != given.leaf.chain
        else:
            roots = _loaded(given.bundle.roots), _gone_roots(given, self._former), _foreign_roots(given)
            is_visible = peer_roots.names_roots(seen.request, *roots) is False
        return at if is_visible and given.foreign == before.foreign else -inf

    def expect(self, given: Given | None, *, is_loading: bool, due_at: float = -inf) -> None:
        """Name the identity that the program should have. While a command for it is due, a look would prove nothing.

        Until the monotonic time ``due_at``, its files may be on their way, so a program without them is only loading.
        """
        self._due_at = due_at
        if (given, is_loading) == (self._given, self._is_loading):
            return
        if given != self._given:
            self._reloads, self._repeat_at, self._restarts = Backoff(*RETRY), -inf, Counter()
            if self._given is not None:
                self._remember(self._given)
        self._given, self._is_loading = given, is_loading
        self._changed.set()

    def _remember(self, given: Given) -> None:
        self._former = last_of_each_root([*self._former, given])

    async def run(self) -> None:
        """Look after each change, and from time to time, until cancelled."""
        if self._files:
            await self._recall()
        while True:
            self._changed.clear()
            await self._save()
            if self._given is not None and not self._is_loading:
                await self._follow(self._given)
                continue
            await wait_at_most(self._clock, _ROUTINE, self._changed.wait())
            if not self._changed.is_set():  # the last result is too old
                self.obstacle = None
                self._on_change()
                await self._changed.wait()

    async def _recall(self) -> None:
        worked_at = await self._workers.run(read_worked_at, self._files)
        self.worked_at |= worked_at
        saved, now = await self._workers.run(read_given, self._files), self._clock.now().timestamp()
        newer, self._former = self._former, []
        for each in (*(each for each in saved if each.leaf.not_after > now), *newer):
            self._remember(each)

    async def _save(self) -> None:
        if self._files and self._given is not None and (self._given, self.worked_at) != self._saved:
            self._saved = self._given, self.worked_at
            await self._workers.run(write_given, self._files, self.identities, self.worked_at)

    async def _follow(self, given: Given) -> None:
        """Look until the expectation changes."""
        soon, alarm_at, proven = Backoff(*_SOON), self._clock.monotonic() + GRACE, None
        seldom, undecided = Backoff(_FAILING, _SELDOM), 0
        while not self._changed.is_set():
            began = self._clock.monotonic()
            seen = await self._workers.run(self._look_at_all, given, self._former, proven)
            await self._save()
            if self._changed.is_set():
                return
            now, is_loaded = self._clock.monotonic(), seen.shows(given)
            self._verified = (given, seen, began) if is_loaded and seen.proof.strength is Strength.VERIFIED else None
            is_still_unseen = seen.unseen is not None and seen.unseen is self._unseen  # so no restart is the cause
            if is_loaded or is_still_unseen or seen.greets or now >= alarm_at:
                self._note(given, seen, is_loaded=is_loaded)
            if is_loaded:
                soon.reset()
                undecided += seen.trusts_more is None
                proven = None if seen.trusts_more is None and undecided < _UNDECIDED_MAX else seen
                alarm_at, pause = now + _ROUTINE + GRACE, _ROUTINE
            elif seen.unseen is self._unseen is Doubt.OTHER_PROTOCOL:
                pause = (self._after_greeting if seen.greets else seldom).next()
            else:
                proven, pause = None, soon.next() if now < alarm_at else _FAILING
            await wait_at_most(self._clock, pause, self._changed.wait())

    def _note(self, given: Given, seen: _Sight, *, is_loaded: bool) -> None:
        roots = frozenset(given.bundle.roots)
        before = self._problem
        if self._unseen:  # no program has shown them
            self.chain = self.roots = None
        self.proof = seen.proof if is_loaded or seen.unseen else self.proof.without_port()
        self.chain = given.leaf.chain if seen.unseen else seen.chain or self.chain
        if is_loaded or seen.unseen:
            self.roots, self.obstacle = roots, None
            self._other_cas = "" if self.shows_roots else seen.other_cas
        elif seen.chain:
            is_in_time = self._clock.monotonic() < self._due_at and self.obstacle is not Obstacle.NOT_LOADED
            self.obstacle = Obstacle.LOADING if is_in_time else Obstacle.NOT_LOADED
            if seen.has_roots:
                self.roots = roots
            elif seen.has_roots is False and self.roots == roots:
                self.roots = None
            self._run_again(seen, has_leaf=seen.chain == given.leaf.chain)
        else:
            self.obstacle = seen.failure
        self._on_change()
        if self._problem != before:
            self._log_change(given, seen)

    @property
    def _problem(self) -> Obstacle | Doubt | str:
        return self.obstacle if self.obstacle and is_failure(self.obstacle) else self._unseen or self._other_cas

    def _run_again(self, seen: _Sight, *, has_leaf: bool) -> None:
        now, workload = self._clock.monotonic(), self._workload
        if now < self._repeat_at:
            return
        self._repeat_at = now + self._reloads.next()
        lacks_roots = seen.has_roots is False and not seen.is_other_service
        may_restart = self._restarts[seen.is_other_service] < _RESTARTS_MAX
        if lacks_roots and workload.roots_command and may_restart:
            self._restarts[seen.is_other_service] += 1
            self._repeat(workload.roots_command, self.chain)
        elif workload.command and not (has_leaf and workload.roots_command):
            # With spread it restarts the program, and endless waits for its turn would hide the failure.
            if workload.spread or seen.is_other_service:
                if not may_restart:
                    return
                self._restarts[seen.is_other_service] += 1
            self._repeat(workload.command, self.chain)

    def _log_change(self, given: Given, seen: _Sight) -> None:
        log = _log.bind(service=self._workload.service, check="{}:{}".format(*self._address))
        if seen.asked_for:
            log = log.bind(asked_for=seen.asked_for)
        if self._unseen is Doubt.OTHER_PROTOCOL:
            log.warning("check cannot speak the protocol of the program", error=seen.error, remedy=_OTHER_PORT)
        elif not seen.chain:
            log.warning("cannot check the program", error=seen.error)
        elif self.obstacle is Obstacle.LOADING:
            log.info("the program answers again")
        elif self.obstacle is None and self._other_cas:
            log.warning(_REFUSES_MESH, client_cas=self._other_cas, remedy=USE_ROOTS)
        elif self.obstacle is None:
            log.info("the program has its identity again")
        elif self._is_split:
            log.warning("several processes share the port, and one has outdated files", remedy=_ORPHAN)
        elif seen.trusts_more:
            log.warning("the program still admits the leaves of a withdrawn root", remedy=_SECOND_FILE)
        elif seen.presents:
            log.warning("the address in check presents another identity", presents=seen.presents, remedy=_OTHER_PROGRAM)
        else:
            part = "leaf" if seen.chain[0] != given.leaf.chain[0] else "roots" if seen.has_roots is False else "chain"
            is_own = any(seen.chain[0] == each.leaf.chain[0] for each in self.identities)  # we keep only some leaves
            first = _WHOLE_CHAIN if part == "chain" else "" if is_own else _OTHER_REPLICA
            remedy = first + _how_to_load(self._workload)
            log.warning("the program has not loaded its identity", outdated=part, remedy=remedy)

    # -- in a worker thread

    def verdict(self, trial: Trial, leaf: Leaf | None) -> Verdict:
        """Return whether the program would accept the chains of a trial. ``leaf`` has the names of its service."""
        from caserver.client.post_quantum.programs import verdict_of_program  # noqa: PLC0415 - a trial is rare

        if leaf is None:
            return Verdict.NO_HANDSHAKE
        try:
            name = self._find(leaf).name
        except ValueError:
            return Verdict.NO_HANDSHAKE
        return verdict_of_program(partial(self._probe.shake, name, waits=True), trial, leaf.spiffe_id)

    def _find(self, leaf: Leaf, chain_pem: str = "", key: Secret | None = None) -> Found:
        """Search the name of the service with this client certificate, and note any handshake that works."""

        def shake(name: Name) -> Handshake:
            handshake = self._probe.shake(name, chain_pem, key)
            if handshake.chain:
                self.worked_at |= {self._address}
            return handshake

        return self._names.find(leaf, shake)

    def _without_handshake(self, found: Found) -> _Sight:
        """Tell a closed port, another protocol and a failure apart.

        A program that has spoken TLS here is never excused: it may still serve others with a withdrawn root.
        """
        error = found.handshake.error
        text = str(error or "it shows no certificate")
        if isinstance(error, ConnectionRefusedError):
            return _Sight(error=text, unseen=Doubt.PORT_CLOSED)
        if found.handshake.is_declined and self._address not in self.worked_at:
            greets = isinstance(error, GreetsFirst)
            return _Sight(error=text, unseen=Doubt.OTHER_PROTOCOL, greets=greets, asked_for=found.asked_for)
        return _Sight(error=text, asked_for=found.asked_for)

    def _look(self, given: Given, former: Sequence[Given], proven: _Sight | None) -> _Sight:
        """Return the chain that the program serves, and whether it has exactly the given roots.

        ``proven`` is an earlier look that found this identity. It saves handshakes that the program would log as refused.
        """
        leaf = given.leaf
        roots, gone = _loaded(given.bundle.roots), _gone_roots(given, former)
        revoked, refused = list[peer_roots.Credential](), list[x509.Certificate]()

        def accepts(chain: peer_requests.Chain, key: Secret) -> bool:
            if not (is_accepted := self._accepts(found.name, chain, key)):
                refused.append(chain[0])
            return is_accepted

        admits: bool | None = False
        try:
            found = self._find(leaf, leaf.chain_pem, leaf.key)
            first = found.handshake
            if not first.chain:
                return self._without_handshake(found)
            chain = _served_chain(first, leaf, roots)
            presents, is_other_service = shown_instead(first, leaf)
            has_roots = peer_roots.names_roots(first.request, roots, gone, _foreign_roots(given))
            other_cas = only_other_cas(first.request, [*roots, *gone, *_loaded(leaf.chain)])
            is_proof = has_roots is not None and bool(gone)  # only generated roots have names that tell
            if has_roots is not False and first.request and chain == leaf.chain:
                # The program asks for a certificate, so its answers to former leaves show which roots it has.
                earlier = self._usable(former)
                is_proof = is_proof or bool(peer_roots.only_below(gone, roots, earlier))
                revoked = peer_roots.only_below(gone, [*roots, *_foreign_roots(given)], earlier)
                own = _loaded(leaf.chain), leaf.key
                if proven and proven.other_cas == other_cas:  # otherwise it has another configuration now
                    has_roots, is_proof = has_roots or proven.has_roots, is_proof and proven.is_proof
                elif has_roots:  # it may trust more roots than it names, as with ssl_trusted_certificate
                    admits = peer_roots.admits_any(revoked, own, accepts, partial(self._status, found.name))
                    has_roots, is_proof = not admits, is_proof and admits is not None
                else:
                    has_roots = peer_roots.verifies_with(roots, gone, own, earlier, accepts)
        except UnusableIdentity as exc:
            problem = library_problem(leaf)
            return _Sight(error=problem, failure=Obstacle.OLD_LIBRARY) if problem else _Sight(error=str(exc))
        except (OSError, ValueError) as exc:
            return _Sight(error=str(exc))
        return _Sight(
            chain,
            has_roots,
            is_proof=is_proof,
            needs_proof=bool(gone),
            asked_for=found.asked_for,
            presents=presents,
            is_other_service=is_other_service,
            other_cas=other_cas,
            trusts_more=admits,
            name=found.name,
            request=first.request,
            refused=tuple(each for each in revoked if each[0][0] in refused),
        )

    def _look_at_all(self, given: Given, former: Sequence[Given], proven: _Sight | None) -> _Sight:
        """Like ``_look``, but confirm a change with further handshakes if several processes may share the port.

        For example, HAProxy has lost its pid file, so a reload has left the former process running. That one still admits
        an attacker in every second connection.
        """
        seen, leaf = self._look(given, former, proven), given.leaf
        if proven or not seen.shows(given):
            return seen
        roots, gone = _loaded(given.bundle.roots), _gone_roots(given, former)
        authorities = given.bundle.roots, _loaded(leaf.chain)[0].issuer  # a new root may come before its leaf
        has_new_roots = bool(former) and authorities != self._sampled
        with suppress(OSError):  # the program may limit the rate of connections
            for _ in range(_SAMPLES[self._is_split] if self._probe.is_shared(in_doubt=has_new_roots) else 0):
                if not (answer := self._probe.shake(seen.name, leaf.chain_pem, leaf.key, is_brief=True)).chain:
                    break
                has_roots = peer_roots.names_roots(answer.request, roots, gone, _foreign_roots(given))
                if any(self._accepts(seen.name, *each) for each in seen.refused):
                    has_roots = False
                if not (further := _Sight(_served_chain(answer, leaf, roots), has_roots)).shows(given):
                    self._is_split = True
                    return further
        self._is_split, self._sampled = False, authorities
        return seen

    def _usable(self, former: Sequence[Given]) -> list[peer_roots.Credential]:
        """Return chain and key of the former leaves that we can present. The refusal of an expired leaf proves nothing."""
        now = self._clock.now().timestamp()
        leaves = (given.leaf for given in former if given.leaf.not_after > now)
        return [(_loaded(leaf.chain), leaf.key) for leaf in leaves if can_sign_with(leaf.key)]

    def _status(self, server_name: Name, chain: peer_requests.Chain, key: Secret) -> int | None:
        return self._probe.http_status(server_name, all_to_pem(chain), key)

    def _accepts(self, server_name: Name, chain: peer_requests.Chain, key: Secret) -> bool:
        """Return whether the program accepts a client with this chain; OSError if it cannot be asked."""
        pem = all_to_pem(chain)
        for _ in range(2):  # a program that ends just now hangs up like a program that refuses us, but only once
            handshake = self._probe.shake(server_name, pem, key, waits=True)
            if handshake.error is not None and not handshake.chain:  # it has not seen our chain
                raise handshake.error
            if not handshake.has_hung_up:
                return handshake.error is None
        return False


def _how_to_load(workload: Workload) -> str:
    """Return the remedy for a program with outdated files. Only the agent knows its directory and its commands."""
    if workload.directory is None:
        return "read the log of the program, or restart it"
    files = f"the files in {workload.directory}, not a copy or a version below it"
    files += " (with containers or PrivateTmp, both must share that directory)"
    if workload.command or workload.roots_command:
        return f"check that the program reads {files}; then read its log, or restart it"
    if workload.self_reload:
        return f"self_reload is set; if the program cannot reload by itself, set exec to its reload command instead; it must read {files}"
    return f"nothing reloads the program, so set exec to its reload command; it must read {files}"


def _gone_roots(given: Given, former: Sequence[Given]) -> list[x509.Certificate]:
    """Return the roots of former identities that the program must no longer trust."""
    return _loaded([*{der for each in former for der in each.bundle.roots} - {*given.bundle.roots}])


def _foreign_roots(given: Given) -> list[x509.Certificate]:
    return _loaded([der for each in given.foreign for der in each.roots])


def _served_chain(handshake: Handshake, leaf: Leaf, roots: peer_requests.Chain) -> Chain:
    """Return the chain of a handshake in the form of ``leaf.chain``."""
    served = peer_roots.without_roots(read_all(handshake.chain), _loaded(leaf.chain), roots)
    return tuple(each.public_bytes(Encoding.DER) for each in served)


def _loaded(certificates: Sequence[bytes]) -> list[x509.Certificate]:
    return [*map(x509.load_der_x509_certificate, certificates)]
