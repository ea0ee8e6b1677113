"""A whole agent with partners and JWT-SVIDs, as py-spiffe and a client of its bundle endpoint see it."""

from __future__ import annotations

import asyncio
import http.client
import json
import socket
import subprocess
import sys
from contextlib import closing

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.client.runtime import Runtime
from caserver.client.spiffe_messages import (
    JWT_BUNDLES_PATH,
    JWT_SVID_PATH,
    VALIDATE_PATH,
    JWTBundlesResponse,
    JWTSVIDRequest,
)
from caserver.client.spiffe_messages import ValidateJWTSVIDRequest as Validate
from caserver.common.environment import SystemClock
from caserver.errors import InvalidConfig
from caserver.host.workload.process import Agent, Machine
from caserver.pki import tls
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.fake_ca import LOOPBACK, FakeCA, Refusal, serving
from tests.testkit.doubles.partners import BUNDLES, JWT, SPIFFE_BUNDLE, Domain, Federation, TokenKey
from tests.testkit.host.federated_agent import HurriedClock, listens, running, settings_of, until
from tests.testkit.traffic.grpc_client import PREFIX, RawClient
from tests.testkit.waiting import HANG_LIMIT

A, B = Domain("a.example"), Domain("b.example", "ec-521")
WEB, DB = (f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/{name}" for name in ("web", "db"))
HEADER = {"workload.spiffe.io": "true"}
OK, INVALID_ARGUMENT, PERMISSION_DENIED = 0, 3, 7


async def asked(path, question):
    from spiffe import WorkloadApiClient

    def ask():
        with WorkloadApiClient(f"unix://{path}") as client:
            return question(client)

    return await asyncio.to_thread(ask)


async def status(path, method, request=b"", metadata=HEADER):
    data = request if isinstance(request, bytes) else request.SerializeToString()
    with RawClient(path) as client:
        stream = await client.begin(method, metadata)
        await client.send(stream, PREFIX.pack(False, len(data)) + data, end=True)
        return await client.status(stream)


@pytest.fixture
def federation():
    found = Federation(FakeCA())
    found.change(partners={A.name: A.offer("web"), B.name: B.offer("db")}, key=TokenKey())
    return found


async def test_py_spiffe_gets_the_roots_of_its_partners_apart_from_ours(federation, tmp_path):
    async with running(federation.ca, tmp_path) as agent:
        context = await asked(tmp_path / "web", lambda client: client.fetch_x509_context())
        alone = await asked(tmp_path / "web", lambda client: client.fetch_x509_bundles())

    for found in (context.x509_bundle_set, alone):
        roots = {
            str(each.trust_domain): tuple(root.public_bytes(Encoding.DER) for root in each.x509_authorities)
            for each in found.bundles
        }
        assert roots == {TRUST_DOMAIN: agent.identities.bundle.roots, A.name: (A.root,)}


async def test_py_spiffe_gets_and_validates_tokens(federation, tmp_path):
    from spiffe import JwtSvid, TrustDomain

    async with running(federation.ca, tmp_path):
        svid, again = [await asked(tmp_path / "web", lambda client: client.fetch_jwt_svid({"db"})) for _ in range(2)]
        bundles = await asked(tmp_path / "db", lambda client: client.fetch_jwt_bundles())
        valid = await asked(tmp_path / "db", lambda client: client.validate_jwt_svid(svid.token, "db"))

    ours = bundles.get_bundle_for_trust_domain(TrustDomain(TRUST_DOMAIN))
    assert str(JwtSvid.parse_and_validate(svid.token, ours, {"db"}).spiffe_id) == str(valid.spiffe_id) == WEB
    assert {str(each.trust_domain) for each in bundles.bundles} == {TRUST_DOMAIN, B.name}
    assert again.token == svid.token
    assert sum(JWT in each[1] for each in federation.ca.asked) == 1


async def test_an_ordinary_jwt_library_finds_the_key_of_a_token(federation, tmp_path):
    async with running(federation.ca, tmp_path):
        svid = await asked(tmp_path / "web", lambda client: client.fetch_jwt_svid({"db"}))
        with RawClient(tmp_path / "db") as client:
            stream = await client.begin(JWT_BUNDLES_PATH, HEADER)
            await client.send(stream, PREFIX.pack(False, 0), end=True)
            bundles = JWTBundlesResponse.FromString(await client.message(stream)).bundles
    (key_set,) = (each.value for each in bundles if each.key == f"spiffe://{TRUST_DOMAIN}")

    class Keys(jwt.PyJWKClient):
        def fetch_data(self):
            return json.loads(key_set)

    key = Keys("https://unused.test").get_signing_key_from_jwt(svid.token)
    assert jwt.decode(svid.token, key, audience="db")["sub"] == WEB


async def test_without_jwts_py_spiffe_gets_an_empty_set_and_the_reason(tmp_path):
    async with running(Federation(FakeCA()).ca, tmp_path):
        (ours,) = (await asked(tmp_path / "web", lambda client: client.fetch_jwt_bundles())).bundles
        with pytest.raises(Exception, match="JWT-SVIDs are off"):
            await asked(tmp_path / "web", lambda client: client.fetch_jwt_svid({"db"}))

    assert (str(ours.trust_domain), ours.jwt_authorities) == (TRUST_DOMAIN, {})


async def test_the_claims_arrive_as_a_struct(federation, tmp_path):
    from google.protobuf.json_format import MessageToDict
    from spiffe._proto.workload_pb2 import ValidateJWTSVIDResponse

    claims = {"exp": 1 << 32, "extra": {"list": [None, True, "x"]}}
    data = Validate(audience="db", svid=A.jwt.token("spiffe://a.example/db", **claims)).SerializeToString()
    async with running(federation.ca, tmp_path):
        with RawClient(tmp_path / "web") as client:
            stream = await client.begin(VALIDATE_PATH, HEADER)
            await client.send(stream, PREFIX.pack(False, len(data)) + data, end=True)
            answer = ValidateJWTSVIDResponse.FromString(await client.message(stream))

    assert MessageToDict(answer.claims) == {"sub": "spiffe://a.example/db", "aud": "db", **claims}


async def test_each_mistake_has_the_status_of_the_standard(federation, tmp_path):
    deep = json.loads("[" * 95 + "]" * 95)
    cases = [
        (JWT_SVID_PATH, JWTSVIDRequest(audience=["db"], spiffe_id=WEB), OK),
        (JWT_SVID_PATH, JWTSVIDRequest(), INVALID_ARGUMENT),
        (JWT_SVID_PATH, b"\xff", INVALID_ARGUMENT),
        (JWT_SVID_PATH, JWTSVIDRequest(audience=["db"], spiffe_id="web"), INVALID_ARGUMENT),
        (JWT_SVID_PATH, JWTSVIDRequest(audience=["db"], spiffe_id=DB), PERMISSION_DENIED),
        (JWT_SVID_PATH, JWTSVIDRequest(audience=["db"], spiffe_id=WEB.replace("dc1", "dc2")), PERMISSION_DENIED),
        (VALIDATE_PATH, Validate(svid=federation.key.token(DB, "")), INVALID_ARGUMENT),
        (VALIDATE_PATH, Validate(audience="api", svid=federation.key.token(DB)), INVALID_ARGUMENT),
        (VALIDATE_PATH, Validate(audience="db", svid=A.jwt.token(DB)), INVALID_ARGUMENT),
        (VALIDATE_PATH, Validate(audience="db", svid=B.jwt.token("spiffe://b.example/db")), INVALID_ARGUMENT),
    ]
    async with running(federation.ca, tmp_path):
        assert [await status(tmp_path / "web", *each[:2]) for each in cases] == [each[2] for each in cases]
        for method, request in (cases[0][:2], (JWT_BUNDLES_PATH, b""), (VALIDATE_PATH, b"")):
            assert await status(tmp_path / "web", method, request, {}) == INVALID_ARGUMENT
        request = Validate(audience="db", svid=federation.key.token(DB, deep=deep))
        assert await status(tmp_path / "web", VALIDATE_PATH, request) in (OK, INVALID_ARGUMENT)


@pytest.mark.slow
async def test_the_bundle_endpoint_passes_on_only_the_present_bundle(federation, tmp_path):
    ca, clock = federation.ca, HurriedClock()
    with socket.create_server((LOOPBACK, 0)) as free:
        port = free.getsockname()[1]

    def request(method):
        context = tls.client_context(None, None, ca_pems=[agent.identities.bundle.pem], minimum=tls.TLS12)
        context.maximum_version = tls.TLS12
        with closing(http.client.HTTPSConnection(LOOPBACK, port, context=context, timeout=HANG_LIMIT)) as connection:
            connection.request(method, "/any/path")
            leaf, answer = connection.sock.getpeercert(binary_form=True), connection.getresponse()
            return answer.status, answer.headers["Content-Type"], answer.read(), leaf

    async def get(after=1.0, method="GET"):
        clock.ahead += after
        return await asyncio.to_thread(request, method)

    async with running(ca, tmp_path, clock, bundle_endpoint=f"{LOOPBACK}:{port}") as agent:
        await until(lambda: agent.problem("web") == "" and listens(port))
        first = agent.identities.leaves["web"].chain[0]
        expected = 200, "application/json", ca.routes[SPIFFE_BUNDLE](), first
        assert await asyncio.gather(get(0), get(0), get(0)) == [expected] * 3
        assert sum(SPIFFE_BUNDLE in each[1] for each in ca.asked) == 1
        assert (await get(method="PUT"))[0] == 405

        federation.sequence = 0
        assert (await get())[0] == 503

        federation.sequence = 2
        former = [each for each in json.loads(expected[2])["keys"] if "x5c" in each]
        ca.rotate(keep=False)
        await until(lambda: agent.identities.leaves["web"].chain[0] != first)
        assert await get() == (
            200,
            "application/json",
            ca.routes[SPIFFE_BUNDLE](),
            agent.identities.leaves["web"].chain[0],
        )

        present = json.loads(ca.routes[SPIFFE_BUNDLE]())
        ca.routes[SPIFFE_BUNDLE] = lambda *_: json.dumps(present | {"keys": [*former, *present["keys"]]}).encode()
        assert json.loads((await get())[2]) == present

        ca.routes[SPIFFE_BUNDLE] = lambda *_: b'{"spiffe_sequence": 9, "keys": [{"x5c": ["b3RoZXI="]}]}'
        assert (await get())[0] == 503
        ca.refusals[SPIFFE_BUNDLE] = Refusal(500, "no leader")
        assert (await get())[0] == 503
    assert not listens(port)


@pytest.mark.slow
def test_an_agent_without_these_features_loads_no_library_for_them():
    code = "import sys, caserver.host.workload.process, caserver.host.workload.grpc_server; print({'jwt', 'aiohttp'} & {*sys.modules})"

    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


@pytest.mark.parametrize(
    ("address", "flags", "fault"),
    [
        ("8443", {}, "not an address with a port"),
        ("127.0.0.1:8443", {}, "set state_file"),
        ("127.0.0.1:8443", {"state_file": "/state", "metrics_addr": "127.0.0.1:8443"}, "is also metrics_addr"),
    ],
)
def test_a_wrong_bundle_endpoint_is_a_fault(address, flags, fault):
    with pytest.raises(InvalidConfig, match=fault):
        settings_of({"web": {"bundle_endpoint": address}}, **flags)


@pytest.mark.parametrize("fails", [False, True])
async def test_a_single_run_fails_without_the_bundles(federation, tmp_path, fails):
    if fails:
        federation.ca.refusals[BUNDLES] = Refusal(500, "no bundles")
    with serving(federation.ca) as address:
        settings = settings_of({"web": {"directory": str(tmp_path / "web")}}, address)
        agent = Agent(lambda: settings, {}, Machine(Runtime(SystemClock()), configure_logs=lambda _: None))

        assert await agent.run_once(settings) == fails

    assert (tmp_path / "web" / "cert.pem").exists()
    assert (tmp_path / "web" / "federated" / f"{A.name}.pem").exists() != fails
