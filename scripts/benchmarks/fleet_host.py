"""A simulated workload agent with one service, a command that reloads it and a check, light enough for thousands in a process.

It has the requests and times of ``workload/joining.py``, ``client/feed.py``, ``client/login.py``, ``workload/commands.py`` and
``client/reports.py``. To leave the processor to the servers, it has its keys ready and verifies no certificate. With
``Shared.is_former``, it pauses after each reload like an agent of release 0.5.0; otherwise its check always ends that pause in time.

After its first leaf, it behaves as if it had run for days: its next login and the age of its connection have random
phases. So a short rest measures the steady state.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import NamedTuple

import msgspec
from cryptography import x509

from caserver.client import feed, host_proofs, login, reports
from caserver.client.effect import History
from caserver.client.leaf import TrustBundle, read_leaf
from caserver.client.machine import describe_machine
from caserver.client.model.answer import RootsAnswer
from caserver.client.model.chains import Anchors, shortened
from caserver.client.model.clocks import Now
from caserver.client.model.leaves import Service, failed
from caserver.common import holder_times
from caserver.common.backoff import Backoff
from caserver.common.environment import SystemClock, SystemEntropy
from caserver.common.former_sentences.errors import code_of_answer
from caserver.common.key_types import PrivateKey
from caserver.host.workload import join_attempts
from caserver.pki import effect_report
from caserver.pki.csr import make_csr
from caserver.pki.host_proof import make_proof
from caserver.pki.keys import pkcs8_pem, public_key_der
from caserver.pki.spiffe import ServiceID
from scripts.benchmarks.fleet_connection import Answer, Refused
from scripts.benchmarks.fleet_servers import INDEX, Servers, Shared, Step
from scripts.benchmarks.flood import SIGN
from scripts.benchmarks.wrk import Failed

# ruff: noqa: SLF001 - the timeouts are those of the real agent

RESTART = 1.0  # seconds until systemd starts an agent again
LOGIN_EVERY = 1800.0  # seconds; half the life of a token
_COMMAND_TIME = 0.05  # seconds for writing the files and reloading the service
_REPORTS = effect_report.HEADER.lower()
_MACHINE = describe_machine(Path(__file__))
_clock, _entropy = SystemClock(), SystemEntropy()


class _Leaf(NamedTuple):
    pem: str  # with its chain
    key: PrivateKey
    root: str  # that was active at its order


class _Files(NamedTuple):
    """A leaf with the trust bundle and the chain that belong to it now, as a report names them."""

    leaf: _Leaf
    roots: tuple[str, ...]
    path: tuple[str, ...]


@cache
def _shown(body: bytes) -> RootsAnswer:
    return msgspec.json.decode(body, type=RootsAnswer)


_tags: dict[tuple[str, bytes], tuple[tuple[str, ...], tuple[str, ...]]] = {}  # all leaves of one root share them


def _files(leaf: _Leaf, body: bytes) -> _Files:
    """Return what the real agent would write for a leaf after an answer with the roots."""
    if (leaf.root, body) not in _tags:
        shown, history = _shown(body), History()
        bundle = TrustBundle(shown.trust_domain, tuple(each.der for each in shown.roots))
        anchors = Anchors(bundle, bundle, shown.intermediates)
        history.add(shortened(read_leaf(leaf.pem, pkcs8_pem(leaf.key)), anchors), bundle)
        _tags[leaf.root, body] = history.oldest([history.chain], [history.roots])
    return _Files(leaf, *_tags[leaf.root, body])


async def _wait(event: asyncio.Event, until: float) -> None:
    """Wait for an event or a monotonic time, and clear the event."""
    with suppress(TimeoutError):
        async with asyncio.timeout_at(None if until == inf else until):
            await event.wait()
    event.clear()


class Host:
    """Joins, gets a leaf, and replaces it after a rotation and after a revocation."""

    def __init__(self, shared: Shared, number: int, join_token: str) -> None:
        self._shared, self._join_token, self.service = shared, join_token, f"service-{number}"
        self._source = f"127.{100 + (number >> 14)}.{number >> 7 & 127}.{1 + (number & 127)}"
        self._key, *keys = (_entropy.private_key("ec", 256) for _ in range(4))
        uri = ServiceID(shared.trust_domain, "dc1", self.service).uri
        self._orders = [(make_csr(key, uri), key) for key in keys]
        self._ca = Servers(shared, self._source, hash(self.service), follows=True)
        self._reporter = os.urandom(effect_report.TAG_LENGTH // 2).hex()
        self._ca.presence = {effect_report.REPORTER: self._reporter}
        self._has_roots, self._has_order, self._has_news = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._has_called = asyncio.Event()
        self._body, self._active, self._reports = b"", "", ""
        self._leaf: _Leaf | None = None
        self._step = Step(inf, -inf)  # of the latest roots
        # Monotonic times of the next calls.
        self._order_at = self._login_at = self._report_at = inf
        self._proved_at = 0  # epoch seconds
        self._ca.waits.expect(lambda: self._order_at - time.monotonic())
        self._ca.waits.expect(lambda: self._login_at - time.monotonic())
        self._ca.waits.expect(lambda: self._report_at - time.monotonic())

    async def run(self, received: asyncio.Queue[tuple[str, bytes]]) -> None:
        """Put each of the three leaves into ``received``, with its public key. Failed if the host cannot join.

        A leaf counts when it is reported, if the servers take reports. The last one also needs the end of the revoked roots.
        """
        await self._shared.starting.acquire()
        await self._join()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_roots())
            group.create_task(self._renew())
            group.create_task(self._deliver(received))

    # -- logins

    async def _join(self) -> None:
        end = time.monotonic() + join_attempts.JOIN_WITHIN
        while True:
            try:
                return await self._join_once()
            except Refused as exc:
                if _wanted_time(exc) is not None:
                    end = -inf
                elif not (exc.is_outage or exc.status == HTTPStatus.TOO_MANY_REQUESTS):
                    before = dict(self._shared.failures)
                    raise Failed(f"{self.service} cannot join: {exc}; all failures: {before}") from None
            if time.monotonic() > end:
                self._shared.failures["the agent ended, and was started again"] += 1
                end = time.monotonic() + RESTART + join_attempts.JOIN_WITHIN
            await asyncio.sleep(join_attempts._JOIN_PAUSE)

    async def _join_once(self) -> None:
        ca = Servers(self._shared, self._source, hash(self._join_token), follows=False)
        await ca.roots()
        try:
            await self._prove(ca, int(time.time()) - 1, self._join_token)
        finally:
            ca.keep()
        self._plan_login(_entropy.uniform(0, LOGIN_EVERY))

    def _plan_login(self, seconds: float) -> None:
        self._login_at = login.on_beat(time.monotonic() + seconds, _clock)

    async def _prove(self, ca: Servers, at: int, join_token: str = "") -> None:
        """Get a token. A proof whose answer came too late is used, and its refusal names the time for the next one."""
        for left in reversed(range(host_proofs._ATTEMPTS)):
            self._proved_at, proof = at, make_proof(self._key, at, _MACHINE)  # type: ignore[arg-type]
            body = json.dumps({"Proof": proof, "JoinToken": join_token}).encode()
            try:
                answer = await ca.call("POST", login.HostLogin.path, body)
            except Refused as exc:
                if (wanted := _wanted_time(exc)) is None or not left:
                    raise
                at = wanted
            else:
                self._ca.token = json.loads(answer[1])["SecretID"]
                return

    async def _log_in(self) -> None:
        self._login_at = time.monotonic() + login._RETRY[0]
        with suppress(Refused):
            await self._prove(self._ca, max(int(time.time()), self._proved_at + 1))
            self._plan_login(LOGIN_EVERY)
            self._shared.counts["logins"] += 1

    # -- roots and leaves

    async def _follow_roots(self) -> None:
        last, backoff = dict[str, str](), Backoff(*feed._RETRY, _entropy)
        while True:
            try:
                answer = await (self._ca.roots_after(last) if last else self._ca.roots())
            except Refused:
                last = {}
                self._has_roots.clear()
                await asyncio.sleep(backoff.next())
                continue
            self._learn(answer)
            await self._rest(has_changed=last.get(INDEX) != answer[0][INDEX])
            last = {name: value for name, value in answer[0].items() if name == INDEX or name.endswith("-digest")}
            backoff.reset()

    def _learn(self, answer: Answer) -> None:
        headers, body = answer
        self._has_roots.set()
        if (shown := _shown(body)).active.pem != self._active:
            window = min(float(headers["x-caserver-reissue-window"]), self._shared.window_max) if self._active else 0.0
            self._active, self._order_at = shown.active.pem, time.monotonic() + _entropy.uniform(0, window)
            self._has_order.set()
        if self._leaf and all(each.pem != self._leaf.root for each in shown.roots):
            self._order_at = min(self._order_at, time.monotonic())
            self._has_order.set()
        if (body, headers.get(_REPORTS, "")) != (self._body, self._reports):
            self._body, self._reports = body, headers.get(_REPORTS, "")
            now = time.monotonic()
            self._step = self._shared.steps.setdefault(int(headers[INDEX]), Step(now, now))
            self._step.last_known = now
            self._has_news.set()

    async def _rest(self, *, has_changed: bool) -> None:
        """Rest like ``Feed._rest``. The long rest ends by an event, which costs this process less than a look after each pause."""
        for _ in range(feed._PAUSES if has_changed else 1):
            await asyncio.sleep(feed._PAUSE * (1 if has_changed else feed._PAUSES))
            if self._ca.waits.until_call(time.monotonic()) > feed._PAUSE:
                return
        if self._order_at > time.monotonic():
            self._has_called.clear()
            await _wait(self._has_called, time.monotonic() + (feed._PAUSES_FOR_REPORT - feed._PAUSES) * feed._PAUSE)

    async def _renew(self) -> None:
        plan = Service()
        while True:
            await _wait(self._has_order, min(self._order_at, self._login_at))
            await self._has_roots.wait()
            if self._login_at <= time.monotonic():
                await self._log_in()
                if self._report_at == inf:
                    self._has_called.set()
            if self._order_at <= time.monotonic():
                self._has_called.set()
                try:
                    await self._order()
                    plan = Service()
                except Refused as exc:
                    now, chance = Now(time.monotonic(), 0.0), _entropy.uniform(0, 1)
                    plan = failed(plan, now, chance, exc.retry_after, is_outage=exc.is_outage)
                    self._order_at = plan.order_from

    async def _order(self) -> None:
        (csr, key), root = self._orders[0], self._active
        path = SIGN + (f"?{effect_report.REPORTER}={self._reporter}" if self._reports else "")
        _, body = await self._ca.call("PUT", path, msgspec.json.encode({"CSRs": [csr]}), self._ca.token)
        (result,) = json.loads(body)
        if "CertPEM" not in result:
            self._shared.failures[problem := f"{result['Status']} {result['Error'][:70]}"] += 1
            raise Refused(problem, result["Status"])
        if self._leaf is None:
            self._ca.wear(_entropy.uniform(0, 1))
        del self._orders[0]
        self._leaf, self._order_at = _Leaf(result["CertPEM"], key, root), inf
        self._report_at = -inf if self._reports else inf
        self._has_news.set()

    # -- the command, and reports

    async def _deliver(self, received: asyncio.Queue[tuple[str, bytes]]) -> None:
        loaded, reported, counted, free_at = None, None, None, -inf
        pause = holder_times.PAUSE if self._shared.is_former else 0.0
        while True:
            await _wait(self._has_news, inf)
            if self._leaf is None:
                continue
            if self._reports and _files(self._leaf, self._body) != loaded:
                self._report_at = -inf
                if self._order_at - time.monotonic() <= reports.SOON:  # the command waits for that leaf
                    continue
                await asyncio.sleep(max(free_at - time.monotonic(), 0.0) + _COMMAND_TIME)
                loaded, free_at = _files(self._leaf, self._body), time.monotonic() + pause
            leaf, is_last = self._leaf, len(_shown(self._body).roots) == 1
            if loaded is not None and leaf.root == self._active and (loaded, self._reports) != reported:
                reported = loaded, await self._report(loaded, reported[1] if reported else "")
            self._report_at = inf
            self._has_called.set()
            if leaf is not counted and (self._orders or is_last):
                counted = leaf
                received.put_nowait((leaf.pem, public_key_der(leaf.key.public_key())))
                self._shared.starting.release()

    async def _report(self, files: _Files, informed: str) -> str:
        """Send a report until a server takes it, and return the header of the answer; ``informed`` is the last result.

        The result is empty if that server may lack the list of services.
        """
        expires_at = int(x509.load_pem_x509_certificate(files.leaf.pem.encode()).not_valid_after_utc.timestamp())
        service = effect_report.ServiceReport(
            self.service, expires_at, files.roots, files.path, confirmed=True, verified=True
        )
        configured = None if informed == self._reports else (self.service,)
        report = effect_report.Report(self._reporter, (service,), run=self._reporter, configured=configured)
        body = msgspec.json.encode(report)
        backoff, step = Backoff(*reports._RETRY, _entropy), self._step
        while True:
            try:
                answer = await self._ca.call("PUT", effect_report.PATH, body, self._ca.token, within=reports._TIMEOUT)
            except Refused as exc:
                pause = max(backoff.next(), exc.retry_after or 0.0)
                self._report_at = time.monotonic() + pause
                await asyncio.sleep(pause)
            else:
                self._shared.counts["reports"] += 1
                step.last_reported = time.monotonic()
                header = answer[0].get(_REPORTS, "")
                return header if configured or header == informed else ""


def _wanted_time(refusal: Refused) -> int | None:
    """Return the time that a refusal names for the next proof."""
    _, values = code_of_answer(refusal.status, str(refusal))
    return int(values["next_proof"]) if "next_proof" in values else None
