"""Keep the trust bundle and the leaves of some services current, in two background threads.

One thread waits for changes of the roots, the other one has leaves signed when they are due. Private keys are made here and
never sent. A new trust bundle is always published before leaves that need it. The trust bundle of another CA is published
together with its first leaves, if ``trust.py`` allows that CA at all.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from email.utils import parsedate_to_datetime
from functools import partial
from http import HTTPStatus

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from caserver.backoff import Backoff
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.handover import STEP, with_lost_roots
from caserver.client.leaf import Identities, Leaf, TrustBundle, is_accepted, read_leaf
from caserver.client.renewal import Renewals
from caserver.client.servers import Servers, is_outage
from caserver.client.trust import Shown, Trust, fingerprint, followed
from caserver.environment import Clock, Entropy, PrivateKey
from caserver.errors import InvalidConfig
from caserver.pki import diagnosis
from caserver.pki.csr import make_csr
from caserver.pki.keys import pkcs8_pem
from caserver.pki.spiffe import ServiceID

BATCH_MAX = 100  # CSRs in one request; the limit of the API
THREADS = "caserver identities"  # name of the threads
_TICK = 2.0  # seconds between two checks of clock and token
_JUMP = 5.0  # seconds by which the wall clock must jump to count as a suspension
_BUNDLE, _TOKEN = (
    "/the trust bundle",
    "/a token",
)  # subjects of problems that concern all services; no service has a slash
_ROOTS_TIME = 10.0  # seconds in which the new root of a leaf must arrive
_LISTED_MAX = 5  # services in one line of the log
_PAUSE = 0.25  # seconds between two questions for the roots, in case something answers blocking queries at once
_RETRY = (1.0, 5.0)  # seconds until the first and the last repetition of a failed question for the roots

_log = logging.getLogger("caserver.client")


class _Known(Struct, frozen=True):
    """The roots as the servers show them, with the facts that CSRs need."""

    bundle: diagnosis.TrustBundle
    index: int
    time: float  # epoch seconds
    datacenter: str
    window: float  # seconds over which new leaves are spread after a rotation
    domains: tuple[str, ...]  # of the DNS names of leaves
    roots: TrustBundle  # for services; in a handover it has more roots than ``bundle``
    trust: Trust
    is_other_ca: bool  # than that of the present leaves

    def signs_like(self, other: _Known | None) -> bool:
        """Whether new leaves have the same issuer and names as at another time."""
        return other is not None and (self.bundle, self.domains) == (other.bundle, other.domains)


class _Signed(Struct, frozen=True):
    """Answer to one CSR: a leaf, or an error."""

    chain_pem: str = field(name="CertPEM", default="")
    error: str = field(name="Error", default="")
    status: int = field(name="Status", default=0)


class Feed:
    """Keeps identities current until it is closed."""

    def __init__(
        self,
        servers: Servers,
        services: Iterable[str],
        *,
        start_with: Identities | None = None,
        renew: bool = False,
        trust_domain: str = "",
        subscribers: Iterable[Callable[[Identities], object]] = (),
        clock: Clock | None = None,
        entropy: Entropy | None = None,
    ) -> None:
        """Start the threads. ``start_with`` are identities of an earlier time; those of other services are left out.

        With ``renew``, their leaves are due at once. With ``trust_domain``, only servers of that trust domain are used, also
        if the earlier identities have another one.
        """
        self._servers, self._trust_domain = servers, trust_domain
        self._clock, self._entropy = clock or servers.runtime.clock, entropy or servers.runtime.entropy
        # Their clock counts, not that of this machine, which may be wrong or jump.
        self._ahead = self._wall_ahead = self._clock.now().timestamp() - self._clock.monotonic()
        self._renewals = Renewals(services, self._entropy)
        self.identities = Identities()  # the newest snapshot
        if start_with is not None:
            now, names = self._now(), self._renewals.services
            leaves = {name: leaf for name, leaf in start_with.leaves.items() if name in names and leaf.not_after > now}
            for leaf in () if renew else leaves.values():
                self._renewals.received(leaf, leaf.not_before)
            self.identities = Identities(start_with.version + 1, start_with.bundle, leaves, start_with.trust)
        # Monotonic. A restore in the first answer before this time may be old. Identities from files have version 0.
        self._starts_until = 0.0 if start_with and start_with.version else self._clock.monotonic() + STEP
        self._known: _Known | None = None
        self._problems: dict[str, str] = {}  # by service or subject
        self._subscribers = [*subscribers]
        self._changed = servers.runtime.condition()  # guards everything above
        self._closed = False
        servers.check = self._read
        for work in (self._follow_roots, self._renew):
            servers.runtime.start_thread(partial(self._keep, work), THREADS)

    def wait(self, seen: int, timeout: float | None = None) -> Identities:
        """Return the identities as soon as their version is above ``seen``, or after ``timeout`` seconds the present ones."""
        with self._changed:
            self._changed.wait_for(lambda: self.identities.version > seen or self._closed, timeout)
            return self.identities

    def catch_up(self, timeout: float) -> None:
        """Wait until a server has shown its roots and no leaf is due, until that fails, or for ``timeout`` seconds."""
        with self._changed:
            self._changed.wait_for(
                lambda: any(self._problems.values()) or (self._known and not self._renewals.due(self._now(), 1)),
                timeout,
            )

    def subscribe(self, callback: Callable[[Identities], object]) -> None:
        """Call ``callback`` in a thread of the feed with each later snapshot, in order. It must return at once."""
        with self._changed:
            self._subscribers.append(callback)

    def problem(self, service: str) -> str:
        """Return why the last attempt to get a leaf for this service failed; empty if it did not."""
        with self._changed:
            return next(filter(None, map(self._problems.get, (_BUNDLE, service, _TOKEN))), "")

    def close(self) -> None:
        """End the threads. The identities stay as they are."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        self._servers.close()

    def _keep(self, work: Callable[[], None]) -> None:
        """Run one of the two threads. An unexpected error must not end the supply."""
        while not self._closed:
            try:
                work()
            except Exception:  # noqa: BLE001 - it is logged
                _log.exception("unexpected error; trying again in %g s", _RETRY[1])
                self._pause(_RETRY[1])

    # -- roots

    def _follow_roots(self) -> None:
        index, backoff = 0, Backoff(*_RETRY, self._entropy)
        while not self._closed:
            try:
                newest = self._learn(self._servers.newer_roots(index) if index else self._servers.roots())
            except ClientError as exc:
                self._note({_BUNDLE: str(exc)})
                self._pause(backoff.next())
                index = 0
            else:
                self._pause(_RETRY[0] if newest == index else _PAUSE)
                index = newest
                backoff.reset()

    def _read(self, answer: Answer) -> _Known:
        """Return the roots in an answer; ClientError if they must not be used."""
        is_starting = self._known is None and self._clock.monotonic() < self._starts_until
        try:
            return _read_roots(answer, self.identities, self._trust_domain, 0.0 if is_starting else self._now())
        except ClientError:
            self._starts_until = 0.0  # the other clients refuse these roots, too
            raise

    def _learn(self, answer: Answer) -> int:
        """Publish the trust bundle if it is new, plan the replacement of leaves, and return the index."""
        with self._changed:
            known = self._read(answer)
            self._ahead = known.time - self._clock.monotonic()
            is_new = not known.signs_like(self._known)
            # A process that has just started does not spread its leaves: it may end soon.
            window = 0.0 if self._known is None and self._starts_until else known.window
            self._known = known
            self._note({_BUNDLE: ""})
            if is_new:
                self._follow(self.identities.leaves.values(), replace(known, window=window))
                if (handover := known.trust.handover) and known.time < handover.move_at:
                    _log.warning("the CA has lost a root in a restore; trusting it until all services have new leaves")
                    self._renewals.postpone(self.identities.leaves.values(), handover.move_at, handover.window)
            if not known.is_other_ca:
                self._publish(replace(self.identities, bundle=known.roots, trust=self.identities.trust and known.trust))
            self._changed.notify_all()  # also because of the time
            return known.index

    # -- leaves

    def _renew(self) -> None:
        orders = 0
        while not self._closed:
            self._notice_suspension()
            with self._changed:
                known = None if self._problems.get(_BUNDLE) else self._known
                services = self._renewals.due(self._now(), BATCH_MAX)
            if known is not None and services:
                self._order(known, services)
                orders += 1
                if self.identities.trust is None and orders > 1:  # perhaps this server belongs to another CA
                    self._servers.move_on()
            elif known is not None:
                self._keep_token()
            self._await_work()

    def _await_work(self) -> None:
        """Wait until a leaf is due, something has changed, or for one tick."""
        with self._changed:
            has_server = self._known is not None and not self._problems.get(_BUNDLE)
            if not self._closed:
                self._changed.wait(min(self._renewals.next_due() - self._now(), _TICK) if has_server else _TICK)

    def _notice_suspension(self) -> None:
        """Ask for the time of the servers after a jump of the wall clock. The monotonic one stops in a suspended machine."""
        before, self._wall_ahead = self._wall_ahead, self._clock.now().timestamp() - self._clock.monotonic()
        if abs(self._wall_ahead - before) > _JUMP:
            self._servers.move_on()

    def _keep_token(self) -> None:
        """Log in between renewals, too, so that a refusal shows long before a leaf expires."""
        try:
            self._servers.log_in()
        except ClientError as exc:
            self._note({_TOKEN: str(exc)})
        else:
            self._note({_TOKEN: ""})

    def _order(self, known: _Known, services: Sequence[str]) -> None:
        private_keys = {service: self._entropy.private_key("ec", 256) for service in services}
        csrs = [make_csr(key, _spiffe_id(known, service)) for service, key in private_keys.items()]
        try:
            answer = self._servers.call("PUT", "/v1/connect/ca/sign", body=msgspec.json.encode({"CSRs": csrs}))
            results = _read_signed(answer, len(csrs))
        except ClientError as exc:
            retry_after = exc.retry_after if isinstance(exc, UnexpectedResponse) else None
            self._failed(dict.fromkeys(services, str(exc)), retry_after, is_outage=is_outage(exc))
        else:
            self._note({_TOKEN: ""})
            self._receive(known, private_keys, results)

    def _receive(self, asked: _Known, private_keys: Mapping[str, PrivateKey], results: Sequence[_Signed]) -> None:
        """Publish the leaves that are as ordered."""
        new, problems = dict[str, Leaf](), dict[str, str]()
        for (service, key), result in zip(private_keys.items(), results, strict=True):
            try:
                new[service] = _checked(result, key, _spiffe_id(asked, service))
            except ValueError as exc:
                problems[service] = str(exc)
        with self._changed:
            # After a rotation, a leaf may arrive before its root.
            self._changed.wait_for(lambda: self._closed or all(map(self._accepts, new.values())), _ROOTS_TIME)
            if self._closed:
                return
            for service, leaf in list(new.items()):
                if self._accepts(leaf):
                    self._renewals.received(leaf, self._now())
                else:
                    del new[service]
                    problems[service] = "the leaf leads to no root of the trust bundle"
            self._failed(problems, is_outage=any(each.status >= HTTPStatus.INTERNAL_SERVER_ERROR for each in results))
            self._note(dict.fromkeys(new, ""))
            if new:
                self._take(new, asked, self._known or asked)

    def _take(self, new: Mapping[str, Leaf], asked: _Known, known: _Known) -> None:
        if not asked.signs_like(known):  # perhaps the former root signed them
            self._follow(new.values(), known)
        kept = {
            name: leaf for name, leaf in self.identities.leaves.items() if not known.is_other_ca or self._accepts(leaf)
        }
        self._publish(replace(self.identities, bundle=known.roots, leaves={**kept, **new}, trust=known.trust))

    def _follow(self, leaves: Iterable[Leaf], known: _Known) -> None:
        self._renewals.follow(leaves, known.bundle, known.domains, known.window, self._now())

    def _accepts(self, leaf: Leaf) -> bool:
        return self._known is not None and is_accepted(leaf, self._known.bundle)

    def _failed(self, problems: Mapping[str, str], retry_after: float | None = None, *, is_outage: bool) -> None:
        with self._changed:
            for each in problems:
                self._renewals.failed(each, self._now(), retry_after, is_outage=is_outage)
            self._note(problems)

    # -- both threads

    def _publish(self, identities: Identities) -> None:
        if self._closed or identities == self.identities:
            return
        self.identities = replace(identities, version=self.identities.version + 1)
        self._changed.notify_all()
        for callback in self._subscribers:
            callback(self.identities)

    def _note(self, problems: Mapping[str, str]) -> None:
        """Remember the last problem of some services. Log the changes in one line, with the problem of the first one."""
        with self._changed:
            changed = {each: problem for each, problem in problems.items() if self._problems.get(each, "") != problem}
            self._problems |= changed
            if changed:
                self._changed.notify_all()
        if changed and not self._closed:
            first, problem = next(iter(changed.items()))
            what = first[1:] if first in (_BUNDLE, _TOKEN) else f"certificates for {_listed([*changed])}"
            _log.warning("cannot get %s: %s", what, problem) if problem else _log.info("got %s again", what)

    def _pause(self, seconds: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._closed, seconds)

    def _now(self) -> float:
        """Return the time of the servers."""
        return self._clock.monotonic() + self._ahead


def _listed(services: Sequence[str]) -> str:
    more = len(services) - _LISTED_MAX
    return ", ".join(services[:_LISTED_MAX]) + (f" and {more} more" if more > 0 else "")


def _spiffe_id(known: _Known, service: str) -> str:
    return ServiceID(known.bundle.trust_domain, known.datacenter, service).uri


def _checked(result: _Signed, key: PrivateKey, spiffe_id: str) -> Leaf:
    if result.error:
        raise ValueError(result.error)
    leaf = read_leaf(result.chain_pem, pkcs8_pem(key))
    if leaf.spiffe_id != spiffe_id:
        raise ValueError(f"the server signed a leaf for {leaf.spiffe_id}")
    return leaf


def _read_roots(answer: Answer, held: Identities, trust_domain: str, ran_until: float) -> _Known:
    """Read an answer. ``ran_until`` is far behind the time of the servers after a start or a suspension."""
    try:
        headers, shown = answer.headers, msgspec.json.decode(answer.body, type=Shown)
        shown = replace(shown, index=int(headers["X-Consul-Index"]), origin=headers.get("X-Caserver-Origin", ""))
        if not any(each.active for each in shown.roots):
            raise ClientError("the server has no active root")
        if (withdrawn := headers["X-Caserver-Withdrawn"]) is not None:
            shown = replace(shown, withdrawn=tuple(filter(None, withdrawn.split(","))))
        if (restored := headers["X-Caserver-Restored"]) is not None:
            shown = replace(shown, restored=int(restored))
        time, window = parsedate_to_datetime(headers["Date"]).timestamp(), float(headers["X-Caserver-Reissue-Window"])
        shown = replace(shown, time=time)
        trust = followed(held.trust, shown, trust_domain)
        roots = tuple(each for each in shown.roots if fingerprint(each.der) in trust.roots)
        trusted, trust = with_lost_roots(held, shown, trust, window=window, is_late=time > ran_until + STEP)
        return _Known(
            bundle=diagnosis.TrustBundle(shown.trust_domain, roots),
            index=shown.index,
            time=time,
            datacenter=headers["X-Caserver-Datacenter"],
            window=window,
            domains=tuple(filter(None, headers["X-Caserver-Leaf-Domains"].split(","))),
            roots=trusted,
            trust=trust,
            is_other_ca=held.trust is not None and not held.trust.is_same_ca(shown),
        )
    except (ValueError, TypeError, AttributeError, InvalidConfig) as exc:  # a missing header is None
        raise ClientError("the server answered something else than roots; is it a caserver?") from exc


def _read_signed(answer: Answer, count: int) -> list[_Signed]:
    try:
        results = msgspec.json.decode(answer.body, type=list[_Signed])
    except ValueError as exc:
        raise ClientError("the server answered something else than leaves") from exc
    if len(results) != count:
        raise ClientError(f"the server answered {len(results)} leaves for {count} CSRs")
    return results
