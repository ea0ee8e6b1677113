"""Answers that real programs give only now and then. ``programs_test`` has their usual ones."""

import ssl

import msgspec
import pytest
import pytest_asyncio

from caserver.client.post_quantum.programs import verdict_of_program
from caserver.client.probe import Handshake
from caserver.common.net.tls_errors import GreetsFirst
from caserver.pki.certificates import read_first, uri_sans
from caserver.pki.post_quantum.trial import PATH, Trial, Verdict
from tests.features.post_quantum.rig import able_fleet
from tests.testkit.api.acl_world import put
from tests.testkit.api.revoking import read
from tests.testkit.doubles.identities import Host
from tests.testkit.host.effect_rig import CHECK, Rig

ECDSA, MLDSA_65 = bytes.fromhex("0403"), bytes.fromhex("0905")
EXPIRED, WRONG_SIGNATURE = "SSLV3_ALERT_CERTIFICATE_EXPIRED", "TLSV1_ALERT_DECRYPT_ERROR"
SILENCE, HANG_UP = "silence", "hang up"


@pytest_asyncio.fixture
async def trials():
    async with able_fleet() as fleet:
        queries = {"root": "root=mldsa-65", "leaf": "root=mldsa-65&leaf=mldsa-65"}
        return {
            name: msgspec.convert(read(await put(fleet.world, f"{PATH}?{query}"))["Trial"], Trial)
            for name, query in queries.items()
        }


def sized(data):
    return len(data).to_bytes(2) + data


def program(trial, usual=EXPIRED, forged=EXPIRED, *, schemes=ECDSA, for_certificates=b""):
    """Return the handshakes of a program that gives the ``usual`` answer to all chains of a trial."""
    lists = {b"\0\x0d": schemes, b"\0\x32": for_certificates}
    request = b"\x0d\0" + sized(
        b"\0" + sized(b"".join(kind + sized(sized(each)) for kind, each in lists.items() if each))
    )

    def shake(chain, _key):
        answer = usual if chain in {each.chain for each in (trial.control, *trial.leaves)} else forged
        error = ssl.SSLError(answer)
        error.reason = answer
        return Handshake(trial.control.chain, request, error if "ALERT" in answer else None, answer == HANG_UP)

    return shake


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    ("usual", "forged", "verdict"),
    [
        (EXPIRED, WRONG_SIGNATURE, Verdict.ACCEPTS),
        (SILENCE, WRONG_SIGNATURE, Verdict.ACCEPTS),
        (SILENCE, HANG_UP, Verdict.ACCEPTS),  # nginx with TLS 1.2
        (EXPIRED, EXPIRED, Verdict.NOT_OFFERED),
        (SILENCE, SILENCE, Verdict.NOT_OFFERED),
        (EXPIRED, SILENCE, Verdict.NO_HANDSHAKE),  # on a busy host, the alert comes after the wait for it
        (EXPIRED, HANG_UP, Verdict.NO_HANDSHAKE),
        (HANG_UP, SILENCE, Verdict.NO_HANDSHAKE),
    ],
)
def test_only_another_refusal_shows_that_a_program_has_noticed_a_wrong_signature(trials, usual, forged, verdict):
    trial = trials["root"]

    assert verdict_of_program(program(trial, usual, forged), trial) is verdict


def test_a_program_that_has_missed_the_chain_once_does_not_accept_it(trials):
    """An old nginx with TLS 1.2 hangs up at ML-DSA, unless it stalls until our whole handshake has arrived."""
    trial = trials["root"]
    silent, hanging_up = program(trial, SILENCE), program(trial, HANG_UP, HANG_UP)
    first = iter([silent, silent])  # the control, and the ML-DSA chain

    def shake(chain, key):
        return next(first, hanging_up)(chain, key)

    assert verdict_of_program(shake, trial) is Verdict.REFUSES


def test_another_program_at_the_address_does_not_answer_for_the_service(trials):
    trial = trials["root"]
    shake, (shown,) = program(trial, schemes=MLDSA_65), uri_sans(read_first(trial.control.chain))

    assert verdict_of_program(shake, trial, shown) is Verdict.ACCEPTS
    assert verdict_of_program(shake, trial, f"{shown}-2") is Verdict.NO_HANDSHAKE


def test_an_offer_for_certificates_covers_the_root_but_not_the_keys_of_leaves(trials):
    found = {name: verdict_of_program(program(each, for_certificates=MLDSA_65), each) for name, each in trials.items()}

    assert found == {"root": Verdict.ACCEPTS, "leaf": Verdict.NOT_OFFERED}


async def test_an_agent_tries_the_names_of_the_leaf_and_takes_a_greeting_for_no_refusal(trials, tmp_path):
    rig = Rig(tmp_path)
    rig.host = Host("web", "db", dns_names=("api.test", "web.test"))
    answer = program(trials["root"], schemes=ECDSA + MLDSA_65)

    def shake(name, chain, key, **_):
        shown = rig.host.identities.leaves["web" if name == "web.test" else "db"].chain_pem
        return msgspec.structs.replace(answer(chain, key), chain=shown)

    async with rig.agent(check=CHECK):
        rig.shake = shake
        assert rig.effects.verdict("web", trials["root"]) is Verdict.ACCEPTS
        rig.shake = lambda *_, **__: Handshake(error=GreetsFirst())
        assert rig.effects.verdict("web", trials["root"]) is Verdict.NO_HANDSHAKE
