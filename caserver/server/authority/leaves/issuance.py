"""Issues leaves on the leader. The steps stand in the order of this file.

* Step 5 of a leaf: check the request. Permission and signing limit come first; of a CSR, the expensive check of its signature
  comes last. The result is a grant and a proven key, whichever way the request came. Then the leaf waits for the next
  batch of its lifetime. A few batches may be in progress at the same time.
* Step 6 of a leaf: record the leaves. ``IssueLeaves`` is the fence: without a quorum, or if the issuing certificate has
  changed, nothing is signed.
* Step 9 of a leaf: sign the leaves. The provider gets exactly what was recorded, the grants and the keys. Each signed leaf is
  compared with its order, and returned with its chain.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext

import structlog
from msgspec import UNSET, Struct, UnsetType, structs

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.common.pod_times import LIFETIME_MIN
from caserver.common.text.times import format_time
from caserver.errors import (
    CaserverError,
    CommitUnknown,
    CSRRequired,
    InvalidCSR,
    NotLeader,
    ProviderUnavailable,
    Unavailable,
)
from caserver.pki.chain import check_external_leaf
from caserver.pki.csr import NamedCSR, read_csr
from caserver.pki.csr_names import require_within
from caserver.pki.key_marks import marked_serials
from caserver.pki.key_proof import key_proven_by
from caserver.remedies import outside, run
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.authority.leaves.batcher import Batcher
from caserver.server.authority.leaves.checks import AT_ONCE, JOB_MAX, Checker, Checks
from caserver.server.authority.leaves.csr_limiter import CSRLimiter
from caserver.server.authority.leaves.serials import SerialRecorder
from caserver.server.authority.leaves.trial_order import trial_order
from caserver.server.holders.identity import CACHED_LEAF
from caserver.server.operations.ca import DROP_AFTER, LEAVES_MAX, IssuedLeaf, ServiceKey, Terms
from caserver.server.operations.pods import PodKey
from caserver.server.operations.request import Failure
from caserver.server.providers.ports import SignedLeaf, SigningOrder
from caserver.server.replication.log import Log, submit
from caserver.server.state.machine.ledger import BACKDATED
from caserver.server.state.machine.revocation import key_refusal
from caserver.server.state.stored.commands import IssueHeldLeaves, IssueLeaves
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import HOUR, CAState, Effective, LeafBatch
from caserver.server.state.stored.results import Reason, Refused
from caserver.server.state.views.denial import denial
from caserver.server.state.views.leaf_contents import (
    OUTDATED,
    LeafGrant,
    for_own_key,
    grant_for,
    granted_names,
    revision_for,
    settings_of,
    type_refusal,
)

PIPELINE = 3  # batches in progress
# A commit costs as much processor time as four leaves. So under load a batch waits for more of them, but only briefly.
GATHER_FROM, GATHER_UP_TO = 4, 32  # leaves
GATHER_SECONDS = 0.008
MLDSA_GATHER_SECONDS = 0.04  # such leaves arrive more slowly; meanwhile, the workers sign the earlier batches
# Places for leaves in progress below an ML-DSA root. Many callers get twice as many, for which one core needs about a
# quarter of ``DROP_AFTER``. Without a limit, all leaves of a large burst would be signed too late.
MLDSA_PLACES = 256
_TOO_SHORT = "leaves of {} live for less than an hour, which Kubernetes refuses; raise its TTL, or LeafCertTTL"
_STALE = (Reason.STALE_EPOCH, Reason.ROOT_NOT_ACTIVE)

_log = structlog.get_logger("caserver.authority.issuance")


class _Wanted(Struct, frozen=True):
    """A leaf that its caller may have."""

    grant: LeafGrant
    public_key: bytes  # SubjectPublicKeyInfo, DER; empty until the CSR has proven it
    csr: NamedCSR | None  # None for a key that a server created, or that came with another proof
    caller: str  # name in the limiter
    host_id: str = ""  # whose names the grant has
    holder: str = ""  # for the ledger


_Outcome = IssuedLeaf | CaserverError
_Authorize = Callable[[str], tuple[str, str]]
_CSR = tuple[str, Terms | UnsetType]


class _Request(Struct, eq=False):
    """Leaves that are recorded together."""

    ttl: int  # of each of them
    wanted: Sequence[_Wanted]
    basis: CAState  # that has decided their grants
    answer: asyncio.Future[Sequence[_Outcome]]  # one outcome for each leaf

    def settle(self, outcomes: Sequence[_Outcome]) -> None:
        if not self.answer.done():
            self.answer.set_result(outcomes)

    def fail(self, error: CaserverError) -> None:
        self.settle([error] * len(self.wanted))


class _Recorded(Struct, frozen=True):
    """A batch that is in the log."""

    issuer: Issuer
    batch: LeafBatch
    number: int  # of the batch in its hour
    chain_pem: str  # sent after each leaf
    deadline: float  # monotonic


class Issuance:
    """Issues leaves for services."""

    def __init__(
        self,
        log: Log,
        *,
        keys: CAKeys,
        limiter: CSRLimiter,
        checker: Checker | None,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        datacenter: str,
        report_failure: Callable[[], None],
        withheld: Callable[[LeafBatch | IssuedLeaf], None],
    ) -> None:
        """``report_failure`` is called when the provider fails, ``withheld`` for a recorded leaf that nobody gets."""
        self._log = log
        self._keys = keys
        self._checks = Checks(checker, clock, workers, is_busy=lambda: self._limiter.in_progress > 1)
        self._clock = clock
        self._entropy = entropy
        self._datacenter = datacenter
        self._report_failure = report_failure
        self._withheld = withheld
        self._limiter = limiter
        self._recorder = SerialRecorder(log, clock)
        self._checking = asyncio.Lock()  # only one long list of CSRs is checked at a time
        self._batches = Batcher[_Request](delay=self._delay, take=self._take, work=self._issue, fail=_fail)
        self._load = 0  # leaves in progress when the latest batch began

    async def sign(
        self, wanted: Sequence[_CSR | ServiceKey | PodKey], *, authorize: Sequence[_Authorize], in_turn: bool = False
    ) -> tuple[IssuedLeaf | Failure, ...]:
        """Return one result for each CSR (PEM) with its terms, key that a server created, or key of a pod, in order.

        ``authorize`` has one function for each. It raises PermissionDenied unless the client may have leaves for a service,
        or for any if it gets no name. It returns the name under which the limiter counts the client, and its ID if it is
        a host. ``in_turn``: a long list waits until no other one is being checked. An error of this server or the cluster
        is raised only if no leaf was issued: the caller can then repeat the request elsewhere.
        """
        checked, state = list[_Wanted | CaserverError](), self._log.state
        effective = settings_of(state)
        try:
            async with self._checking if in_turn and len(wanted) > AT_ONCE else nullcontext():
                for each, allow in zip(wanted, authorize, strict=True):
                    if isinstance(each, ServiceKey):
                        checked.append(self._check_key(each, state, effective, allow))
                        continue
                    if isinstance(each, PodKey):
                        checked.append(self._check_pod(each, state, effective, allow))
                    else:
                        checked.append(self._check_csr(*each, state, effective, allow))
                    if len(checked) % JOB_MAX == 0:
                        await self._clock.sleep(0)
                await self._prove(checked)
            results = await self._results(checked, state)
            if self._log.state.ca_epoch == state.ca_epoch:
                return results
            return tuple(map(self._checked_again, checked, results, authorize, strict=True))
        finally:
            self._release(checked)

    async def sign_trial(self, issuer: Issuer) -> None:
        """Do step 9 for a leaf that is not recorded, and that nobody gets; raises the error of that step."""
        order = trial_order(issuer, epoch_seconds(self._clock))
        (signed,) = await (
            self._verified(issuer, [order]) if issuer.signs_here else issuer.provider.sign_leaves([order])
        )
        if isinstance(signed, CaserverError):
            raise signed
        if not issuer.signs_here:
            check_external_leaf(signed.pem, order, issuer.pem, now=epoch_seconds(self._clock))

    async def close(self) -> None:
        """Cancel all work and answer NotLeader."""
        await asyncio.gather(*self._batches.cancel(), return_exceptions=True)
        await self._recorder.close()

    def _admit(self, caller: str, state: CAState, effective: Effective) -> None:
        self._limiter.admit(caller, effective, places=MLDSA_PLACES if state.signs_with_mldsa else 0)

    def _check_csr(
        self, csr: str, terms: Terms | UnsetType, state: CAState, effective: Effective, authorize: _Authorize
    ) -> _Wanted | CaserverError:
        """Check a CSR, except for its key and signature."""
        try:
            authorize("")
            service, ttl = (terms.service, terms.ttl) if terms else ("", 0)
            named = read_csr(csr, trust_domain=state.trust_domain or "", datacenter=self._datacenter, service=service)
            caller, host_id = authorize(named.service_id.service)
            host_id = host_id if terms else ""
            grant = grant_for(state, named.service_id.service, datacenter=self._datacenter, host_id=host_id, ttl=ttl)
            require_within(named, grant.dns_names, grant.ip_addresses, granted_names(state, grant.service))
            self._admit(caller, state, effective)
        except Exception as exc:  # noqa: BLE001 see ``_refusal``
            return _refusal(exc)
        return _Wanted(grant, b"", named, caller, host_id, (terms.holder or "") if terms else _readers(state))

    def _check_pod(
        self, key: PodKey, state: CAState, effective: Effective, authorize: _Authorize
    ) -> _Wanted | CaserverError:
        try:
            caller, _ = authorize(key.terms.service)
            grant = grant_for(state, key.terms.service, datacenter=self._datacenter, ttl=key.terms.ttl)
            if grant.ttl < LIFETIME_MIN:  # its signer asks again and again, and must not use up the signing limit
                raise InvalidCSR(_TOO_SHORT.format(grant.service))
            if key.csr:
                return self._check_csr(key.csr, key.terms, state, effective, authorize)
            if state.active_root is not None and not state.active_root.custody.signs_here:
                raise InvalidCSR("the provider signs only CSRs, which pods have from Kubernetes 1.36 on; use a sidecar")
            self._admit(caller, state, effective)
        except CaserverError as exc:
            return _refusal(exc)
        try:
            proven = key_proven_by(key.public_key, key.proof, key.pod_uid)
            refusal: Exception | None = key_refusal(state, proven)
        except Exception as exc:  # noqa: BLE001 see ``_refusal``
            refusal = exc
        if refusal is None:
            return _Wanted(grant, proven, None, caller)
        self._limiter.release(caller)
        return _refusal(refusal)

    async def _prove(self, checked: list[_Wanted | CaserverError]) -> None:
        """Give each wanted leaf the key of its CSR, or replace it by a refusal."""
        found = [
            (at, each, each.csr.request) for at, each in enumerate(checked) if isinstance(each, _Wanted) and each.csr
        ]
        keys = await self._checks.keys([request for _, _, request in found])
        for (at, each, _), key in zip(found, keys, strict=True):
            proven = key
            if not isinstance(key, Exception):
                proven = key_refusal(self._log.state, key) or type_refusal(each.grant, key) or key
            if isinstance(proven, Exception):
                self._limiter.release(each.caller)
                checked[at] = _refusal(proven)
            else:
                checked[at] = structs.replace(each, public_key=proven)

    def _checked_again(
        self, wanted: _Wanted | CaserverError, result: IssuedLeaf | Failure, authorize: _Authorize
    ) -> IssuedLeaf | Failure:
        """Drop a leaf whose caller or key was revoked while it waited. Under the new root, it would outlast the revocation."""
        if isinstance(wanted, CaserverError) or isinstance(result, Failure):
            return result
        try:
            authorize(wanted.grant.service)
            if (refusal := key_refusal(self._log.state, wanted.public_key)) is not None:
                raise refusal
        except CaserverError as exc:
            self._withheld(result)
            return Failure.of(exc)
        return result

    def _check_key(
        self, key: ServiceKey, state: CAState, effective: Effective, authorize: _Authorize
    ) -> _Wanted | CaserverError:
        try:
            caller, _ = authorize(key.service)
            grant = grant_for(state, key.service, datacenter=self._datacenter)
            self._admit(caller, state, effective)
        except CaserverError as exc:
            return _refusal(exc)
        return _Wanted(for_own_key(grant, key.public_key), key.public_key, None, caller, holder=_readers(state))

    def _release(self, checked: Iterable[_Wanted | CaserverError]) -> None:
        for each in checked:
            if isinstance(each, _Wanted):
                self._limiter.release(each.caller)

    async def _results(
        self, checked: Sequence[_Wanted | CaserverError], basis: CAState
    ) -> tuple[IssuedLeaf | Failure, ...]:
        """Issue the leaves that passed the check, and return all results."""
        by_ttl = dict[int, list[_Wanted]]()
        for each in checked:
            if isinstance(each, _Wanted):
                by_ttl.setdefault(each.grant.ttl, []).append(each)
        requests = [
            self._put(ttl, wanted[start : start + LEAVES_MAX], basis)
            for ttl, wanted in by_ttl.items()
            for start in range(0, len(wanted), LEAVES_MAX)
        ]
        issued = {ttl: deque[_Outcome]() for ttl in by_ttl}
        try:
            for request in requests:
                issued[request.ttl] += await request.answer
        except asyncio.CancelledError:
            for request in requests:
                request.answer.cancel()  # do not sign for a caller that is gone
            raise
        outcomes = [issued[each.grant.ttl].popleft() if isinstance(each, _Wanted) else each for each in checked]
        unavailable = next((each for each in outcomes if isinstance(each, Unavailable)), None)
        if unavailable is not None and not any(isinstance(each, IssuedLeaf) for each in outcomes):
            raise unavailable
        return tuple(each if isinstance(each, IssuedLeaf) else Failure.of(each) for each in outcomes)

    def _put(self, ttl: int, wanted: Sequence[_Wanted], basis: CAState) -> _Request:
        request = _Request(ttl, wanted, basis, asyncio.get_running_loop().create_future())
        self._batches.add(request)
        return request

    def _delay(self) -> float:
        """Return how long the next batch waits for more leaves."""
        if len(self._batches.running) >= PIPELINE:
            return math.inf
        if self._load < GATHER_FROM:
            return 0.0
        expected = min(GATHER_UP_TO, max(self._load, self._limiter.in_progress))
        seconds = GATHER_SECONDS
        if self._log.state.signs_with_mldsa:  # a batch of all leaves in progress would let the workers wait
            expected, seconds = min(expected, self._limiter.in_progress) // 2, MLDSA_GATHER_SECONDS
        return seconds if sum(len(each.wanted) for each in self._batches.waiting) < expected else 0.0

    def _take(self, waiting: deque[_Request]) -> list[_Request]:
        """Take the waiting requests of one lifetime, as far as they fit into a batch."""
        self._load = self._limiter.in_progress
        size, requests, others = 0, list[_Request](), list[_Request]()
        while waiting and size + len(waiting[0].wanted) <= LEAVES_MAX:
            request = waiting.popleft()
            if requests and request.ttl != requests[0].ttl:
                others.append(request)
            elif not request.answer.done():  # otherwise the caller is gone
                requests.append(request)
                size += len(request.wanted)
        waiting.extendleft(reversed(others))
        return requests

    async def _issue(self, batch: Sequence[_Request]) -> None:
        """Record a batch, sign it and answer its requests."""
        requests, recorded = await self._record(batch)
        if recorded is None:
            return
        orders = self._orders(requests, recorded)
        sign, start = self._sign_here if recorded.issuer.signs_here else self._sign_externally, 0
        for request in requests:
            self._batches.start([request], sign(request, start, orders, recorded))
            start += len(request.wanted)

    async def _sign_here(
        self, request: _Request, start: int, orders: Sequence[SigningOrder], recorded: _Recorded
    ) -> None:
        """Sign the leaves of one request. While they are verified on another core, this one serves other requests."""
        own = slice(start, start + len(request.wanted))
        try:
            signed = await self._verified(recorded.issuer, orders[own])
        except Exception:
            self._report_failure()
            raise
        if any(isinstance(leaf, CaserverError) for leaf in signed):
            self._report_failure()
        if self._clock.monotonic() > recorded.deadline:
            raise Unavailable(f"the signature took longer than {DROP_AFTER:g} s and was dropped; try again")
        self._require_no_restore(recorded)
        state = self._log.state
        outcomes = [  # a service may have been denied meanwhile
            denial(state, each.grant.service)
            or (leaf if isinstance(leaf, CaserverError) else _issued(each.grant, order, leaf, recorded))
            for each, order, leaf in zip(request.wanted, orders[own], signed, strict=True)
        ]
        for _ in (each for each in outcomes if isinstance(each, CaserverError)):
            self._withheld(recorded.batch)
        request.settle(outcomes)

    async def _verified(self, issuer: Issuer, orders: Sequence[SigningOrder]) -> list[SignedLeaf | CaserverError]:
        """Sign leaves in this process, and replace each one that differs from its order by an error."""
        signed = list(await issuer.provider.sign_leaves(orders))
        leaves = {at: (each.pem, orders[at]) for at, each in enumerate(signed) if isinstance(each, SignedLeaf)}
        for at, fault in zip(leaves, await self._checks.faults(issuer.pem, list(leaves.values())), strict=True):
            if fault is not None:  # a bug, or a damaged key from another server
                signed[at] = _refusal(fault)
        return signed

    async def _record(self, requests: Sequence[_Request]) -> tuple[Sequence[_Request], _Recorded | None]:
        """Commit a batch to the log. If the root has changed meanwhile, try once more with the new one.

        Returns the requests of the batch, and None if none is left.
        """
        deadline = self._clock.monotonic() + DROP_AFTER
        for last_attempt in (False, True):
            state = self._log.state
            issuer = self._keys.issuer(state)
            requests = _signable(requests, issuer)
            if not requests:
                return requests, None
            command = self._command([each for request in requests for each in request.wanted], requests[0].ttl, issuer)
            try:
                result = await submit(self._log, command)
            except CommitUnknown as exc:
                # Nothing is signed for this record, so the caller can safely repeat the request.
                raise NotLeader(f"the leaf was not signed: it is unknown if it was recorded: {exc.detail}") from None
            if isinstance(result, Refused):
                if last_attempt or result.reason not in _STALE:
                    raise Unavailable(f"the leaf was not recorded: {result.reason}; try again")
            elif result.batch is not None:
                self._update_names(requests, state)
                chain_pem = "".join(self._keys.chain(self._log.state, issuer, command.at))
                return requests, _Recorded(issuer, result.batch, result.number, chain_pem, deadline)
        raise AssertionError("unreachable: the last attempt returns or raises")

    def _update_names(self, requests: Sequence[_Request], of_issuer: CAState) -> None:
        """Decide the names of recorded leaves again after a change. They must fit the issuer, and have no new owner.

        The lifetime is recorded already. So a changed grant gets a revision that makes its holder ask again.
        """
        latest = self._log.state
        for request in requests:
            if request.basis.roots_index != latest.roots_index or request.basis.grants is not latest.grants:
                request.wanted = [self._renamed(each, of_issuer, latest) for each in request.wanted]

    def _renamed(self, wanted: _Wanted, of_issuer: CAState, latest: CAState) -> _Wanted:
        old, state = wanted.grant, structs.replace(of_issuer, grants=latest.grants, acl=latest.acl)
        new = grant_for(state, old.service, datacenter=self._datacenter, host_id=wanted.host_id)
        is_current = old.revision == new.revision == revision_for(latest, old.service, wanted.host_id)
        grant = structs.replace(new, ttl=old.ttl, revision=new.revision if is_current else OUTDATED)
        return structs.replace(wanted, grant=grant)

    def _command(self, wanted: Sequence[_Wanted], ttl: int, issuer: Issuer) -> IssueLeaves:
        now = epoch_seconds(self._clock)
        if issuer.not_after <= now:
            raise Unavailable(
                f"the issuing certificate of root {issuer.root.id} has expired; set a configuration with another root"
            )
        if issuer.not_before > now:
            raise Unavailable(
                f"the issuing certificate of root {issuer.root.id} is not valid before {format_time(issuer.not_before)}"
            ).with_remedy(outside("correct the clock of this server").otherwise(run("doctor"), "if it is right"))
        keys = [each.public_key for each in wanted]
        batch = LeafBatch(
            root_id=issuer.root.id,
            not_before=max(now - BACKDATED, issuer.not_before),
            not_after=min(now - BACKDATED + min(ttl, issuer.effective.leaf_ttl), issuer.not_after),
            services=tuple([each.grant.service for each in wanted]),
            serials=marked_serials(keys, self._entropy.bytes) if issuer.signs_here else (None,) * len(wanted),
        )
        if any(holders := tuple([each.holder for each in wanted])) and self._log.state.level >= IssueHeldLeaves.level:
            return IssueHeldLeaves(now, issuer.epoch, batch, holders)
        return IssueLeaves(at=now, ca_epoch=issuer.epoch, batch=batch)

    def _orders(self, requests: Sequence[_Request], recorded: _Recorded) -> list[SigningOrder]:
        """Take serial numbers and validity from the record, names from the grants, and only keys from the callers."""
        batch, issuer = recorded.batch, recorded.issuer
        wanted = [each for request in requests for each in request.wanted]
        return [
            SigningOrder(
                spiffe_uri=each.grant.uri,
                public_key=each.public_key,
                serial=serial or 0,
                not_before=batch.not_before,
                not_after=batch.not_after,
                dns_names=each.grant.dns_names,
                ip_addresses=each.grant.ip_addresses,
                common_name=each.grant.common_name,
                csr_pem=each.csr.pem if not issuer.signs_here and each.csr is not None else "",
            )
            for serial, each in zip(batch.serials, wanted, strict=True)
        ]

    async def _sign_externally(
        self, request: _Request, start: int, orders: Sequence[SigningOrder], recorded: _Recorded
    ) -> None:
        """Have the leaves of one request signed by an external provider. Later batches do not wait for it."""
        places = enumerate(request.wanted, start)
        signing = [self._signed_externally(place, each.grant, orders[place], recorded) for place, each in places]
        outcomes = await asyncio.gather(*signing, return_exceptions=True)
        request.settle([each if isinstance(each, IssuedLeaf) else _refusal(each) for each in outcomes])

    async def _signed_externally(
        self, place: int, grant: LeafGrant, order: SigningOrder, recorded: _Recorded
    ) -> IssuedLeaf:
        issuer, batch = recorded.issuer, recorded.batch
        try:
            signed = await self._signed_in_time(order, recorded)
            self._require_no_restore(recorded)  # otherwise the place belongs to another leaf
            now = epoch_seconds(self._clock)
            leaf = check_external_leaf(signed.pem, order, issuer.pem, now=now)
        except Exception:
            self._report_failure()
            self._withheld(batch)
            raise
        self._recorder.add((batch.not_after // HOUR, recorded.number, place), leaf.serial)
        if (refusal := denial(self._log.state, grant.service)) is not None:
            self._withheld(batch)
            raise refusal
        issued = _issued(grant, order, SignedLeaf(leaf.pem, leaf.serial), recorded)
        return structs.replace(issued, not_before=leaf.not_before, not_after=leaf.not_after)

    async def _signed_in_time(self, order: SigningOrder, recorded: _Recorded) -> SignedLeaf:
        late = ProviderUnavailable(
            f"the CA provider did not sign within {DROP_AFTER:g} s, the leaf was dropped; try again"
        )
        left = max(0.0, recorded.deadline - self._clock.monotonic())
        try:
            (result,) = await within(self._clock, left, recorded.issuer.provider.sign_leaves([order]))
        except TimeoutError:
            raise late from None
        if self._clock.monotonic() > recorded.deadline:  # the process was suspended after the answer arrived
            raise late
        if isinstance(result, CaserverError):
            raise result
        return result

    def _require_no_restore(self, recorded: _Recorded) -> None:
        """Raise NotLeader if a restore removed the record while the leaves were signed."""
        if self._log.state.restored_index > recorded.batch.index:
            raise NotLeader("the leaf was dropped: the cluster was restored, which removed the record of the leaf")


def _signable(requests: Sequence[_Request], issuer: Issuer) -> list[_Request]:
    """Return the requests that the issuer can sign; the others get an error."""
    found = list[_Request]()
    trust_domain = issuer.trust_domain.lower()
    for request in requests:
        csrs = [each.csr for each in request.wanted if each.csr is not None]
        if not issuer.signs_here and len(csrs) < len(request.wanted):
            request.fail(CSRRequired("the provider signs only CSRs"))
        elif any(csr.service_id.trust_domain != trust_domain for csr in csrs):
            request.fail(Unavailable("the cluster was restored and has another trust domain now; send a new CSR"))
        else:
            found.append(request)
    return found


def _issued(grant: LeafGrant, order: SigningOrder, signed: SignedLeaf, recorded: _Recorded) -> IssuedLeaf:
    return IssuedLeaf(
        serial=signed.serial,
        chain_pem=signed.pem + recorded.chain_pem,
        service=grant.service,
        service_uri=order.spiffe_uri,
        not_before=order.not_before,
        not_after=order.not_after,
        root_id=recorded.issuer.root.id,
        epoch=recorded.issuer.epoch,
        index=recorded.batch.index,
        revision=grant.revision or UNSET,
    )


def _refusal(error: BaseException) -> CaserverError:
    """Return the error for one client. It learns nothing about a bug, which must not affect other clients."""
    if isinstance(error, CaserverError):
        return error.with_traceback(None)  # its frames refer to it: only the garbage collector could free them
    _log.error("dropped a leaf because of a bug", exc_info=error)
    return CaserverError("internal error")


def _fail(requests: Sequence[_Request], error: BaseException) -> None:
    if isinstance(error, asyncio.CancelledError):
        error = NotLeader("this server stopped leading before the leaf was signed")
    elif not isinstance(error, CaserverError):
        _log.error("issuing leaves failed", requests=len(requests), exc_info=error)
        error = CaserverError("internal error")
    for request in requests:
        request.fail(error)


def _readers(state: CAState) -> str:
    """Return the ledger name of a cached leaf. After a loss of the records, only this tells it from the leaf of a pod."""
    return CACHED_LEAF if state.level >= PRESENCE_LEVEL else ""
