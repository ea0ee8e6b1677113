"""Keep the trust bundle and the leaves of some services current, in background threads.

One thread waits for changes of the roots, and one has leaves signed when they are due. A third one fetches the bundles of
partners and the keys of JWT-SVIDs, if the CA has any. Private keys are made here and never sent. Every decision is made in
``model``; this file has only threads, requests and the log.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from math import inf
from urllib.parse import urlencode

import msgspec

from caserver.client.bundles import fetch_bundles, token_of
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.failed_orders import Cause, FailedOrders, cause_of
from caserver.client.grants import Grant, fetch_grants
from caserver.client.leaf import Identities, Leaf
from caserver.client.model.answer import RootsAnswer, read_roots
from caserver.client.model.bundles import refusal
from caserver.client.model.clocks import Now
from caserver.client.model.leaves import names_of
from caserver.client.model.step import (
    Event,
    Failed,
    Fetched,
    Granted,
    Refused,
    Signed,
    Step,
    begin,
    check,
    root_problem,
    step,
    time_problem,
)
from caserver.client.refusals import is_unknown_token
from caserver.client.reports import Reporter
from caserver.client.servers import Servers, is_outage
from caserver.client.signed_leaves import SignResult, read_results
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Entropy
from caserver.common.key_types import PrivateKey
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import Unreadable
from caserver.common.text.values import is_spiffe_id
from caserver.errors import InvalidRequest
from caserver.pki.csr import make_csr
from caserver.pki.effect_report import REPORTER
from caserver.pki.post_quantum.parameters import SETS, type_and_bits
from caserver.pki.spiffe import ServiceID, service_in, service_name

BATCH_MAX = 100  # CSRs in one request; the limit of the API
_MLDSA_BATCH_MAX = 20  # such a CSR has up to 10 kB, and its chain 40 kB
THREADS = "caserver identities"  # name of the threads
_TICK = 2.0  # seconds between two checks of clock and token
_JUMP = 5.0  # seconds by which the wall clock must jump to count as a suspension
# Subjects of problems that concern all services; no service has a slash.
_BUNDLE, _TOKEN, _GRANTS = "/the trust bundle", "/a token", "/the grants"
_PARTNERS = "/the bundles of partners and JWT-SVIDs"
_PACE = 0.75  # seconds from one order at the signing limit to the next; the limit saves unused leaves for one second
_ROOTS_TIME = 10.0  # seconds in which the new root of a leaf must arrive
_LISTED_MAX = 5  # services in one line of the log
_PAUSE = 0.25  # seconds between two questions for the roots, in case something answers blocking queries at once
_PAUSES = 4  # in a row, at most
_PAUSES_FOR_REPORT = 24  # the same while a report is near: a command may have to wait for ``holder_times.PAUSE``
_RETRY = (1.0, 5.0)  # seconds until the first and the last repetition of a failed question for the roots
_REFUSED_RETRY = (2.0, 60.0)  # the same for bundles, while the token lacks a permission

_log = logging.getLogger("caserver.client")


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
        step: Step = step,
        holder: str = "",
        reporter: Reporter | None = None,
        classical: Collection[str] = (),
        spreads: bool = True,
        reorder: bool = False,
    ) -> None:
        """Start the threads. ``start_with`` are identities of an earlier time; those of other services are left out.

        With ``renew`` or ``reorder``, their leaves are due at once; ``reorder`` keeps a working leaf until this host's clock
        accepts the new one. With ``trust_domain``, only servers of that trust domain are used, also if the earlier
        identities have another one. ``holder`` names this client in plans, in place of its address.
        ``reporter`` learns each change, and ends with the feed. A service that is given by its SPIFFE ID goes by its name,
        and gets no leaf from servers of another trust domain or datacenter. ``classical`` names services whose keystore
        cannot hold an ML-DSA key; they get P-256 keys, whatever their grant says. Without ``spreads``, it ignores the
        reissue window, and orders as fast as its share of the signing limit allows.
        """
        self._given = {service_name(each): each for each in services}
        self._servers, self._step = servers, step
        self._classical, self._declined = classical, dict[str, str]()  # by service: the granted key type in the log
        self._holder, self._reporter = {"holder": holder} if holder else {}, reporter
        self._clock, self._entropy = clock or servers.runtime.clock, entropy or servers.runtime.entropy
        self._checked_at = now = self._now()
        self._memory = begin(
            self._given, start_with, now, wanted=trust_domain, renew=renew, reorder=reorder, spreads=spreads
        )
        self.identities = self._memory.identities  # the newest snapshot
        self._untimely = False  # a clock rejects a leaf, and the log has said so
        self._asked_grants: RootsAnswer | None = None  # the last answer after which they were asked for
        self._granted_to: Secret | None = None  # the token of that question, or of the first order
        self._follows_bundles = False  # that thread has started
        self._refused = frozenset[str]()  # services for which the last answer may lack new partners
        self._foreign_ids: Mapping[str, str] = {}  # by service: why these servers do not issue its given SPIFFE ID
        self._is_permitted = False  # one of them has got a leaf since the last question
        self._problems: dict[str, str] = {}  # by service or subject
        self._failed_orders = FailedOrders()
        self._subscribers = [*subscribers]
        self._changed = servers.runtime.condition()  # guards everything above
        self._closed = False
        servers.check = self._check
        if reporter is not None:
            servers.presence = self._holder | {REPORTER: reporter.name}
        servers.expect(self._until_order)
        servers.expect(servers.until_login)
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
            self._changed.wait_for(self._has_caught_up, timeout)

    def _has_caught_up(self) -> bool:
        memory = self._memory
        if any(text for subject, text in self._problems.items() if subject != _PARTNERS):
            return True
        awaits_bundles = memory.lacks_bundles and not self.bundles_problem
        return memory.last_answer is not None and not (memory.lacks_grants or awaits_bundles or self._due())

    def subscribe(self, callback: Callable[[Identities], object]) -> None:
        """Call ``callback`` in a thread of the feed with each later snapshot, in order. It must return at once."""
        with self._changed:
            self._subscribers.append(callback)

    def is_foreign(self, service: str) -> bool:
        """Return whether a service was given by a SPIFFE ID of another trust domain or datacenter, and so gets no leaf."""
        return service in self._foreign_ids

    def problem(self, service: str) -> str:
        """Return why the last attempt to get a leaf for this service failed, or why it is invalid; empty if all is well."""
        with self._changed:
            failure = next(filter(None, map(self._problems.get, (_BUNDLE, service, _TOKEN, _GRANTS))), "")
            invalid = time_problem(self._memory, service, self._now()) or root_problem(self._memory, service)
            return failure or invalid or self.bundles_problem

    def next_leaf_in(self, leaf: Leaf) -> float:
        """Return the seconds until the successor of a leaf is ordered; 0 if that has happened."""
        memory = self._memory
        if memory.identities.leaves.get(leaf.service, leaf).chain[0] != leaf.chain[0]:
            return 0.0
        return max(0.0, memory.due.get(leaf.service, inf) - self._clock.monotonic()) if self._usable_roots() else inf

    @property
    def has_contact(self) -> bool:
        """Whether the last question for the roots has got an acceptable answer."""
        return self._memory.last_answer is not None and not self._problems.get(_BUNDLE)

    @property
    def bundles_problem(self) -> str:
        """Why the last attempt to get the bundles of partners and JWT-SVIDs failed; empty if it did not."""
        return self._problems.get(_PARTNERS, "")

    def close(self) -> None:
        """End the threads. The identities stay as they are."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        if self._reporter is not None:
            self._reporter.close()
        self._servers.close()

    def _keep(self, work: Callable[[], None]) -> None:
        """Run one of the threads. An unexpected error must not end the supply."""
        while not self._closed:
            try:
                work()
            except Exception:  # noqa: BLE001 - it is logged
                _log.exception("unexpected error; trying again in %g s", _RETRY[1])
                self._pause(_RETRY[1])

    # -- roots

    def _follow_roots(self) -> None:
        last: Answer | None = None
        index, backoff = 0, Backoff(*_RETRY, self._entropy)
        while not self._closed:
            try:
                last = self._servers.roots() if last is None else self._servers.roots_after(last, self._learn)
                newest = self._learn(last)
            except ClientError as exc:
                self._note({_BUNDLE: _problem_of(exc)})
                self._pause(backoff.next())
                last, index = None, 0
            else:
                self._rest(has_changed=newest != index)
                index = newest
                backoff.reset()

    def _rest(self, *, has_changed: bool) -> None:
        """Leave the connection to other calls. After a change, the next one may follow soon, so rest only while a call is near.

        A query before a near report would only fetch the same roots again. An order may need new roots, so it delays them less.
        """
        for done in range(1, _PAUSES_FOR_REPORT + 1):
            self._pause(_PAUSE)
            is_call_near = self._servers.until_call() <= _PAUSE
            if (has_changed and not is_call_near) or (done >= _PAUSES and not (is_call_near and self._until_order())):
                return

    def _until_order(self) -> float:
        """Return the seconds until the next order."""
        due = self._memory.due.values() if self._usable_roots() else ()
        return max(min(due, default=inf) - self._clock.monotonic(), 0.0)

    def _check(self, answer: Answer) -> None:
        """Raise ClientError if the roots in an answer must not be used."""
        try:
            check(self._memory, read_roots(answer), self._now())
        except ClientError:
            self._advance(Refused())
            raise

    def _learn(self, answer: Answer) -> int:
        """Take the roots in an answer, and return its index."""
        roots = read_roots(answer)
        with self._changed:
            had_lost_root = self._memory.has_lost_root
            self._foreign_ids = self._foreign(roots, self._given)
            self._advance(roots)
            self._note({_BUNDLE: ""})
            self._note(self._foreign_ids)  # a stored leaf would hide that until it is due
            if self._memory.has_lost_root and not had_lost_root:
                _log.warning("the CA has lost a root in a restore; trusting it until all services have new leaves")
            if roots.bundles and not self._follows_bundles:
                self._follows_bundles = True
                self._servers.runtime.start_thread(partial(self._keep, self._follow_bundles), THREADS)
        return roots.index

    # -- bundles of partners, and keys of JWT-SVIDs

    def _follow_bundles(self) -> None:
        failures, refusals = Backoff(*_RETRY, self._entropy), Backoff(*_REFUSED_RETRY, self._entropy)
        while not self._closed:
            try:
                token = token_of(self._servers)
                problem = self._fetch_bundles(has_token=token is not None)
            except Exception as exc:  # each one must end the wait of the first leaves
                self._note({_PARTNERS: str(exc) or type(exc).__name__})
                if not isinstance(exc, ClientError):
                    raise
                self._pause(failures.next())
            else:
                self._note({_PARTNERS: problem})
                failures.reset()
                if not self._refused:
                    refusals.reset()
                self._await_bundles(refusals.next() if self._refused else inf, token)

    def _fetch_bundles(self, *, has_token: bool) -> str:
        """Return why a part of the answer is not used; empty if all is."""
        memory, self._is_permitted = self._memory, False
        if memory.last_answer is None or not memory.last_answer.bundles:
            self._refused = frozenset()
            return ""
        domain, held = memory.last_answer.trust_domain, memory.servers_ca.bundles
        answer = fetch_bundles(self._servers, domain, [*memory.services], held, has_token=has_token)
        with self._changed:
            self._refused = frozenset(answer.refused)
            self._advance(Fetched(answer, memory.last_answer))
        removed = self._memory.servers_ca.bundles.removed
        reasons = ((each.trust_domain, refusal(each, domain, removed)) for each in answer.partners if each.services)
        return "; ".join(f"the partner {partner!r} is not followed: {why}" for partner, why in reasons if why)

    def _await_bundles(self, seconds: float, token: Secret | None) -> None:
        """Wait until the bundles have changed. A wait with an end also ends when there is another token."""
        end = self._clock.monotonic() + seconds
        while (left := end - self._clock.monotonic()) > 0:
            with self._changed:
                timeout = None if left == inf else min(left, _TICK)
                if self._changed.wait_for(
                    lambda: self._closed or self._memory.lacks_bundles or self._is_permitted, timeout
                ):
                    return
            if token_of(self._servers) != token:
                return

    def _catch_up_on_partners(self, services: Collection[str]) -> None:
        """Ask again if services with new leaves were refused before, so that their files are complete."""
        with self._changed:
            if not self._refused.isdisjoint(services):
                self._is_permitted = True
                self._changed.notify_all()
                self._changed.wait_for(
                    lambda: self._closed or self.bundles_problem or self._refused.isdisjoint(services), _TICK
                )

    # -- leaves

    def _renew(self) -> None:
        orders = 0
        while not self._closed:
            self._check_clock()
            with self._changed:
                self._advance(None)
                roots, services = self._usable_roots(), self._due()
            if roots is not None and services:
                batch = services[: _MLDSA_BATCH_MAX if roots.has_mldsa else BATCH_MAX]
                is_signed, orders = self._order(roots, batch), orders + 1
                may_be_foreign = self.identities.trust is None and orders > 1
                if may_be_foreign or (not is_signed and self._memory.clock.differs(self._now())):
                    self._servers.move_on()  # this server may belong to another CA, or have a wrong clock
            elif roots is not None:
                self._keep_token(roots)
            self._await_work()

    def _usable_roots(self) -> RootsAnswer | None:
        """Return the last roots, unless the servers have failed since.

        The first attempt for the bundles must have ended, too, so that the first files are complete.
        """
        is_early = self._memory.servers_ca.bundles_version is None and not self.bundles_problem
        return None if is_early or self._problems.get(_BUNDLE) else self._memory.last_answer

    def _due(self) -> list[str]:
        """Return the services that need a leaf now, the most urgent first."""
        now = self._clock.monotonic()
        return [name for _, name in sorted((at, name) for name, at in self._memory.due.items() if at <= now)]

    def _await_work(self) -> None:
        """Wait until a leaf is due, something has changed, or for one tick."""
        with self._changed:
            now, due = self._clock.monotonic(), self._memory.due.values() if self._usable_roots() else ()
            if not self._closed:
                self._changed.wait(max(0.0, min([now + _TICK, *due]) - now))

    def _check_clock(self) -> None:
        """Ask for the time of the servers after a jump of the wall clock. The monotonic one stops in a suspended machine."""
        before, now, memory = self._checked_at, self._now(), self._memory
        self._checked_at = now
        if abs((now.wall - before.wall) - (now.monotonic - before.monotonic)) > _JUMP:
            self._servers.move_on()
            return
        problems = {
            name: text for name in memory.services if memory.last_answer and (text := time_problem(memory, name, now))
        }
        if problems and not self._untimely:
            _log.warning("invalid certificates for %s: %s", _listed([*problems]), next(iter(problems.values())))
        self._untimely = bool(problems)

    def _keep_token(self, roots: RootsAnswer) -> None:
        """Log in between renewals, too, so that a refusal shows long before a leaf expires."""
        try:
            token = self._servers.log_in()
        except ClientError as exc:
            self._note({_TOKEN: str(exc)})
        else:
            self._note({_TOKEN: ""})
            self._follow_grants(roots, token)

    def _follow_grants(self, roots: RootsAnswer, token: Secret | None) -> None:
        """Ask for the grants after a change, or with another token: a join makes this machine another host.

        A failed question is repeated with the next roots. No order is under way in this thread.
        """
        if roots is self._asked_grants:
            return
        self._asked_grants = roots
        try:
            if roots.grants and (self._memory.lacks_grants or token != self._granted_to):
                grants = fetch_grants(self._servers, [*self._memory.services])
                revisions = {service: each.revision for service, each in grants.items()}
                for service in self._memory.services.keys() - revisions.keys():  # the answer leaves them out
                    self._servers.forbidden("service:write", service)
                self._advance(Granted(revisions, roots.grants, self._key_types(grants)))
        except ClientError as exc:
            self._note({_GRANTS: _problem_of(exc)})
        else:
            self._granted_to = token
            self._note({_GRANTS: ""})

    def _key_types(self, grants: Mapping[str, Grant]) -> dict[str, str]:
        """Return the parameter set of each service that needs an ML-DSA key."""
        granted = {service: each.key_type for service, each in grants.items() if each.key_type in SETS}
        for service in sorted(granted.keys() & self._classical):
            if self._declined.get(service) != (key_type := granted.pop(service)):
                self._declined[service] = key_type
                _log.warning("%s gets P-256 keys, because its keystore cannot hold an %s key", service, key_type)
        return granted

    def _order(self, roots: RootsAnswer, services: Sequence[str]) -> bool:
        """Order new leaves; return whether any has arrived."""
        if foreign := self._foreign(roots, services):
            self._failed(foreign, is_outage=False, causes={})
            services = [each for each in services if each not in foreign]
            if not services:
                return False
        query = urlencode(
            self._holder | ({REPORTER: self._reporter.announced} if self._reporter and roots.reports else {})
        )
        path = "/v1/connect/ca/sign" + (query and f"?{query}")
        next_at = self._clock.monotonic() + _PACE
        try:
            self._granted_to = self._granted_to or self._servers.log_in()
            # If grant or root change from here on, ``_follow_grants`` finds the wrong key.
            types = self._key_types(fetch_grants(self._servers, services)) if roots.has_mldsa else {}
            private_keys = {each: self._entropy.private_key(*type_and_bits(types.get(each, ""))) for each in services}
            csrs = [make_csr(key, _spiffe_id(roots, service)) for service, key in private_keys.items()]
            answer = self._servers.call("PUT", path, body=msgspec.json.encode({"CSRs": csrs}))
            results = read_results(answer, len(csrs))
        except ClientError as exc:
            retry_after = exc.retry_after if isinstance(exc, UnexpectedResponse) else None
            problems = dict.fromkeys(services, _problem_of(exc))
            self._failed(problems, retry_after, is_outage=is_outage(exc), causes=dict.fromkeys(services, cause_of(exc)))
            return False
        self._note({_TOKEN: ""})
        # While leaves arrive, the others only wait for their turn. A backoff for each would leave the limit unused.
        is_paced = {HTTPStatus.TOO_MANY_REQUESTS, 0} <= {result.status for result in results}
        answered = {
            service: result
            for service, result in zip(services, results, strict=True)
            if not (is_paced and result.status == HTTPStatus.TOO_MANY_REQUESTS)
        }
        is_signed = self._receive(roots, {service: private_keys[service] for service in answered}, [*answered.values()])
        if is_paced:
            self._pause(max(0.0, next_at - self._clock.monotonic()))
        return is_signed

    def _foreign(self, roots: RootsAnswer, services: Iterable[str]) -> dict[str, str]:
        """Return the problem of each service whose given SPIFFE ID these servers do not issue."""
        return {each: text for each in services if (text := _id_problem(self._given[each], roots))}

    def _receive(
        self, asked: RootsAnswer, private_keys: Mapping[str, PrivateKey], results: Sequence[SignResult]
    ) -> bool:
        """Take the leaves that are as ordered; return whether there is any."""
        new, problems = dict[str, Leaf](), dict[str, str]()
        causes = dict[str, Cause]()
        for (service, key), result in zip(private_keys.items(), results, strict=True):
            try:
                new[service] = result.leaf(key, _spiffe_id(asked, service))
            except ValueError as exc:
                problems[service] = str(exc)
                self._servers.note_refusal(result.refusal)
                causes[service] = Cause(result.status, is_of_service=True)
        self._catch_up_on_partners(new)
        with self._changed:
            # After a rotation, a leaf may arrive before its root.
            self._changed.wait_for(lambda: self._closed or all(map(self._accepts, new.values())), _ROOTS_TIME)
            accepted = {service: leaf for service, leaf in new.items() if self._accepts(leaf)}
            problems |= {each: "the leaf leads to no root of the trust bundle" for each in new if each not in accepted}
            has_outage = any(result.status >= HTTPStatus.INTERNAL_SERVER_ERROR for result in results)
            self._failed_orders.remove(accepted)
            self._failed(problems, is_outage=has_outage, causes=causes)
            self._note(dict.fromkeys(accepted, ""))
            if accepted:
                _log_lost_names(self.identities.leaves, accepted)
                revisions = {service: each.revision for service, each in zip(private_keys, results, strict=True)}
                self._advance(Signed(tuple(accepted.values()), asked.signing, revisions))
            return bool(accepted)

    def _accepts(self, leaf: Leaf) -> bool:
        return self._memory.listed.accepts(leaf)

    def _failed(
        self,
        problems: Mapping[str, str],
        retry_after: float | None = None,
        *,
        is_outage: bool,
        causes: Mapping[str, Cause],
    ) -> None:
        with self._changed:
            for service in problems:
                self._failed_orders.add(service, causes.get(service, Cause()), self._clock.monotonic())
            self._advance(Failed({each: self._entropy.uniform(0.0, 1.0) for each in problems}, retry_after, is_outage))
            self._note(problems)

    # -- all threads

    def _advance(self, event: Event) -> None:
        """Take one step of the model, and publish its identities."""
        with self._changed:
            if self._closed:
                return
            self._memory = self._step(self._memory, event, self._now())
            before, self.identities = self.identities, self._memory.identities
            self._changed.notify_all()
            for callback in self._subscribers if self.identities.version > before.version else ():
                callback(self.identities)
            self._tell_reporter()

    def _tell_reporter(self) -> None:
        if self._reporter is not None:
            failing = {each for each, problem in self._problems.items() if problem}
            is_new = self._memory.grants is None and self._memory.lacks_grants
            self._reporter.follow(
                self._memory,
                self._now(),
                failing=failing.difference(self._failed_orders.put_off(self._clock.monotonic())),
                forbidden=self._failed_orders.forbidden,
                is_connected=_BUNDLE not in failing,
                awaits_grants=is_new and failing.isdisjoint((_TOKEN, _GRANTS)),
            )

    def _note(self, problems: Mapping[str, str]) -> None:
        """Remember the last problem of some services. Log the changes in one line, with the problem of the first one."""
        with self._changed:
            changed = {each: problem for each, problem in problems.items() if self._problems.get(each, "") != problem}
            self._problems |= changed
            if changed:
                self._changed.notify_all()
                self._tell_reporter()
        if changed and not self._closed:
            first, problem = next(iter(changed.items()))
            what = first[1:] if first.startswith("/") else f"certificates for {_listed([*changed])}"
            problem += self._failed_orders.advice(first) if problem else ""
            _log.warning("cannot get %s: %s", what, problem) if problem else _log.info("got %s again", what)

    def _pause(self, seconds: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._closed, seconds)

    def _now(self) -> Now:
        return Now(self._clock.monotonic(), self._clock.now().timestamp())


def _problem_of(error: ClientError) -> str:
    """Return the text of an error, with a remedy if only the operator can end it."""
    if is_unknown_token(error):
        return f"{error}; the token has expired, was deleted, or belongs to another cluster; if this lasts, replace it"
    return f"{error}; {error.remedy}" if isinstance(error.__cause__, Unreadable) else str(error)


def _listed(services: Sequence[str]) -> str:
    more = len(services) - _LISTED_MAX
    return ", ".join(services[:_LISTED_MAX]) + (f" and {more} more" if more > 0 else "")


def _log_lost_names(former: Mapping[str, Leaf], new: Mapping[str, Leaf]) -> None:
    for service, leaf in new.items():
        if service in former and (lost := ", ".join(sorted(names_of(former[service]) - names_of(leaf)))):
            _log.warning("the new leaf of %s lacks %s; if clients need that, see `caserver help names`", service, lost)


def _id_problem(given: str, roots: RootsAnswer) -> str:
    try:
        if is_spiffe_id(given):
            service_in(given, roots.trust_domain, roots.datacenter)
    except InvalidRequest as exc:
        return exc.detail
    return ""


def _spiffe_id(roots: RootsAnswer, service: str) -> str:
    return ServiceID(roots.trust_domain, roots.datacenter, service).uri
