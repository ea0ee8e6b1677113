"""Signatures are verified alike with a second core, with a dead one, and without one."""

from __future__ import annotations

import asyncio
import json

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers
from caserver.errors import Unavailable
from caserver.pki.certificates import LeafTemplate
from caserver.pki.keys import encode_pem, public_key_der
from caserver.pki.leaf_der import LeafSigner
from caserver.server.acl.permissions import Caller
from caserver.server.authority.leaves.checks import JOB_MAX, Checks
from caserver.server.operations.ca import DROP_AFTER, ChangeDenial, IssuedLeaf, SignLeaves
from caserver.server.state.machine.ledger import leaves
from tests.testkit.doubles.checker import FakeChecker
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.keys import key_pem, private_key
from tests.testkit.rigs.nodes import build_node, csr_for, initial_configuration, operator_root, running, split_chain

KEYS = ("ec-256", "ec-384", "rsa-2048")


async def lives():
    return True


async def dies():
    return False


@pytest.fixture(params=[lives, dies, None])
def checker(request):
    return request.param and FakeChecker(request.param)


class Turns:
    """A checker that answers a job when the test says so."""

    def __init__(self):
        self._turns = asyncio.Queue()
        self.checker = FakeChecker(self._turns.get)

    async def answer(self):
        await settle()
        self._turns.put_nowait(True)
        await settle()


def leader(checker, **configuration):
    return running(build_node(FakeLog(), checker=checker, initial=initial_configuration(**configuration)))


def forged(service):
    der = x509.load_pem_x509_csr(csr_for(service).encode()).public_bytes(Encoding.DER)
    return encode_pem("CERTIFICATE REQUEST", der[:-1] + bytes([der[-1] ^ 1]))


async def sign(node, *csrs):
    return (await node.execute(Caller(), SignLeaves(csrs))).results


@pytest.mark.quick(cases=1)
async def test_each_leaf_gets_the_key_of_its_own_csr(checker):
    wanted = [(f"service-{number}", KEYS[number % 3]) for number in range(2 * JOB_MAX + 3)]
    async with leader(checker) as node:
        results = await sign(node, "no PEM", *(csr_for(service, key=key) for service, key in wanted))

    found = [
        (each.service, x509.load_pem_x509_certificate(each.chain_pem.encode()).public_key()) for each in results[1:]
    ]
    assert found == [(service, private_key(key).public_key()) for service, key in wanted]
    assert checker is None or len(checker.jobs) == 6


async def test_a_csr_that_proves_no_allowed_key_is_not_recorded(checker):
    async with leader(checker) as node:
        first, good, weak = await sign(node, forged("odd"), csr_for("web"), csr_for("weak", key="ec-224"))

        assert (first.kind, "does not match its key" in first.detail) == ("InvalidCSR", True)
        assert (weak.kind, "secp224r1" in weak.detail) == ("InvalidCSR", True)
        assert [each.serial for each in leaves(node.state.ledger)] == [good.serial]


async def test_a_refused_csr_frees_its_place(checker):
    async with leader(checker, csr_max_concurrent=2) as node:
        await sign(node, forged("web"), forged("web"))

        assert all(isinstance(each, IssuedLeaf) for each in await sign(node, csr_for("web"), csr_for("web")))


async def test_a_csr_above_the_limit_costs_no_check():
    checker = FakeChecker(lives)
    async with leader(checker, csr_max_concurrent=2) as node:
        results = await sign(node, *[csr_for("web")] * 10)

    assert sum(isinstance(each, IssuedLeaf) for each in results) == 2
    assert [len(json.loads(each)[0]) for each in checker.jobs] == [2, 0]  # CSRs in each job


async def test_the_only_leaf_in_progress_is_checked_without_the_checker():
    checker = FakeChecker(lives)
    async with leader(checker) as node:
        (refused,), (issued,) = await sign(node, forged("web")), await sign(node, csr_for("web"))

    assert (refused.kind, issued.service, checker.jobs) == ("InvalidCSR", "web", [])


async def test_a_leaf_that_differs_from_its_order_is_found(checker):
    root, key = operator_root("ec-256")["RootCert"], private_key("ec-256")
    begin = int(x509.load_pem_x509_certificate(root.encode()).not_valid_before_utc.timestamp())
    order = LeafTemplate(
        "spiffe://a.consul/ns/default/dc/dc1/svc/web", public_key_der(key.public_key()), 1 << 126, begin, begin + 60
    )
    signed = [
        LeafSigner(root, key).sign(order),
        LeafSigner(root, key).sign(replace(order, not_after=begin + 61)),
        LeafSigner(root, private_key("ec-384")).sign(order),
    ]

    faults = await Checks(checker, ManualClock(), InlineWorkers()).faults(root, [(each, order) for each in signed])

    assert [type(each) for each in faults] == [type(None), RuntimeError, RuntimeError]


async def test_the_checker_gets_no_private_key():
    checker = FakeChecker(lives)
    async with leader(checker, private_key=key_pem("ec-384")) as node:
        results = await sign(node, csr_for("web"), csr_for("db"))

    assert split_chain(results[0].chain_pem)[0].splitlines()[1].encode() in checker.jobs[1]
    assert not leaks(b"\n".join(checker.jobs), key_pem("ec-384"), ANY_KEY)


async def test_nothing_is_recorded_before_the_csrs_are_checked_or_returned_before_the_leaves_are():
    turns = Turns()
    async with leader(turns.checker) as node:
        signing = asyncio.ensure_future(sign(node, csr_for("web"), csr_for("db")))
        await settle()
        assert not list(leaves(node.state.ledger))
        await turns.answer()
        assert (len(list(leaves(node.state.ledger))), signing.done()) == (2, False)
        await turns.answer()
        assert [each.service for each in await signing] == ["web", "db"]


async def test_a_service_that_is_denied_during_the_check_gets_no_leaf():
    turns = Turns()
    async with leader(turns.checker) as node:
        signing = asyncio.ensure_future(sign(node, csr_for("old"), csr_for("web")))
        await turns.answer()
        await node.execute(Caller(request_id="r1"), ChangeDenial("old", denied=True))
        await turns.answer()

        refused, issued = await signing
        assert (refused.kind, issued.service) == ("PermissionDenied", "web")


async def test_leaves_whose_check_is_late_are_dropped():
    turns = Turns()
    async with leader(turns.checker) as node:
        signing = asyncio.ensure_future(sign(node, csr_for("web"), csr_for("db")))
        await turns.answer()
        node.clock.jump(DROP_AFTER + 0.1)
        await turns.answer()

        with pytest.raises(Unavailable, match="dropped"):
            await signing
