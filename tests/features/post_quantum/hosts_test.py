"""Agents and ``Identity`` against a small CA with an ML-DSA root. ``sim/mesh/post_quantum`` has the real servers."""

import asyncio
import http.client
import socket
import ssl
from contextlib import ExitStack, closing

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import pkcs12

from caserver.client import ClientError, Identity
from caserver.client.feed import Feed
from caserver.client.servers import Servers
from caserver.client.spiffe_messages import DiscoveryRequest, DiscoveryResponse, Secret
from caserver.client.workload_api import WorkloadAPI
from caserver.host.workload.process import Agent, Machine
from caserver.pki import tls
from caserver.pki.effect_report import TAG_LENGTH, Obstacle
from caserver.pki.post_quantum import trial
from caserver.pki.post_quantum.library import has_mldsa
from tests.features.post_quantum.rig import key_of
from tests.testkit.client.identities import issuer, shake
from tests.testkit.doubles.fake_ca import GRANTS, LOOPBACK, FakeCA, Refusal, serving
from tests.testkit.doubles.partners import SPIFFE_BUNDLE, Federation
from tests.testkit.host.federated_agent import HurriedClock, listens, running, settings_of, until
from tests.testkit.processes.cluster import wait_for
from tests.testkit.traffic.grpc_client import PREFIX, RawClient

EC, MLDSA = ("ec", 256), ("mldsa", 44)
SDS = "/envoy.service.secret.v3.SecretDiscoveryService/FetchSecrets"
WHY = "the chain of web uses ML-DSA, which OpenSSL 3."

old_openssl = pytest.mark.skipif(has_mldsa(), reason="needs a Python whose OpenSSL lacks ML-DSA")


@pytest.fixture
def ca():
    found = FakeCA()
    found.window = 0
    return found


def grant(ca, key_type="mldsa-44"):
    with ca.changed:
        ca.key_types = {"web": key_type} if key_type else {}
        ca.change_grant("web")


def to_mldsa(ca):
    with ca.changed:
        ca.rotate("mldsa-44")
        grant(ca)


def key_in(source):
    return key_of(leaf.chain_pem) if (leaf := source.identities.leaves.get("web")) else None


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("before", "meanwhile", "wanted"),
    [
        (lambda _: None, to_mldsa, MLDSA),
        (lambda ca: ca.rotate("mldsa-44"), grant, MLDSA),
        (to_mldsa, lambda ca: grant(ca, "mldsa-65"), ("mldsa", 65)),
        (to_mldsa, lambda ca: grant(ca, ""), EC),
        (to_mldsa, lambda ca: (ca.rotate(), grant(ca, "")), EC),
    ],
)
def test_a_change_during_an_order_costs_one_more_order(ca, before, meanwhile, wanted):
    before(ca)
    ca.before_order = lambda: ca.orders or meanwhile(ca)
    with serving(ca) as address, closing(Feed(Servers([address]), ["web"])) as feed:
        wait_for("the granted key", lambda: key_in(feed) == wanted or None)
        asked = sum(GRANTS in each[1] for each in ca.asked)
        ca.change_grant("other")
        ca.await_request(GRANTS, asked + 1)
        feed.catch_up(20)

        assert (len(ca.orders), feed.problem("web")) == (2, "")


def test_a_mesh_without_mldsa_asks_for_no_key_type(ca):
    with serving(ca) as address, closing(Feed(Servers([address]), ["web"])) as feed:
        wait_for("a leaf", lambda: key_in(feed))

    assert not [each for each in ca.asked if GRANTS in each[1]]


async def test_files_and_both_protocols_of_the_socket_deliver_an_mldsa_leaf(ca, tmp_path):
    to_mldsa(ca)
    async with running(ca, tmp_path, directory=f"{tmp_path}/files") as agent:
        leaf = agent.identities.leaves["web"]
        with closing(WorkloadAPI(f"unix://{tmp_path}/web")) as api:
            assert (await asyncio.to_thread(api.wait, 0, 20)).leaves == {"web": leaf}
        with RawClient(tmp_path / "web") as client:
            stream, data = await client.begin(SDS, {}), DiscoveryRequest(resource_names=["default"]).SerializeToString()
            await client.send(stream, PREFIX.pack(False, len(data)) + data, end=True)
            (resource,) = DiscoveryResponse.FromString(await client.message(stream)).resources

    found = Secret.FromString(resource.value).tls_certificate
    assert (key_in(agent), found.certificate_chain.inline_bytes.decode()) == (MLDSA, leaf.chain_pem)
    assert found.private_key.inline_bytes.decode() == leaf.key.reveal()
    assert (tmp_path / "files/combined.pem").read_text() == leaf.key.reveal() + leaf.chain_pem


async def test_single_runs_follow_the_grant_and_a_new_keystore(ca, tmp_path):
    to_mldsa(ca)
    (tmp_path / "password").write_text("changeit")
    with serving(ca) as address:
        for further, wanted in (({}, MLDSA), ({"pkcs12_password_file": f"{tmp_path}/password"}, EC)):
            settings = settings_of({"web": {"directory": f"{tmp_path}/web", **further}}, address)
            agent = Agent(lambda settings=settings: settings, {}, Machine(configure_logs=lambda _: None))

            assert (await agent.run_once(settings), key_of((tmp_path / "web/cert.pem").read_text())) == (0, wanted)

    assert pkcs12.load_pkcs12((tmp_path / "web/keystore.p12").read_bytes(), b"changeit").key
    assert len(ca.orders) == 2


@old_openssl
@pytest.mark.slow
def test_an_identity_without_mldsa_keeps_its_leaf_also_after_a_restart_and_reports_that(ca, tmp_path):
    ca.take_reports()
    (old,) = ca.tags()
    with serving(ca) as address:
        with Identity("web", servers=[address], state_file=tmp_path / "state") as identity:
            web = identity.context(peers="web")
            to_mldsa(ca)
            report = ca.reported(obstacle=Obstacle.OLD_LIBRARY)

            assert (report.path, {*report.roots}) == ((old,), {*ca.tags()})
            assert (WHY in identity.problem, issuer(shake(web, web)[0])) == (True, "CN=root of ec-256")
        with Identity("web", servers=[address], state_file=tmp_path / "state") as identity:
            web = identity.context(peers="web")
            assert (WHY in identity.problem, issuer(shake(web, web)[0])) == (True, "CN=root of ec-256")

            ca.withdraw()
            ca.reported(roots=ca.tags())
            with pytest.raises(ssl.SSLCertVerificationError):  # it does not keep the withdrawn root
                shake(web, web)

            with ca.changed:
                ca.rotate(keep=False)
                grant(ca, "")
            ca.reported(obstacle="", path=ca.tags())
            assert (identity.problem, issuer(shake(web, web)[0])) == ("", "CN=root of ec-384")


@old_openssl
async def test_an_identity_without_mldsa_keeps_the_leaf_from_its_agent(ca, tmp_path):
    async with running(ca, tmp_path, directory=f"{tmp_path}/files"):
        with ExitStack() as stack:
            places = ({"socket": f"unix://{tmp_path}/web"}, {"directory": tmp_path / "files"})
            found = [stack.enter_context(await asyncio.to_thread(Identity, "web", **each)) for each in places]
            to_mldsa(ca)
            await until(lambda: all(WHY in each.problem for each in found))

            assert shake(*(each.context(peers="web") for each in found))
        with pytest.raises(ClientError, match=WHY):
            Identity("web", directory=tmp_path / "files", timeout=0)
        with closing(WorkloadAPI(f"unix://{tmp_path}/web")) as api:
            await asyncio.to_thread(api.wait, 0, 20)
            with pytest.raises(ClientError, match=WHY):
                Identity("web", source=api, timeout=0)


@pytest.mark.slow
@old_openssl
async def test_a_bundle_endpoint_serves_no_bundle_without_the_mldsa_root_and_recovers(ca, tmp_path):
    clock = HurriedClock()
    Federation(ca)
    with socket.create_server((LOOPBACK, 0)) as free:
        port = free.getsockname()[1]

    def get():
        clock.ahead += 1
        with closing(http.client.HTTPSConnection(LOOPBACK, port, context=tls.unverified_context())) as connection:
            connection.request("GET", "/")
            return connection.sock.getpeercert(binary_form=True), connection.getresponse().status

    async with running(ca, tmp_path, clock, bundle_endpoint=f"{LOOPBACK}:{port}") as agent:
        await until(lambda: listens(port))
        first, route, stale = (
            agent.identities.leaves["web"].chain[0],
            ca.routes[SPIFFE_BUNDLE],
            ca.routes[SPIFFE_BUNDLE](),
        )
        assert await asyncio.to_thread(get) == (first, 200)
        to_mldsa(ca)
        await until(lambda: key_in(agent) == MLDSA)
        for answer in (Refusal(409, "an ML-DSA root is listed"), stale):
            ca.routes[SPIFFE_BUNDLE] = lambda *_, answer=answer: answer
            assert await asyncio.to_thread(get) == (first, 503)

        with ca.changed:
            ca.routes[SPIFFE_BUNDLE] = route
            ca.rotate(keep=False)
            grant(ca, "")
        await until(lambda: key_in(agent) == EC and get() == (agent.identities.leaves["web"].chain[0], 200))


def test_an_identity_accepts_a_trial_only_if_its_python_has_mldsa(ca):
    ca.take_reports()
    leaf, trial_id = trial.TrialLeaf("", "", ""), "a" * TAG_LENGTH
    ca.routes[trial.PATH] = lambda *_: msgspec.json.encode(trial.TrialAnswer(trial.Trial("mldsa-65", (leaf,), leaf)))
    ca.headers[trial.HEADER] = trial_id

    with serving(ca) as address, Identity("web", servers=[address]):
        assert ca.reported(trial=trial_id).verdict == ("Accepts" if has_mldsa() else "OldLibrary")


@old_openssl
@pytest.mark.slow
async def test_an_agent_without_mldsa_does_not_blame_the_program_that_it_cannot_check(ca, tmp_path):
    ca.take_reports()
    to_mldsa(ca)
    async with running(ca, tmp_path, directory=f"{tmp_path}/files", check=f"{LOOPBACK}:1"):
        assert await asyncio.to_thread(ca.reported, obstacle=Obstacle.OLD_LIBRARY)
