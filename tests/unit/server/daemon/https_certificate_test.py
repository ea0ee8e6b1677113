"""The certificate of HTTPS: issued by the server or read from files, and replaced without a reload."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError
from structlog.testing import capture_logs

from caserver.common.environment import InlineWorkers, SystemEntropy
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.ca_list import fingerprint
from caserver.pki.tls import client_context, server_context
from caserver.server.daemon.reloading import TLS_CHECK, Reloading
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from tests.testkit.builders.der import with_unknown_version
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.reloading import Agent, check_connect, config
from tests.testkit.traffic.memory_tls import connected

KEYRING = Keyring([bytes(range(32))])
CA = "".join(HttpsCA(KEYRING).pems)
DAY = 86400


@asynccontextmanager
async def serving(clock, keyring=KEYRING, **flags):
    settings = config(**flags)
    held = Reloading(
        settings,
        read=lambda: settings,
        keyring=keyring,
        clock=clock,
        workers=InlineWorkers(),
        check_connect=check_connect,
    )
    agent = Agent(endpoints=[held.endpoints])
    held.start(agent.apply, initialized=lambda: True)
    keeping = asyncio.ensure_future(held.keep_certificate())
    try:
        yield agent
        assert not keeping.done()
    finally:
        keeping.cancel()


def served(agent, ca=CA):
    """Return the certificate that a strict client gets from the listener in force."""
    client = client_context(None, None, ca_pems=[ca])
    client.verify_flags |= ssl.VERIFY_X509_STRICT if ca is CA else 0
    _, ours = connected(agent.endpoints[-1].listeners[-1].tls, client)
    return x509.load_der_x509_certificate(ours.getpeercert(binary_form=True))


def verify(certificate, name, now):
    store = Store([x509.load_pem_x509_certificate(CA.encode())])
    PolicyBuilder().store(store).time(now).build_server_verifier(name).verify(certificate, [])


def test_every_release_derives_the_same_ca():
    assert fingerprint(CA) == "bccece4e515aed9d025544f3e254fe7e595d67f5f90ef16f8275ece5f879897c"


@pytest.mark.slow
async def test_three_years_pass_without_an_invalid_certificate():
    clock, keys = ManualClock(), set()
    async with serving(clock, tls__auto=True) as agent:
        while clock.now() < datetime(2029, 3, 2, tzinfo=UTC):
            clock.set_wall(6.1 * DAY)
            certificate = served(agent)  # from before the server has noticed the date
            for wrong_by in (-23, 0, 82):
                verify(certificate, x509.DNSName("n1"), clock.now() + timedelta(days=wrong_by))
            keys.add(certificate.public_key().public_numbers().x)
            await clock.advance(TLS_CHECK)

    assert len(keys) == len(agent.endpoints) - 1 > 150


@pytest.mark.parametrize("days", [-400, 400])
async def test_the_certificate_follows_a_clock_that_jumps(days):
    clock = ManualClock()
    async with serving(clock, tls__auto=True) as agent:
        await clock.advance(10 * TLS_CHECK)
        assert len(agent.endpoints) == 1
        clock.set_wall(days * DAY)
        with pytest.raises(VerificationError):
            verify(served(agent), x509.DNSName("n1"), clock.now())

        await clock.advance(TLS_CHECK)

        verify(served(agent), x509.DNSName("n1"), clock.now())


async def test_the_certificate_has_the_names_of_the_server_and_of_its_load_balancer():
    clock, names = ManualClock(), ["LB.example.com.", "*.ca.example", "192.0.2.1", "[2001:db8::1]"]
    flags = {"advertise_addr": "ca1.internal", "client_addr": "127.0.0.9"}
    async with serving(clock, tls__auto=True, tls__names=names, **flags) as agent:
        certificate = served(agent)

    for name in ("n1", "ca1.internal", "localhost", "lb.example.com", "a.ca.example"):
        verify(certificate, x509.DNSName(name), clock.now())
    for address in ("127.0.0.1", "::1", "127.0.0.9", "192.0.2.1", "2001:db8::1"):
        verify(certificate, x509.IPAddress(ip_address(address)), clock.now())
    with pytest.raises(VerificationError):
        verify(certificate, x509.DNSName("other.example.com"), clock.now())


async def test_no_other_key_of_the_cluster_can_pose_as_a_server():
    replaced = Keyring([b"o" * 32, bytes(range(32))])
    async with serving(ManualClock(), replaced, tls__auto=True) as agent:
        with pytest.raises(ssl.SSLCertVerificationError):
            served(agent)
    with pytest.raises(ssl.SSLCertVerificationError):
        connected(NodeIdentity(KEYRING, "n1").server_context(), client_context(None, None, ca_pems=[CA]))


def test_the_certificate_is_no_client_certificate_even_where_its_ca_is_trusted():
    pair = HttpsCA(KEYRING).issue(["n1"], ManualClock().now(), SystemEntropy())

    with pytest.raises(ssl.SSLCertVerificationError, match="certificate purpose"):
        connected(server_context(*pair, ca_pems=[CA]), client_context(*pair, ca_pems=[CA]))


def test_the_certificate_is_no_certificate_of_a_peer():
    pair, peer = HttpsCA(KEYRING).issue(["n1"], ManualClock().now(), SystemEntropy()), NodeIdentity(KEYRING, "n2")

    with pytest.raises(ssl.SSLCertVerificationError):
        connected(server_context(*pair, require_client=False), peer.client_context())


async def test_changed_files_are_noticed_once_they_fit(tmp_path):
    ca, clock = WebCA(tmp_path), ManualClock()
    pair, new = ca.issue("old"), ca.issue("new", key_name="ec-256-b")
    async with serving(clock, cert_file=str(pair.cert), key_file=str(pair.key)) as agent:
        new.cert.replace(pair.cert)
        with capture_logs() as lines:
            await clock.advance(5 * TLS_CHECK)
        assert served(agent, ca.file.read_text()).subject.rfc4514_string() == "CN=old"
        assert [(each["event"], "does not match" in each["faults"][0]) for each in lines] == [
            ("the files of HTTPS are not applied", True)
        ]

        new.key.replace(pair.key)
        await clock.advance(5 * TLS_CHECK)

        assert served(agent, ca.file.read_text()).subject.rfc4514_string() == "CN=new"
        assert len(agent.endpoints) == 2


async def test_a_new_file_waits_until_it_is_valid(tmp_path):
    ca, clock = WebCA(tmp_path), ManualClock(datetime(2019, 12, 31, tzinfo=UTC))
    pair = ca.issue("old")
    async with serving(clock, cert_file=str(pair.cert), key_file=str(pair.key)) as agent:
        ca.issue("new").cert.replace(pair.cert)
        await clock.advance(TLS_CHECK)
        assert len(agent.endpoints) == 1

        clock.set_wall(DAY)
        await clock.advance(TLS_CHECK)

        assert served(agent, ca.file.read_text()).subject.rfc4514_string() == "CN=new"


@pytest.mark.parametrize(
    ("flags", "fault"),
    [
        ({"tls__names": ["lb"]}, "tls.names: has no meaning without auto = true"),
        ({"tls__auto": True, "tls__names": ["lb:443"]}, 'tls.names: "lb:443" is not a name'),
        ({"tls__auto": True, "tls__names": ["bücher.example"]}, "is not a name"),
        ({"tls__auto": True, "cert_file": __file__}, "cert_file: is given beside tls { auto = true }"),
        ({"tls__auto": True, "verify_incoming": True}, "verify_incoming: needs ca_file or ca_path"),
        ({"tls__auto": True, "client_addr": "192.0.2.1"}, "any client can read every private key"),
    ],
)
def test_settings_that_do_not_fit_are_refused(flags, fault):
    with pytest.raises(InvalidConfig) as caught:
        config(**flags)

    assert fault in caught.value.detail


@pytest.mark.parametrize(
    ("flags", "servers"),
    [
        ({}, ("127.0.0.1:8501",)),
        ({"client_addr": "192.0.2.1 ::1", "ports__https": 443}, ("192.0.2.1:443",)),
        ({"client_addr": "::", "advertise_addr": "2001:db8::1"}, ("[2001:db8::1]:8501",)),
        ({"ports__https": -1}, ()),
    ],
)
def test_a_single_server_names_an_address_that_hosts_can_reach(flags, servers):
    settings = config(tls__auto=True, http_config__allow_unauthenticated_https=True, **flags)

    assert settings.https_servers() == servers


async def test_a_lost_ca_file_without_effect_stops_no_renewal(tmp_path):
    clock, file = ManualClock(), WebCA(tmp_path).file
    async with serving(clock, tls__auto=True, ca_file=str(file)) as agent:
        file.unlink()
        clock.set_wall(100 * DAY)
        await clock.advance(TLS_CHECK)

        verify(served(agent), x509.DNSName("n1"), clock.now())


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_text(with_unknown_version(file.read_text()))])
async def test_without_its_ca_file_a_server_renews_and_accepts_the_same_clients(tmp_path, damage):
    clock, old, new = ManualClock(), WebCA(tmp_path, "old"), WebCA(tmp_path, "new", key_name="ec-256-b")
    pairs = {"old": old.issue("a"), "new": new.issue("b")}

    def accepted():
        found = set()
        for name, pair in pairs.items():
            client = client_context(pair.cert.read_text(), Secret(pair.key.read_text()), ca_pems=[CA])
            with suppress(ssl.SSLError):
                _, ours = connected(agent.endpoints[-1].listeners[-1].tls, client)
                verify(
                    x509.load_der_x509_certificate(ours.getpeercert(binary_form=True)), x509.DNSName("n1"), clock.now()
                )
                found.add(name)
        return found

    async with serving(clock, tls__auto=True, verify_incoming=True, ca_file=str(old.file)) as agent:
        damage(old.file)
        for _ in range(2):
            clock.set_wall(100 * DAY)
            with capture_logs() as lines:
                await clock.advance(5 * TLS_CHECK)
            assert accepted() == {"old"}
            assert ["ca_file" in each["faults"][0] for each in lines if each["log_level"] == "warning"] == [True]
        assert len(agent.endpoints) == 3

        new.file.replace(old.file)
        await clock.advance(TLS_CHECK)

        assert accepted() == {"new"}


async def test_a_file_in_ca_path_that_is_changed_in_place_is_noticed(tmp_path):
    clock, kept, removed = ManualClock(), WebCA(tmp_path, "a").file, WebCA(tmp_path, "b").file
    async with serving(clock, tls__auto=True, verify_incoming=True, ca_path=str(tmp_path)) as agent:
        removed.write_text("")
        await clock.advance(TLS_CHECK)

        assert [each.client_cas for each in agent.endpoints[1:]] == [(kept.read_text(),)]
