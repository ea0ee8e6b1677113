"""Messages to the leader with which a server requests leaves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast

from msgspec.structs import replace

from caserver.common.key_types import MLDSA_KEYS
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, CSRRequired, NoLeader, PermissionDenied
from caserver.pki.csr import make_csr, read_csr
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.node.channel import FRAME_MAX
from caserver.server.node.frames import encode_request
from caserver.server.node.leaf_requests import (
    LOCAL_LEAVES,
    LOCAL_MESSAGES,
    MESSAGES_MAX,
    SHARED_MAX,
    LeafRequests,
    NewLeaf,
)
from caserver.server.node.overload import FULL, Overload
from caserver.server.operations.ca import LEAVES_MAX, IssuedLeaf, LeavesSigned, ServiceKey, SignForClients, SignLeaves
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy, settle
from tests.testkit.keys import private_key
from tests.testkit.rigs.leaf_rig import CALLER, CLUSTER, StateLog, overload

SERVER = Caller(source="n1")
TRUST_DOMAIN = f"{CLUSTER}.consul"


class Leader:
    """Signs when the test says so."""

    def __init__(self) -> None:
        self.ready = asyncio.Event()
        self.asked = asyncio.Semaphore(0)  # released for each message
        self.requests: list[tuple[Caller, SignForClients | SignLeaves]] = []
        self.failure: CaserverError | None = None  # for messages with keys

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        assert isinstance(request, SignForClients | SignLeaves)
        self.requests.append((caller, request))
        self.asked.release()
        await self.ready.wait()
        if self.failure is not None and isinstance(request, SignForClients):
            raise self.failure
        return LeavesSigned(tuple(map(signed, _services(request))))

    @property
    def services(self) -> list[list[str]]:
        """The services in each message."""
        return [_services(request) for _, request in self.requests]


def signed(service: str) -> IssuedLeaf | Failure:
    if service == "refused":
        return Failure("PermissionDenied", "no")
    return IssuedLeaf(1, "chain", service, "uri", 0, 1, "r1", 1, 1)


def _services(request: SignForClients | SignLeaves) -> list[str]:
    if isinstance(request, SignForClients):
        return [each.service if isinstance(each, ServiceKey) else _service_of(each.csr) for each in request.wanted]
    return list(map(_service_of, request.csrs))


def _service_of(csr: str) -> str:
    return read_csr(csr, trust_domain=TRUST_DOMAIN, datacenter="dc1").service_id.service


def csr_for(service: str) -> str:
    return make_csr(private_key("ec-256"), ServiceID(TRUST_DOMAIN, "dc1", service).uri)


class Rig:
    def __init__(self, leader: str = "n2") -> None:
        self.log, self.leader = StateLog(), Leader()
        self.log.leadership = Leadership(node="n1", leader=leader, term=1, is_leader=leader == "n1")
        self.outcomes: dict[str, NewLeaf | BaseException] = {}
        self.clock = ManualClock()
        self.overload = Overload(self.clock, accessor=lambda caller: caller.source, has_leader=lambda: True)
        self.requests = LeafRequests(
            cast("Any", self.log),
            cast("Any", self.leader),
            overload=self.overload,
            clock=self.clock,
            entropy=SeededEntropy(),
            datacenter="dc1",
            hold_timeout=7.0,
        )

    async def want(self, *services: str, caller: Caller = CALLER) -> None:
        for service in services:
            self.requests.add(caller, service, self._taker(service))
        await settle()

    def _taker(self, service: str) -> Callable[[NewLeaf | BaseException], None]:
        return lambda outcome: self.outcomes.update({service: outcome})

    async def answer(self) -> None:
        self.leader.ready.set()
        await settle()

    def use_external_provider(self, sealed_key: Sealed | None = None) -> None:
        root = replace(self.log.state.roots[0], sealed_key=sealed_key)
        self.log.set(replace(self.log.state, roots=(root,)))


async def test_leaves_that_are_wanted_together_share_a_message() -> None:
    rig = Rig()
    await rig.want("web", "refused", "db")
    await rig.answer()

    ((caller, request),) = rig.leader.requests
    assert isinstance(request, SignForClients)
    assert (caller, request.clients(caller)) == (SERVER, [CALLER] * 3)
    assert len({each.public_key for each in request.wanted if isinstance(each, ServiceKey)}) == 3
    assert isinstance(rig.outcomes["refused"], PermissionDenied)
    assert [type(rig.outcomes[each]) for each in ("web", "db")] == [NewLeaf, NewLeaf]


async def test_csrs_with_the_largest_keys_share_a_message() -> None:
    rig, csr = Rig(), make_csr(MLDSA_KEYS[87].generate(), ServiceID(TRUST_DOMAIN, "dc1", "web").uri)
    answers = [rig.requests.sign(CALLER, csr) for _ in range(2)]
    await rig.answer()
    await asyncio.gather(*answers)

    assert rig.leader.services == [["web", "web"]]


async def test_csrs_of_clients_share_the_message() -> None:
    rig = Rig()
    other = Caller(token=Secret("other"), source="n1 127.0.0.1:10")
    refused, db = rig.requests.sign(CALLER, csr_for("refused")), rig.requests.sign(other, csr_for("db"))
    await rig.want("web")
    await rig.answer()

    ((caller, request),) = rig.leader.requests
    assert isinstance(request, SignForClients)
    assert request.clients(caller) == [CALLER, other, CALLER]
    assert rig.leader.services == [["refused", "db", "web"]]
    assert (db.result().leaf.service, db.result().key_pem) == ("db", "")
    assert isinstance(refused.exception(), PermissionDenied)


async def test_a_long_csr_cannot_make_the_message_of_others_too_large() -> None:
    rig = Rig()
    long, short = (rig.requests.sign(CALLER, csr) for csr in ("\0" * 10_000 + csr_for("long"), csr_for("short")))
    await rig.answer()

    assert rig.leader.services == [["long"], ["short"]]
    assert [each.result().leaf.service for each in (long, short)] == ["long", "short"]


async def test_the_longest_shared_message_fits_into_a_frame() -> None:
    rig, caller = Rig(), Caller(token=Secret("\0" * 257), source="n1 " + "f" * 45)
    answers = [rig.requests.sign(caller, "\0" * SHARED_MAX) for _ in range(LEAVES_MAX)]
    await rig.leader.asked.acquire()
    ((server, request),) = rig.leader.requests
    rig.requests.close()
    await settle()

    assert isinstance(request, SignForClients)
    assert request.size == LEAVES_MAX
    assert len(encode_request(server, request)) <= FRAME_MAX
    assert all(each.cancelled() for each in answers)


async def test_a_client_that_gave_up_does_not_affect_others() -> None:
    rig = Rig()
    gone, there = (rig.requests.sign(CALLER, csr_for(service)) for service in ("gone", "there"))
    await settle()
    gone.cancel()
    await rig.answer()

    assert there.result().leaf.service == "there"


async def test_while_messages_are_under_way_the_next_one_is_gathered() -> None:
    rig = Rig()
    for number in range(MESSAGES_MAX + 4):
        await rig.want(f"s{number}")
    assert len(rig.leader.requests) == MESSAGES_MAX
    await rig.answer()

    assert rig.leader.services[MESSAGES_MAX:] == [[f"s{MESSAGES_MAX + number}" for number in range(4)]]
    assert len(rig.outcomes) == MESSAGES_MAX + 4


async def test_a_leaf_does_not_wait_for_the_timeout_of_other_messages() -> None:
    rig = Rig()
    for number in range(MESSAGES_MAX + 1):
        await rig.want(f"s{number}")
        await rig.leader.asked.acquire()

    assert (len(rig.leader.requests), rig.outcomes) == (MESSAGES_MAX + 1, {})


async def test_after_a_bug_in_one_receiver_each_leaf_gets_one_outcome() -> None:
    rig = Rig()
    before = rig.requests.sign(CALLER, csr_for("before"))

    def broken(_outcome: object) -> None:
        raise ValueError("a bug")

    rig.requests.add(CALLER, "broken", broken)
    await rig.want("after")
    await rig.answer()

    assert (before.result().leaf.service, type(rig.outcomes["after"])) == ("before", ValueError)


async def test_during_an_overload_one_message_is_under_way() -> None:
    rig = Rig()
    overload(rig.overload, rig.clock, "many")
    for _ in range(FULL):
        rig.overload.leave("many")
    for number in range(3):
        await rig.want(f"s{number}")
    assert rig.leader.services == [["s0"]]
    await rig.answer()

    assert rig.leader.services == [["s0"], ["s1", "s2"]]


async def test_a_message_has_a_maximum_size() -> None:
    rig = Rig()
    await rig.want(*(f"s{number}" for number in range(LEAVES_MAX + 1)))

    assert list(map(len, rig.leader.services)) == [LEAVES_MAX, 1]


async def test_the_leader_splits_its_own_leaves_into_small_messages() -> None:
    rig = Rig(leader="n1")
    await rig.want(*(f"s{number}" for number in range(LOCAL_LEAVES * LOCAL_MESSAGES + 1)))

    assert list(map(len, rig.leader.services)) == [LOCAL_LEAVES] * LOCAL_MESSAGES
    rig.requests.close()


async def test_an_error_of_the_leader_reaches_all_leaves() -> None:
    rig = Rig()
    rig.leader.failure = NoLeader()
    await rig.want("web", "db")
    await rig.answer()

    assert rig.outcomes == {"web": rig.leader.failure, "db": rig.leader.failure}


async def test_an_external_provider_gets_a_csr_for_each_leaf() -> None:
    rig = Rig()
    rig.use_external_provider()
    other = Caller(token=Secret("other"))
    await rig.want("web", "refused")
    await rig.want("db", caller=other)
    sent = rig.requests.sign(other, csr_for("sent"))
    await rig.answer()

    assert rig.leader.services == [["web"], ["refused"], ["db"], ["sent"]]
    assert [caller for caller, _ in rig.leader.requests] == [CALLER, CALLER, other, other]
    assert sent.result().leaf.service == "sent"
    assert isinstance(rig.outcomes["web"], NewLeaf)
    assert isinstance(rig.outcomes["refused"], PermissionDenied)


async def test_a_leaf_is_requested_again_if_the_provider_needs_a_csr_by_now() -> None:
    rig = Rig()
    rig.leader.failure = CSRRequired("now")
    await rig.want("web", "db")
    await rig.answer()

    assert [type(request) for _, request in rig.leader.requests] == [SignForClients, SignLeaves, SignLeaves]
    assert [type(rig.outcomes[each]) for each in ("web", "db")] == [NewLeaf, NewLeaf]


async def test_closing_cancels_all_leaves() -> None:
    rig = Rig()
    for number in range(MESSAGES_MAX + 1):
        await rig.want(f"s{number}")
    rig.requests.close()
    await settle()

    assert [type(each) for each in rig.outcomes.values()] == [asyncio.CancelledError] * (MESSAGES_MAX + 1)
