"""Requests leaves from the leader, many in one message.

Step 3 of a leaf: ask the leader. This server creates the key, so the message contains only the public key and the service,
or it passes the CSR of a client. An external provider signs nothing but CSRs; then each leaf gets a message of its own.
"""

from __future__ import annotations

import asyncio
import functools
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec import UNSET, Struct, UnsetType

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Entropy
from caserver.errors import CSRRequired, NotInitialized, RateLimited
from caserver.pki.csr import is_plain_pem, make_csr
from caserver.pki.keys import sec1_pem, service_key
from caserver.pki.post_quantum.parameters import type_and_bits
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.authority.leaves.batcher import Batcher
from caserver.server.node.overload import Overload
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.ca import (
    LEAVES_MAX,
    ClientCSR,
    IssuedLeaf,
    LeavesSigned,
    ServiceKey,
    SignForClients,
    SignLeaves,
    Terms,
)
from caserver.server.operations.request import Failure
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.algorithms import leaf_key_type

MESSAGES_MAX = 3  # under way; leaves that are wanted meanwhile share the next message
# On the leader a message costs little. Small ones let it serve some leaves while its other core verifies the next.
LOCAL_LEAVES, LOCAL_MESSAGES = 8, 16
# Characters of a CSR in a shared message; a longer one gets its own, so that it affects nobody else. JSON can make a text
# six times as long, but not plain PEM, so the longer CSR of an ML-DSA key fits, too.
SHARED_MAX = 4096
_SLOW = 0.25  # seconds after which a further message begins anyway, so that no leaf waits for the timeout of others


@dataclass(frozen=True, slots=True)
class NewLeaf:
    """A new leaf and its key."""

    leaf: IssuedLeaf
    key_pem: str = field(repr=False)  # as of ``service_key``; empty if the client made the key


Done = Callable[[NewLeaf | BaseException], None]
_Outcomes = Sequence[NewLeaf | BaseException]


class _Wanted(Struct):
    caller: Caller
    service: str  # empty if there is a CSR
    csr: str
    terms: Terms | UnsetType
    done: Done
    counted: str  # name in ``Overload``
    is_settled: bool = False


def trust_domain(state: CAState, _leadership: Leadership) -> str | None:
    """Select the trust domain; None until the CA is initialized."""
    return state.trust_domain


class LeafRequests:
    """Leaves that this server requests for its clients."""

    def __init__(
        self,
        log: Log,
        leader: LeaderClient,
        *,
        overload: Overload,
        clock: Clock,
        entropy: Entropy,
        datacenter: str,
        hold_timeout: float,
    ) -> None:
        """``hold_timeout`` is how many seconds a leaf waits for the trust domain of a new cluster."""
        self._log = log
        self._leader = leader
        self._clock = clock
        self._entropy = entropy
        self._datacenter = datacenter
        self._hold_timeout = hold_timeout
        self._overload = overload
        self._generating = asyncio.Lock()
        self._messages = Batcher[_Wanted](delay=self._delay, take=self._take, work=self._send, fail=self._fail)

    def sign(self, caller: Caller, csr: str, terms: Terms | UnsetType = UNSET) -> asyncio.Future[NewLeaf]:
        """Request the leaf for the CSR (PEM) of ``caller``. During an overload, this call itself may raise RateLimited."""
        answer: asyncio.Future[NewLeaf] = asyncio.get_running_loop().create_future()
        self._add(caller, "", csr, terms, functools.partial(_resolve, answer))
        return answer

    def add(self, caller: Caller, service: str, done: Done) -> None:
        """Request a leaf on behalf of ``caller``; ``done`` gets the leaf or the error."""
        try:
            self._add(caller, service, "", UNSET, done)
        except RateLimited as exc:
            asyncio.get_running_loop().call_soon(done, exc)

    def name_of(self, caller: Caller) -> str:
        """Return the name under which a caller is counted."""
        return self._overload.name_of(caller)

    def _add(self, caller: Caller, service: str, csr: str, terms: Terms | UnsetType, done: Done) -> None:
        who = self._overload.name_of(caller)
        self._overload.enter(who)
        wanted = _Wanted(caller, service, csr, terms, done, who)
        counted = 0 if len(csr) > SHARED_MAX and is_plain_pem(csr) else len(csr)
        if counted + (len(terms.service) if terms else 0) > SHARED_MAX:
            self._messages.start([wanted], self._send_alone(wanted))
        else:
            self._messages.add(wanted)

    def close(self) -> None:
        """Cancel all requests."""
        self._messages.cancel()

    def _sends_small_messages(self) -> bool:
        """Return whether a message costs little beside its leaves: on the leader, and beside ML-DSA signatures."""
        return self._log.leadership.is_leader or self._log.state.signs_with_mldsa

    def _delay(self) -> float:
        """Return how long the next message waits for the end of another one."""
        forwarded = 1 if self._overload.lasts else MESSAGES_MAX  # in large messages, each leaf costs less
        most = LOCAL_MESSAGES if self._sends_small_messages() else forwarded
        return 0.0 if len(self._messages.running) < most else _SLOW

    def _take(self, waiting: deque[_Wanted]) -> list[_Wanted]:
        most = LOCAL_LEAVES if self._sends_small_messages() else LEAVES_MAX
        return [waiting.popleft() for _ in range(min(most, len(waiting)))]

    async def _send(self, wanted: Sequence[_Wanted]) -> None:
        try:
            self._settle(wanted, await self._certify(wanted))
        except CSRRequired:
            for each in wanted:
                self._messages.start([each], self._send_alone(each))

    async def _send_alone(self, wanted: _Wanted) -> None:
        self._settle([wanted], await self._certify_by_csr(wanted))

    def _fail(self, wanted: Sequence[_Wanted], error: BaseException) -> None:
        self._settle(wanted, [error] * len(wanted))

    def _settle(self, wanted: Sequence[_Wanted], outcomes: _Outcomes) -> None:
        for each, outcome in zip(wanted, outcomes, strict=True):
            if not each.is_settled:  # after a bug in ``done``, the whole message fails
                each.is_settled = True
                self._overload.leave(each.counted)
                each.done(outcome)

    async def _certify(self, wanted: Sequence[_Wanted]) -> _Outcomes:
        """Ask the leader for the leaves of one message; create the keys for those without a CSR."""
        await self._trust_domain()
        root = self._log.state.active_root
        if root is not None and not root.custody.signs_here:
            raise CSRRequired("the provider is external")
        made = iter(await self._new_keys([each.service for each in wanted if not each.csr]))
        key_pems, orders = list[str](), list[ServiceKey | ClientCSR]()
        for each in wanted:
            key_pem, token, address = "", each.caller.token, each.caller.source.partition(" ")[2]
            if each.csr:
                orders.append(ClientCSR(each.csr, token, address, each.terms))
            else:
                key_pem, public_key = next(made)
                orders.append(ServiceKey(each.service, public_key, token, address))
            key_pems.append(key_pem)
        request = SignForClients(tuple(orders))
        return _new_leaves(await self._leader.execute(Caller(source=self._log.leadership.node), request), key_pems)

    async def _new_keys(self, services: Sequence[str]) -> list[tuple[str, bytes]]:
        """Return ``service_key`` of a new key for each service.

        All messages together make one ML-DSA key in a turn of the event loop. A thread would not help, because the
        library keeps the interpreter while it makes a key.
        """
        names = [leaf_key_type(self._log.state, each) for each in services]
        if not any(names):
            return [service_key(self._entropy.private_key("ec", 256)) for _ in names]
        made = []
        async with self._generating:
            for name in names:
                await self._clock.sleep(0)
                made.append(service_key(self._entropy.private_key(*type_and_bits(name))))
        return made

    async def _certify_by_csr(self, wanted: _Wanted) -> _Outcomes:
        if wanted.csr:
            request = SignLeaves((wanted.csr,), wanted.terms)
            return _new_leaves(await self._leader.execute(wanted.caller, request), [""])
        identity = ServiceID(await self._trust_domain(), self._datacenter, wanted.service)
        key = self._entropy.private_key("ec", 256)
        answer = await self._leader.execute(wanted.caller, SignLeaves((make_csr(key, identity.uri),)))
        return _new_leaves(answer, [sec1_pem(key)])

    async def _trust_domain(self) -> str:
        known = self._log.state.trust_domain
        if known is not None:
            return known
        try:
            known = await within(self._clock, self._hold_timeout, self._log.changed(trust_domain, None))
        except TimeoutError as exc:
            raise NotInitialized.yet("this cluster has no trust domain yet") from exc
        if known is None:
            raise NotInitialized("this cluster has no trust domain yet")
        return known


def _resolve(answer: asyncio.Future[NewLeaf], outcome: NewLeaf | BaseException) -> None:
    if answer.done():
        return
    if isinstance(outcome, NewLeaf):
        answer.set_result(outcome)
    else:
        fail(answer, outcome)


def fail(answer: asyncio.Future[Any], error: BaseException) -> None:
    """Pass the error of a request to somebody who waits for its answer."""
    if isinstance(error, asyncio.CancelledError):
        answer.cancel()
    else:
        answer.set_exception(error)


def _new_leaves(answer: LeavesSigned, key_pems: Sequence[str]) -> _Outcomes:
    return [
        result.error if isinstance(result, Failure) else NewLeaf(result, key_pem)
        for result, key_pem in zip(answer.results, key_pems, strict=True)
    ]
