"""Leaves with ML-DSA are encoded like all others, checked as strictly, and signed without holding up other work."""

import asyncio
import threading
from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.common.key_types import MLDSA_KEYS
from caserver.common.lane import SLICE, Lane
from caserver.common.workers import ThreadWorkers
from caserver.pki.certificates import load_certificate, make_root
from caserver.pki.chain import check_leaf
from caserver.pki.csr import make_csr
from caserver.pki.keys import encode_pem, public_key_der
from caserver.pki.leaf_check import LeafCheck
from caserver.pki.leaf_der import LeafSigner
from caserver.server.authority.leaves.checks import Checks
from tests.testkit.builders import mesh
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.keys import private_key

KEYS = {bits: kind.from_seed_bytes(bytes([bits]) * 32) for bits, kind in MLDSA_KEYS.items()}
PUBLIC_KEYS = [public_key_der(each.public_key()) for each in (private_key("ec-256"), *KEYS.values())]
NAMES = {"dns_names": ("web.mesh", "y" * 253), "ip_addresses": (bytes(4),), "common_name": "web.mesh"}


def root_of(key):
    times = {"not_before": mesh.NOW - timedelta(days=1), "not_after": mesh.NOW + timedelta(days=30)}
    return make_root(key, trust_domain=mesh.TRUST_DOMAIN, common_name="root", serial=7, **times)


class Gated:
    """Workers whose calls end only when the test allows it."""

    def __init__(self):
        self.calls, self.gate = 0, asyncio.Semaphore(0)

    async def run(self, function, *args):
        self.calls += 1
        await self.gate.acquire()
        return function(*args)


@pytest.mark.parametrize("bits", KEYS)
def test_the_fast_path_equals_the_builder_and_passes_both_checks(bits):
    root = root_of(KEYS[bits])
    signer, check = LeafSigner(root, KEYS[bits]), LeafCheck(root)
    for order in (replace(mesh.order(), public_key=key, **names) for key in PUBLIC_KEYS for names in ({}, NAMES)):
        fast, built = signer.sign(order), signer.sign_by_builder(order)

        one, other = (
            each.public_bytes(Encoding.DER).removesuffix(each.signature)
            for each in map(load_certificate, (fast, built))
        )
        assert one == other
        check_leaf(fast, order, root)
        check.require(fast, order)
        check.require(built, order)


@pytest.mark.parametrize("public_key", PUBLIC_KEYS[::2], ids=["P-256", "ML-DSA-65"])
def test_a_changed_byte_or_another_order_is_refused(public_key):
    root, order = root_of(KEYS[65]), replace(mesh.order(), public_key=public_key)
    leaf, check = LeafSigner(root, KEYS[65]).sign(order), LeafCheck(root)
    certificate = load_certificate(leaf)
    der = certificate.public_bytes(Encoding.DER)
    signature_at = len(der) - len(certificate.signature)

    for at in (*range(8), *range(8, len(der), 97), *range(signature_at - 20, signature_at + 1), len(der) - 1):
        with pytest.raises(Exception):  # noqa: B017 - the parser has many kinds of errors
            check.require(encode_pem("CERTIFICATE", der[:at] + bytes([der[at] ^ 1]) + der[at + 1 :]), order)
    with pytest.raises(RuntimeError, match="wrong public key"):
        check.require(leaf, replace(order, public_key=PUBLIC_KEYS[1]))
    with pytest.raises(RuntimeError, match="not signed by the issuer"):
        check.require(LeafSigner(root, MLDSA_KEYS[65].generate()).sign(order), order)


async def test_csrs_and_leaves_are_verified_together_in_a_worker():
    workers, root, order = Gated(), root_of(KEYS[44]), mesh.order()
    checks, leaf = Checks(None, ManualClock(), workers), LeafSigner(root, KEYS[44]).sign(order)
    csr = x509.load_pem_x509_csr(make_csr(KEYS[44], order.spiffe_uri).encode())
    both = asyncio.gather(checks.keys([csr]), checks.faults(root, [(leaf, order), (leaf, mesh.order("db"))]))
    await settle()
    assert (workers.calls, both.done()) == (1, False)

    workers.gate.release()
    keys, (good, bad) = await both

    assert (workers.calls, keys, good, type(bad)) == (1, [PUBLIC_KEYS[1]], None, RuntimeError)


async def test_a_short_list_does_not_wait_for_a_long_one():
    workers = Gated()
    lane = Lane(workers, threads=1)
    long, short = (asyncio.ensure_future(lane.map(str, range(size))) for size in (3 * SLICE, 1))
    await settle()

    for _ in range(2):
        workers.gate.release()
    assert (await short, long.done()) == (["0"], False)
    for _ in range(2):
        workers.gate.release()
    assert await long == [*map(str, range(3 * SLICE))]


async def test_a_cancelled_list_and_an_error_do_not_stop_the_lane():
    workers, seen = Gated(), []
    lane = Lane(workers, threads=1)
    failing, gone, last = (asyncio.ensure_future(lane.map(each, "x" * SLICE)) for each in (int, seen.append, str))
    await settle()

    gone.cancel()
    for _ in range(2):
        workers.gate.release()

    assert (await last, seen, type(failing.exception())) == (["x"] * SLICE, [], ValueError)


async def test_a_full_lane_keeps_a_thread_free():
    workers, ended = ThreadWorkers(2), threading.Event()
    lane = Lane(workers, threads=1)
    waiting = asyncio.gather(*(lane.map(ended.wait, [30] * SLICE) for _ in range(3)))
    await settle()

    await workers.run(ended.set)

    assert await waiting == [[True] * SLICE] * 3
    workers.close()
