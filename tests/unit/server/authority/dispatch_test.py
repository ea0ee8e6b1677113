from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from caserver.errors import InvalidRequest, NotLeader, RateLimited, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.authority.cluster_servers import ClusterServers, servers
from caserver.server.authority.dispatch import Dispatcher
from caserver.server.authority.writes import Write
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.ca import IssuedLeaf, LeavesSigned, SignLeaves, Terms
from caserver.server.operations.cluster import (
    LeadershipMoved,
    ReadAt,
    ReadIndex,
    ReadServers,
    ServersRead,
    TransferLeadership,
)
from caserver.server.operations.jwts import JWTSigned, SignJWT
from caserver.server.operations.pods import PodKey, SignForPods
from caserver.server.operations.request import Answer, Failure, Request, Signs
from caserver.server.operations.table import OPERATIONS, Handlers
from caserver.server.raft.ports import Leadership
from caserver.server.raft.status import PeerStatus, RaftStatus
from caserver.server.state.stored.commands import RaiseLevel
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.testkit.doubles.fake_raft import FakeRaft
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy
from tests.testkit.rigs.assembled import OFF, agent_settings, assembled

LEAF = IssuedLeaf(1, "", "web", "spiffe://x/web", 0, 1, "r", 1, 5)
HEALTHY = PeerStatus(connected=True, voter=True, last_contact=0.1, steady_for=5.0, last_index=1000, last_term=3)


def dispatcher(
    log: FakeLog, answer: Answer | Exception | None = None, *, acl: ACLSettings = OFF
) -> tuple[Dispatcher, FakeRaft]:
    async def handler(caller: Caller, request: Request[Any]) -> Answer:
        if isinstance(answer, Exception):
            raise answer
        return answer or ReadAt(1)

    raft = FakeRaft(log, ("n1", "n2", "n3"))
    own = assembled(
        log, keyring=Keyring([bytes(32)]), clock=ManualClock(), entropy=SeededEntropy(), config=agent_settings(acl=acl)
    )
    cluster_servers = ClusterServers(log, raft=raft, clock=ManualClock(), of_ca=tuple, certificates=tuple)
    handlers: Handlers = {**dict.fromkeys(OPERATIONS, handler), **cluster_servers.handlers}
    begin = partial(Write, log=log, gate=own.gate, clock=ManualClock())
    writes = cluster_servers.write_handlers
    return Dispatcher(log, handlers=handlers, write_handlers=writes, begin_write=begin, gate=own.gate), raft


async def test_signed_and_refused_csrs_are_counted() -> None:
    found, _ = dispatcher(FakeLog(), LeavesSigned((LEAF, Failure("InvalidCSR", "no"), LEAF)))
    await found.execute(Caller(), SignLeaves(("a", "b", "c")))

    assert (found.signed, found.refused) == (2, {"InvalidCSR": 1})


@pytest.mark.parametrize(
    ("asked", "refused"),
    [
        (SignLeaves(("a", "b")), {"RateLimited": 2}),
        (SignForPods((PodKey(Terms("web"), "ab"),) * 3), {"RateLimited": 3}),
        (SignJWT("web", ("db",)), {}),
        (ReadIndex(), {}),
    ],
)
async def test_a_request_refused_as_a_whole_counts_for_each_csr(asked: Request[Any], refused: dict[str, int]) -> None:
    log = FakeLog()
    log.commit(RaiseLevel(0, HIGHEST_LEVEL))
    found, _ = dispatcher(log, RateLimited("slow down"))
    with pytest.raises(RateLimited):
        await found.execute(Caller(), asked)

    assert (found.signed, dict(found.refused)) == (0, refused)


def test_an_operation_is_declared_to_sign_exactly_if_it_answers_with_signatures() -> None:
    declared = {each: row.signs for each, row in OPERATIONS.items()}
    kinds = {LeavesSigned: Signs.LEAVES, JWTSigned: Signs.TOKEN}

    assert declared == {each: kinds.get(row.answer) for each, row in OPERATIONS.items()}


async def test_a_request_reaches_its_handler() -> None:
    found, _ = dispatcher(FakeLog(), ReadAt(9))

    assert await found.execute(Caller(), ReadIndex()) == ReadAt(9)


async def test_only_the_leader_answers() -> None:
    log = FakeLog("n1")
    found, raft = dispatcher(log.elsewhere("n2"))
    for request in (ReadServers(), TransferLeadership(None, "n1"), TransferLeadership("n2", "n1")):
        with pytest.raises(NotLeader):
            await found.execute(Caller(), request)
    assert raft.transfers == []


async def test_a_consistent_read_of_the_servers_proves_leadership_first() -> None:
    log = FakeLog()
    log.unproven = True
    found, _ = dispatcher(log)

    assert isinstance(await found.execute(Caller(), ReadServers()), ServersRead)
    with pytest.raises(NotLeader):
        await found.execute(Caller(), ReadServers(consistent=True))


async def test_a_repeated_transfer_moves_nothing() -> None:
    log = FakeLog("n1")
    second = log.elsewhere("n2")
    first, raft = dispatcher(log)
    assert await first.execute(Caller(), TransferLeadership(None, "n1")) == LeadershipMoved("n2")
    successor, other = dispatcher(second)
    for to in (None, "n2"):
        assert await successor.execute(Caller(), TransferLeadership(to, "n1")) == LeadershipMoved("n2")

    assert (raft.transfers, other.transfers) == ([None], [])


async def test_a_transfer_that_ended_at_another_server_is_an_error() -> None:
    log = FakeLog("n1")
    log.elsewhere("n2")
    log.elsewhere("n3")
    found, raft = dispatcher(log)
    raft.usurper = "n3"

    with pytest.raises(Unavailable, match="n3 is the leader now, not n2"):
        await found.execute(Caller(), TransferLeadership("n2", "n1"))


async def test_an_impossible_transfer_is_refused() -> None:
    alone, _ = dispatcher(FakeLog())
    log = FakeLog("n1")
    log.elsewhere("n2")
    stuck, raft = dispatcher(log)
    raft.stuck = True

    with pytest.raises(InvalidRequest, match="no other server"):
        await alone.execute(Caller(), TransferLeadership(None, "n1"))
    with pytest.raises(InvalidRequest, match="the servers are n1, n2"):
        await stuck.execute(Caller(), TransferLeadership("n9", "n1"))
    with pytest.raises(Unavailable, match="n2 could not take it"):
        await stuck.execute(Caller(), TransferLeadership("n2", "n1"))


@pytest.mark.parametrize(
    ("peer", "healthy"),
    [
        ({}, True),
        ({"connected": False}, False),
        ({"last_contact": 0.31}, False),
        ({"last_contact": None}, False),
        ({"last_index": 750}, True),
        ({"last_index": 749}, False),
        ({"voter": False}, True),  # a learner can be healthy
    ],
)
def test_a_server_is_healthy_while_it_answers_and_keeps_up(peer: dict[str, object], healthy: bool) -> None:
    fields = {name: getattr(HEALTHY, name) for name in PeerStatus.__struct_fields__} | peer
    status = RaftStatus(
        leadership=Leadership(node="n1", leader="n1", term=3, is_leader=True),
        last_index=1000,
        last_term=3,
        commit_index=1000,
        applied_index=1000,
        running_for=60.0,
        contact_max=0.3,
        peers={"n2": PeerStatus(**fields)},
    )

    own, other = servers(status, now=1000.0).servers

    assert (own.name, own.healthy, own.stable_since, other.stable_since) == ("n1", True, 940, 995)
    assert other.healthy is healthy


def test_a_follower_expects_heartbeats_only_from_its_leader() -> None:
    peers = {name: replace(HEALTHY, last_contact=silence) for name, silence in {"n1": 0.9, "n3": 0.9, "n4": 4}.items()}
    status = RaftStatus(
        leadership=Leadership(node="n2", leader="n1", term=3, is_leader=False),
        last_index=1000,
        last_term=3,
        commit_index=1000,
        applied_index=1000,
        running_for=60.0,
        contact_max=0.3,
        peers=peers,
    )

    assert [each.name for each in servers(status, now=1000.0).servers if each.healthy] == ["n2", "n3"]


def test_every_request_is_an_operation_with_a_handler() -> None:
    def concrete(base):
        return {each for child in base.__subclasses__() for each in concrete(child)} or {base}

    server = assembled(FakeLog(), keyring=Keyring([bytes(32)]), clock=ManualClock(), entropy=SeededEntropy())
    requests = {each for each in concrete(Request) if each.__module__.startswith("caserver.")}
    others, writes = server.dispatcher._handlers.keys(), server.dispatcher._write_handlers.keys()

    assert requests == OPERATIONS.keys() == others | writes
    assert writes == {each for each, row in OPERATIONS.items() if row.is_write} == requests - others
