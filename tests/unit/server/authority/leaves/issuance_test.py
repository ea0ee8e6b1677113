from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest
from cryptography import x509

from caserver.errors import CommitFailed, NotInitialized, NotLeader, ProviderUnavailable, Unavailable
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import (
    DROP_AFTER,
    LEAVES_MAX,
    IssuedLeaf,
    LeavesSigned,
    ServiceKey,
    SignForClients,
    Terms,
)
from caserver.server.operations.request import Failure
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.stored.commands import IssueLeaves
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.keys import private_key
from tests.testkit.rigs.nodes import (
    DATACENTER,
    TRUST_DOMAIN,
    batches,
    build_node,
    csr_for,
    initial_configuration,
    leading_node,
    operator_root,
    results_of,
    running,
    split_chain,
    why_not,
)


async def test_a_leaf_is_recorded_and_signed_and_verifies_with_the_root() -> None:
    async with leading_node() as node:
        (leaf,) = await node.sign("web")
        root = node.state.active_root
        assert root is not None
        assert why_not(leaf, root.pem, node.clock.now()) is None
        assert leaf.service == "web"
        assert leaf.service_uri == f"spiffe://{TRUST_DOMAIN}/ns/default/dc/{DATACENTER}/svc/web"
        assert (leaf.root_id, leaf.epoch) == (root.id, node.state.ca_epoch)
        assert leaf.index == node.state.index
        (recorded,) = leaves(node.state.ledger)
        assert (recorded.service, recorded.serial) == ("web", leaf.serial)
        assert (recorded.batch.not_after, recorded.batch.index) == (leaf.not_after, leaf.index)


async def test_a_leaf_is_backdated_by_a_minute_and_has_the_configured_lifetime() -> None:
    async with leading_node(initial_configuration(leaf_cert_ttl="24h")) as node:
        (leaf,) = await node.sign("web")
        now = int(node.clock.now().timestamp())
        assert (leaf.not_before, leaf.not_after) == (now - 60, now - 60 + 24 * 3600)
        certificate = x509.load_pem_x509_certificate(split_chain(leaf.chain_pem)[0].encode())
        assert int(certificate.not_valid_after_utc.timestamp()) == leaf.not_after


async def test_a_leaf_never_outlives_its_root() -> None:
    short = operator_root("ec-256", days=32)
    async with leading_node(initial_configuration(**short)) as node:
        await node.clock.advance(3 * 24 * 3600)
        (leaf,) = await node.sign("web")
        root = node.state.active_root
        assert root is not None
        assert leaf.not_after == root.not_after


async def test_simultaneous_requests_share_a_batch_and_at_most_three_batches_are_in_progress() -> None:
    async with leading_node() as node:
        node.log.hold()
        calls = [asyncio.ensure_future(node.sign("first", "second"))]
        await settle()
        calls += [asyncio.ensure_future(node.sign("third"))]
        await settle()
        calls += [asyncio.ensure_future(node.sign("fourth"))]
        await settle()
        calls += [asyncio.ensure_future(node.sign(f"late-{number}")) for number in range(20)]
        await settle()
        node.log.release()
        await asyncio.gather(*calls)
        assert batches(node) == [2, 1, 1, 20]


async def test_a_batch_has_a_maximum_size() -> None:
    async with leading_node() as node:
        csr = csr_for("web")
        answers = await asyncio.gather(*(results_of(node, csr) for _ in range(LEAVES_MAX + 5)))
        assert all(isinstance(results[0], IssuedLeaf) for results in answers)
        assert max(batches(node)) == LEAVES_MAX
        assert len({results[0].serial for results in answers if isinstance(results[0], IssuedLeaf)}) == LEAVES_MAX + 5


async def test_an_invalid_csr_does_not_affect_others_of_its_request() -> None:
    async with leading_node() as node:
        good, foreign = csr_for("web"), csr_for("web", trust_domain="11111111-2222-4333-8444-555555555555.consul")
        first, second, third = await results_of(node, foreign, good, "no PEM at all")
        assert isinstance(first, Failure)
        assert isinstance(second, IssuedLeaf)
        assert isinstance(third, Failure)
        assert {first.kind, third.kind} == {"InvalidCSR"}
        assert batches(node) == [1]


async def test_a_damaged_key_of_another_server_does_not_affect_others() -> None:
    async with leading_node() as node:
        good = public_key_der(private_key("ec-256").public_key())
        keys = [ServiceKey(service, key, None, "") for service, key in (("odd", good[:-64] + bytes(64)), ("web", good))]
        answer = await node.execute(Caller(source="n2"), SignForClients(tuple(keys)))
        assert isinstance(answer, LeavesSigned)
        first, second = answer.results
        assert (isinstance(first, Failure), isinstance(second, IssuedLeaf)) == (True, True)
        assert batches(node) == [2]


async def test_a_bug_in_the_check_of_a_csr_does_not_affect_other_clients() -> None:
    def fails(service: str) -> str:
        raise LookupError(service)

    async with leading_node() as node:
        sign = node.authority._issuance.sign
        wanted = [(csr_for(each), Terms()) for each in ("odd", "web")]
        first, second = await sign(wanted, authorize=[fails, lambda _: ("client", "")])

    assert first == Failure("CaserverError", "internal error", code="Other")
    assert isinstance(second, IssuedLeaf)


async def test_a_long_list_of_csrs_does_not_delay_other_requests() -> None:
    async with leading_node() as node:
        long = asyncio.ensure_future(results_of(node, *["no PEM at all"] * 100))
        await asyncio.sleep(0)
        await node.sign("web")

        assert not long.done()
        assert len(await long) == 100


async def test_the_rate_limit_counts_each_csr() -> None:
    async with leading_node(initial_configuration(csr_max_per_second=2)) as node:
        csr = csr_for("web")
        results = await results_of(node, *[csr] * 5)
        assert [isinstance(result, IssuedLeaf) for result in results] == [True, True, False, False, False]
        refused = results[4]
        assert refused == Failure(
            kind="RateLimited", detail="Rate limit reached, try again later", retry_after=0.5, code="RateLimited"
        )
        await node.clock.advance(0.5)
        assert [isinstance(result, IssuedLeaf) for result in await results_of(node, csr, csr)] == [True, False]


async def test_without_a_rate_the_number_in_progress_is_limited() -> None:
    async with leading_node(initial_configuration(csr_max_concurrent=2)) as node:
        node.log.hold()
        csr = csr_for("web")
        waiting = asyncio.ensure_future(results_of(node, csr, csr))
        await settle()
        (refused,) = await results_of(node, csr)
        assert isinstance(refused, Failure)
        assert refused.kind == "RateLimited"
        node.log.release()
        await waiting
        assert isinstance((await results_of(node, csr))[0], IssuedLeaf)


async def test_a_batch_is_proposed_again_if_the_root_was_rotated_meanwhile() -> None:
    async with leading_node() as node:
        node.log.hold(IssueLeaves)
        waiting = asyncio.ensure_future(node.sign("web"))
        await settle()
        old = node.state.active_root
        await node.configure({**operator_root("ec-384"), "CSRMaxPerSecond": 0})  # is committed before the leaf
        node.log.release()
        (leaf,) = await waiting
        new = node.state.active_root
        assert old is not None
        assert new is not None
        assert leaf.root_id == new.id != old.id
        assert why_not(leaf, new.pem, node.clock.now()) is None


async def test_nothing_is_signed_without_a_committed_record() -> None:
    async with leading_node() as node:
        node.log.fail_next()
        with pytest.raises(CommitFailed):
            await node.sign("web")
        assert node.control.calls.count("sign_leaves") == 1  # the probe of the first root


async def test_nothing_is_signed_if_the_commit_is_unknown() -> None:
    async with leading_node() as node:
        node.log.lose_next_reply()
        signed_before = node.control.calls.count("sign_leaves")
        with pytest.raises(NotLeader):
            await node.sign("web")
        assert node.control.calls.count("sign_leaves") == signed_before


async def test_a_late_signature_is_dropped() -> None:
    async with leading_node() as node:
        node.control.hang = asyncio.Event()
        waiting = asyncio.ensure_future(node.sign("web"))
        await settle()
        node.clock.jump(DROP_AFTER + 0.1)
        node.control.hang.set()
        with pytest.raises(Unavailable, match="dropped"):
            await waiting


async def test_the_caller_gets_the_error_of_the_provider() -> None:
    async with leading_node() as node:
        node.control.failures["sign_leaves"] = ProviderUnavailable("the backend is asleep")
        with pytest.raises(ProviderUnavailable, match="asleep"):
            await node.sign("web")
        node.control.failures.clear()
        assert await node.sign("web")


async def test_no_leaf_is_issued_before_the_first_root() -> None:
    node = build_node(FakeLog())
    with pytest.raises(NotInitialized):
        await node.sign("web")


async def test_no_leaf_is_issued_under_an_expired_root() -> None:
    short = operator_root("ec-256", days=32)
    async with leading_node(initial_configuration(**short)) as node:
        node.clock.jump(10 * 24 * 3600)
        with pytest.raises(Unavailable, match="expired"):
            await node.sign("web")


async def test_a_caller_that_disconnects_does_not_affect_others() -> None:
    async with leading_node() as node:
        node.log.hold()
        leaving = asyncio.ensure_future(node.sign("gone"))
        staying = asyncio.ensure_future(node.sign("here"))
        await settle()
        leaving.cancel()
        await settle()
        node.log.release()
        (leaf,) = await staying
        assert leaf.service == "here"


async def test_waiting_callers_get_not_leader_when_the_server_stops() -> None:
    node = build_node(FakeLog())
    async with running(node):
        node.log.hold()
        calls = []
        for number in range(6):
            calls.append(asyncio.ensure_future(node.sign(f"web-{number}")))
            await settle()
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(error, NotLeader) for error in errors)


@pytest.mark.parametrize("key", ["rsa-2048", "ec-384", "ec-521", "ec-224"])
async def test_every_type_of_root_key_signs_leaves(key: str) -> None:
    root = operator_root(key)
    async with leading_node(initial_configuration(**root)) as node:
        (leaf,) = await node.sign("web")
        assert why_not(leaf, str(root["RootCert"]), node.clock.now()) is None


async def test_no_leaf_is_issued_before_the_root_is_valid() -> None:
    start = datetime(2026, 3, 1, 11, 0, 0, tzinfo=UTC)
    async with leading_node(initial_configuration(**operator_root("ec-256", start=start))) as node:
        node.clock.set_wall(-2 * 3600)
        with pytest.raises(Unavailable, match="jumped"):
            await node.sign("web")
        await node.clock.advance(61)
        with pytest.raises(Unavailable, match=r"is not valid before 2026-03-01T11:00:00Z.*clock"):
            await node.sign("web")
        assert node.state.ledger.leaf_count == 0
        await node.clock.advance(3600)
        assert await node.sign("web")
