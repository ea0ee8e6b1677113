"""The ML-DSA and key exchange checks of ``doctor``, with a real leader and a real TLS server."""

import asyncio
import os
import subprocess
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from caserver.common.key_types import MLDSA_KEYS
from caserver.common.text.fields import Secret
from caserver.health.algorithms import check_key_exchange, check_signatures
from caserver.pki import tls
from caserver.pki.csr import make_csr
from caserver.pki.handshakes import handshake_failure
from caserver.pki.keys import encode_pem
from caserver.pki.post_quantum.library import TLSLibrary, _identity, has_mldsa
from caserver.pki.post_quantum.parameters import KNOWN_VERSIONS
from tests.features.post_quantum.rig import CA, OLD, able_fleet, to_mldsa, with_trial
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.revoking import read
from tests.testkit.cli import at_leader
from tests.testkit.programs.new_openssl import PYTHON, needs_new_openssl

run = at_leader.run


@pytest.fixture
def libraries():
    """The server has the last one."""
    return [TLSLibrary("OpenSSL 3.5.0", has_mldsa=True, has_mlkem=True)]


@pytest_asyncio.fixture
async def fleet(libraries):
    async with able_fleet(tls_library=lambda: libraries[-1]) as found:
        yield found


@pytest.fixture
def world(fleet):
    return fleet.world


def lines(text, name):
    return [" ".join(each.split()) for each in text.splitlines() if each[6:].startswith(name)]


async def identity(fleet):
    leaf = read(await get(fleet.world, "/v1/agent/connect/ca/leaf/web"))
    return leaf["CertPEM"], Secret(leaf["PrivateKeyPEM"]), (fleet.state.active_root.pem,)


@asynccontextmanager
async def program(fleet, *, require_client=True):
    chain, key, roots = await identity(fleet)
    context = tls.server_context(chain, key, ca_pems=roots, require_client=require_client)
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        yield "{}:{}".format(*server.sockets[0].getsockname())


@pytest.mark.parametrize("leaf", ["ec", "mldsa-44"])
async def test_a_trial_finds_out_whether_the_library_of_a_program_has_mldsa(fleet, run, leaf):
    async with program(fleet) as address:
        before = fleet.state
        text = await run(f"doctor -tls={address} -trial=mldsa-44 -trial-leaf={leaf}", None)

    (line,) = lines(text, "trial")
    expected = f"OK trial {address} accepts" if has_mldsa() else f"FAIL trial {address} refuses"
    assert line.startswith(f"{expected} chains with an mldsa-44 root{'' if leaf == 'ec' else ' and mldsa-44 leaves'}")
    assert (KNOWN_VERSIONS in text, fleet.state) == (not has_mldsa(), before)
    assert (text.count("channel_binding=disable"), text.count("HTTP header")) == (1, 1)


async def test_the_warnings_of_a_trial_fail_no_check_and_add_no_released_lines(fleet, run):
    async with program(fleet, require_client=False) as address:
        short = await run(f"doctor -tls={address} -trial=mldsa-44", None)
        released = await run(f"connect ca doctor -tls={address} -trial=mldsa-44", None)

    assert "WARN not tried password logins to PostgreSQL fail below an ML-DSA root" in lines(short, "not tried")
    assert (lines(released, "trial"), lines(released, "not tried")) == (lines(short, "trial"), [])


async def test_a_program_that_gives_no_evidence_is_unchecked(fleet, run):
    async with program(fleet, require_client=False) as address:
        listening = await run(f"doctor -tls={address} -trial=mldsa-44", None)
    gone = await run(f"doctor -tls={address} -trial=mldsa-44", 1)

    assert lines(listening, "trial") == [
        f"WARN trial {address} is unchecked: the program asks for no client certificate"
    ]
    assert lines(gone, "trial") == [f"FAIL trial {address} is unchecked: nothing listens on {address}"]


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("-trial=mldsa-65", "-trial needs -tls=host:port"),
        ("-trial=mldsa-65 -tls=web:1 -cert=a -key=b", "in place of -cert"),
        ("-trial= -tls=web:1", '-trial="" is not known; use one of mldsa-44, mldsa-65, mldsa-87'),
        ("-trial=mldsa-65 -trial-leaf= -tls=web:1", '-trial-leaf="" is not known'),
        ("-trial-leaf=mldsa-65 -tls=web:1", "-trial-leaf needs -trial"),
    ],
)
async def test_wrong_flags_of_a_trial(run, flags, error):
    assert error in await run(f"doctor {flags}", 1)


@pytest.mark.slow
@needs_new_openssl
@pytest.mark.parametrize(("groups", "expected"), [("X25519MLKEM768", "True"), ("X25519", "False")])
def test_the_key_exchange_comes_from_a_handshake_and_not_from_the_version(tmp_path, groups, expected):
    settings = tmp_path / "openssl.cnf"
    settings.write_text(f"openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nGroups={groups}\n")
    code = "from caserver.pki.post_quantum.library import own_library; print(own_library().has_mlkem)"
    environ = {**os.environ, "OPENSSL_CONF": str(settings)}

    assert subprocess.check_output([PYTHON, "-c", code], env=environ, text=True).strip() == expected


async def test_the_key_exchange_is_a_fact_and_only_under_the_short_name(run, libraries):
    new = await run("doctor", None)
    libraries.append(OLD)
    old = await run("doctor", None)

    assert lines(new, "key exchange") == ["OK key exchange X25519MLKEM768 (post-quantum) on n1"]
    assert lines(old, "key exchange") == ["OK key exchange not post-quantum with OpenSSL 3.0.0 on n1"]
    assert lines(old, "signatures") == lines(await run("connect ca doctor", None), "key exchange") == []


async def test_a_server_that_does_not_say_is_unknown():
    async with able_fleet(dev=False) as fleet:
        found = read(await get(fleet.world, f"{CA}/algorithms?stale"))

    checks = check_key_exchange(found), check_key_exchange({})
    assert ("; unknown on n2" in checks[0].result, checks[1].result.startswith("unknown")) == (True, True)
    assert not any(each.remedy for each in (*checks, *check_signatures(found)))


@pytest.mark.slow
async def test_doctor_says_what_is_protected_on_the_way_there_and_back(fleet, run):
    async def protection():
        (line,) = lines(await run("doctor", None), "signatures")
        return line.removeprefix("OK signatures ")

    first = fleet.state.active_root.id
    await to_mldsa(fleet)
    assert await protection() == (
        "root mldsa-65, new leaves classical; nothing is post-quantum while a classical root is still trusted"
    )
    read(await put(fleet.world, f"{CA}/withdraw?root={first}"))
    assert await protection() == "root mldsa-65, new leaves classical; only the root is post-quantum"
    read(await with_trial(fleet, "PUT", f"{CA}/service/db?allow-unchecked", {"KeyType": "mldsa-44"}))
    assert await protection() == (
        "root mldsa-65, new leaves classical (but db mldsa-44); the root and the leaves with ML-DSA keys are post-quantum"
    )
    await run("config set PrivateKeyType=ec PrivateKeyBits=256")
    assert (await protection()).startswith("not post-quantum: the active root is classical")


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("command", ["doctor", "connect ca doctor", "status"])
async def test_a_server_without_mldsa_gets_a_warning_while_such_a_root_is_listed(fleet, run, libraries, command):
    await to_mldsa(fleet)
    libraries.append(OLD)

    assert "n1 has OpenSSL 3.0.0, so as the leader" in await run(f"{command} -format=json", None)


async def test_doctor_and_the_ca_agree_about_an_mldsa_csr(fleet, run, tmp_path):
    async def is_signed(service, bits):
        csr = make_csr(
            MLDSA_KEYS[bits].generate(), f"spiffe://{fleet.state.trust_domain}/ns/default/dc/dc1/svc/{service}"
        )
        (tmp_path / "csr").write_text(csr)
        (line,) = lines(await run(f"doctor -csr={tmp_path}/csr", None), "CSR")
        found = (await put(fleet.world, f"{CA}/sign", {"CSR": csr})).status == 200
        assert line.startswith(
            "OK" if found else f"FAIL CSR the key of the CSR is mldsa-{bits}, but leaves of {service}"
        )
        return found

    assert not await is_signed("web", 65)
    await to_mldsa(fleet, LeafKeyType="mldsa-65")
    read(await with_trial(fleet, "PUT", f"{CA}/service/db", {"KeyType": "ec"}))
    assert [await is_signed(*each) for each in (("web", 65), ("web", 44), ("db", 65))] == [True, False, False]


async def test_doctor_reads_a_key_with_seed_and_expanded_key_as_openssl_writes_it(fleet, run, tmp_path):
    def element(tag, content):
        return bytes([tag, len(content)]) + content

    await to_mldsa(fleet, LeafKeyType="mldsa-44")
    uri = f"spiffe://{fleet.state.trust_domain}/ns/default/dc/dc1/svc/web"
    (tmp_path / "csr").write_text(make_csr(MLDSA_KEYS[44].from_seed_bytes(bytes(32)), uri))
    for seed, result in (
        (bytes(32), "OK key the private key fits"),
        (b"1" * 32, "FAIL key the private key does not fit"),
    ):
        both = element(0x30, element(4, seed) + element(4, b"expanded"))
        der = element(0x30, bytes.fromhex("020100300b0609608648016503040311") + element(4, both))
        (tmp_path / "key").write_text(encode_pem("PRIVATE KEY", der))

        assert lines(await run(f"doctor -csr={tmp_path}/csr -key={tmp_path}/key", None), "key") == [result]


async def test_a_program_without_mldsa_gets_a_warning_below_an_mldsa_root(fleet, run):
    async with program(fleet) as address:
        before = await run(f"doctor -tls={address}", None)
        await to_mldsa(fleet)
        after = await run(f"doctor -tls={address}", None)

    # The settings of an OpenSSL may allow only some sizes, so ``has_mldsa`` does not tell.
    lacks_it = handshake_failure(*_identity(MLDSA_KEYS[65].generate())) is not None
    assert ["does not offer mldsa-65" in each for each in (before, after)] == [False, lacks_it]


async def test_review_shows_the_key_type_of_a_grant(run):
    await run("services set db -key-type=ec")

    assert "key type ec" in await run("review", None)
