"""Requests, errors, tokens and logins of a Vault session."""

from __future__ import annotations

import asyncio
import base64
import json
import socketserver
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import Self

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from caserver.common.environment import Clock, SystemClock
from caserver.common.text.fields import Secret
from caserver.common.workers import ThreadWorkers
from caserver.errors import ProviderRefused, ProviderUnavailable
from caserver.server.providers.vault.endpoint import Login, VaultServer
from caserver.server.providers.vault.lockout import Lockout
from caserver.server.providers.vault.session import LOGIN_PAUSE, VaultSession
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import LOOPBACK, free_ports
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import now
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.in_process import SteppedClock

SESAME = "s.sesame"


@asynccontextmanager
async def session(
    endpoint: VaultServer, *, threads: int = 2, clock: Clock | None = None
) -> AsyncIterator[VaultSession]:
    workers, clock = ThreadWorkers(threads), clock or SystemClock()
    try:
        yield VaultSession(endpoint, Lockout(clock), clock=clock, workers=workers, pool_size=threads)
    finally:
        workers.close()


class FixedServer:
    """A server with a fixed reply that records the requests; None never replies."""

    def __init__(self, reply: bytes | None) -> None:
        self.seen = b""
        self._ends = threading.Event()
        impostor = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while (line := self.rfile.readline()) not in (b"", b"\r\n"):
                    impostor.seen += line
                if reply is None:
                    impostor._ends.wait(30)
                else:
                    self.wfile.write(reply)

        self._server = socketserver.ThreadingTCPServer((LOOPBACK, 0), Handler)
        self._server.daemon_threads = True

    @property
    def address(self) -> str:
        return f"http://{LOOPBACK}:{self._server.server_address[1]}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ends.set()
        self._server.shutdown()
        self._server.server_close()


def http(status: str, body: str = "", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", "Connection: close", *headers, "", body]
    return "\r\n".join(lines).encode()


def json_reply(status: str, body: str) -> bytes:
    return http(status, body, "Content-Type: application/json")


async def failure(endpoint: VaultServer, *, deadline: float = 10.0) -> str:
    async with session(endpoint) as opened:
        with pytest.raises(ProviderUnavailable) as caught:
            await opened.call("get", "sys/mounts/x", deadline=deadline)
    assert SESAME not in caught.value.detail
    assert caught.value.__cause__ is None
    assert endpoint.address in caught.value.detail
    return caught.value.detail


async def test_an_answer_contains_data_and_hides_it_in_repr(openbao: Server) -> None:
    async with session(VaultServer(openbao.address, token=Secret(openbao.token))) as opened:
        answer = await opened.call("get", "auth/token/lookup-self")
        assert answer.ok
        assert answer.data["id"] == openbao.token
        assert openbao.token not in repr(answer)


async def test_a_refusal_is_an_answer_with_the_words_of_the_server(openbao: Server) -> None:
    async with session(VaultServer(openbao.address, token=Secret(openbao.token))) as opened:
        answer = await opened.call("get", f"sys/mounts/{unique('nothing')}")
        assert (answer.ok, answer.says("no secret engine mount at")) == (False, True)
        answer = await opened.call("get", "sys/mounts", namespace="nowhere")
        assert answer.says("namespace not found")
    async with session(VaultServer(openbao.address, token=Secret(SESAME))) as opened:
        assert (await opened.call("get", "sys/mounts")).denied


async def test_each_request_uses_its_namespace(openbao: Server) -> None:
    name = unique("team")
    openbao.ask("POST", f"sys/namespaces/{name}", {})
    openbao.mount("only-here", namespace=name)
    async with session(VaultServer(openbao.address, token=Secret(openbao.token))) as opened:
        calls = [opened.call("get", "sys/mounts/only-here", namespace=where) for where in ("", name) * 10]
        assert [answer.ok for answer in await asyncio.gather(*calls)] == [False, True] * 10


async def test_a_refused_connection() -> None:
    (port,) = free_ports(1)
    error = await failure(VaultServer(f"http://{LOOPBACK}:{port}", token=Secret(SESAME)))
    assert "cannot be reached: Connection refused; check that Vault runs at" in error


async def test_an_unknown_host_name() -> None:
    error = await failure(VaultServer("http://vault.invalid:8200", token=Secret(SESAME)))
    assert "does not resolve" in error


async def test_a_silent_server_takes_only_the_deadline() -> None:
    with FixedServer(None) as silent:
        error = await failure(VaultServer(silent.address, token=Secret(SESAME)), deadline=0.2)
        assert "did not answer within 0.2 s" in error


async def test_the_deadline_includes_the_wait_for_a_thread() -> None:
    with FixedServer(None) as silent:
        async with session(VaultServer(silent.address, token=Secret(SESAME)), threads=1) as opened:
            calls = [opened.call("get", "x", deadline=0.3) for _ in range(5)]
            results = await asyncio.gather(*calls, return_exceptions=True)
        assert all(isinstance(result, ProviderUnavailable) for result in results)


@pytest.mark.parametrize("status", ["301 Moved", "302 Found", "307 Temporary Redirect", "308 Permanent Redirect"])
async def test_redirects_are_not_followed(status: str) -> None:
    with FixedServer(http("200 OK")) as elsewhere:
        location = f"Location: {elsewhere.address}/v1/sys/mounts/x"
        with FixedServer(http(status, "", location)) as first:
            error = await failure(VaultServer(first.address, token=Secret(SESAME)))
        assert "which is not followed" in error
        assert elsewhere.seen == b""


@pytest.mark.parametrize(
    "reply",
    [
        json_reply("500 Error", '{"errors": ["the token is s.sesame"]}'),
        http("500 Error", "the token is s.sesame"),
        json_reply("502 Bad", "not json s.sesame"),
        http("429 Slow", "s.sesame"),
        b"s.sesame is no HTTP\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\ns.sesame",
        b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 8\r\nConnection: close\r\n\r\ns.sesame",
    ],
    ids=["errors", "text", "broken json", "rate limit", "no http", "cut off", "broken gzip"],
)
async def test_errors_never_contain_the_token(reply: bytes) -> None:
    with FixedServer(reply) as server:
        await failure(VaultServer(server.address, token=Secret(SESAME)))


async def test_refusals_never_contain_the_token() -> None:
    with FixedServer(json_reply("400 Bad", '{"errors": ["s.sesame"]}')) as server:
        async with session(VaultServer(server.address, token=Secret(SESAME))) as opened:
            answer = await opened.call("get", "x")
    assert answer.status == 400
    assert SESAME not in repr(answer) + answer.reason


async def test_tls_to_a_plain_port(openbao: Server) -> None:
    error = await failure(VaultServer(openbao.address.replace("http:", "https:"), token=Secret(SESAME)))
    assert "failed in the TLS handshake" in error


async def test_the_environment_is_ignored(openbao: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY", "VAULT_ADDR"):
        monkeypatch.setenv(name, "http://127.0.0.1:9")
    monkeypatch.setenv("VAULT_TOKEN", "s.environment")
    monkeypatch.setenv("VAULT_NAMESPACE", "environment")
    async with session(VaultServer(openbao.address, token=Secret(openbao.token))) as opened:
        assert (await opened.call("get", "auth/token/lookup-self")).data["id"] == openbao.token


def approle(server: Server, **options: object) -> tuple[Login, str]:
    """Create an AppRole login and return it with the path of its role."""
    mount = unique("approle")
    server.ask("POST", f"sys/auth/{mount}", {"type": "approle"})
    path = f"auth/{mount}/role/ca"
    server.ask("POST", path, {"token_policies": ["default"], "token_ttl": "1h", **options})
    role_id = server.ask("GET", f"{path}/role-id")["role_id"]
    secret_id = server.ask("POST", f"{path}/secret-id", {})["secret_id"]
    return Login("approle", mount, (("role_id", Secret(role_id)), ("secret_id", Secret(secret_id)))), path


@both_programs
async def test_a_login_returns_a_token_and_its_lease(vault_server: Server) -> None:
    login, _ = approle(vault_server)
    async with session(VaultServer(vault_server.address, login=login)) as opened:
        assert (await opened.look_up_token()).ok
        assert opened.lease is not None
        assert (opened.lease.renewable, 3500 < opened.lease.ttl <= 3600) == (True, True)


@both_programs
async def test_a_revoked_token_is_replaced_by_one_login(vault_server: Server) -> None:
    login, _ = approle(vault_server)
    clock = SteppedClock()
    async with session(VaultServer(vault_server.address, login=login), clock=clock) as opened:
        first = (await opened.call("get", "auth/token/lookup-self")).data["id"]
        clock.step(timedelta(seconds=LOGIN_PAUSE))
        vault_server.ask("POST", "auth/token/revoke", {"token": first})
        answers = await asyncio.gather(*(opened.call("get", "auth/token/lookup-self") for _ in range(6)))
        assert all(answer.ok for answer in answers)
        assert len({answer.data["id"] for answer in answers} - {first}) == 1


async def test_a_missing_permission_does_not_cause_repeated_logins(openbao: Server) -> None:
    login, path = approle(openbao)
    openbao.ask("POST", path, {"secret_id_num_uses": 0, "token_num_uses": 0})
    async with session(VaultServer(openbao.address, login=login)) as opened:
        tokens = set()
        for _ in range(5):
            assert (await opened.call("get", "sys/mounts")).denied
            tokens.add((await opened.call("get", "auth/token/lookup-self")).data["id"])
        assert len(tokens) == 1


@both_programs
async def test_a_refused_login_names_the_path_and_no_secret(vault_server: Server) -> None:
    login, _ = approle(vault_server)
    wrong = Login(login.type, login.mount_path, (login.params[0], ("secret_id", Secret(SESAME))))
    async with session(VaultServer(vault_server.address, login=wrong)) as opened:
        with pytest.raises(ProviderRefused) as caught:
            await opened.look_up_token()
    assert f"auth/{login.mount_path}" in caught.value.detail
    assert SESAME not in caught.value.detail


async def test_a_server_that_fails_has_not_refused_the_login() -> None:
    login = Login("approle", "approle", (("role_id", Secret("ca")), ("secret_id", Secret(SESAME))))
    with FixedServer(json_reply("503 Unavailable", '{"errors": ["Vault is sealed"]}')) as server:
        assert "is sealed; unseal Vault" in await failure(VaultServer(server.address, login=login))


@pytest.mark.slow
@both_programs
async def test_a_userpass_login(vault_server: Server) -> None:
    mount = unique("userpass")
    vault_server.ask("POST", f"sys/auth/{mount}", {"type": "userpass"})
    vault_server.ask("POST", f"auth/{mount}/users/ca", {"password": SESAME, "token_policies": ["default"]})
    login = Login("userpass", mount, (("password", Secret(SESAME)), ("username", Secret("ca"))))
    async with session(VaultServer(vault_server.address, login=login)) as opened:
        assert (await opened.look_up_token()).ok


def signed_jwt(**claims: object) -> str:
    """Create a JWT signed with ES256."""

    def encoded(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).rstrip(b"=").decode()

    head = encoded(b'{"alg": "ES256", "typ": "JWT"}')
    text = f"{head}.{encoded(json.dumps(claims).encode())}"
    key = private_key("ec-256")
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    der = key.sign(text.encode(), ec.ECDSA(hashes.SHA256()))
    r, s = decode_dss_signature(der)
    return f"{text}.{encoded(r.to_bytes(32, 'big') + s.to_bytes(32, 'big'))}"


@both_programs
async def test_a_jwt_file_is_read_for_each_login(vault_server: Server, tmp_path: Path) -> None:
    mount = unique("jwt")
    vault_server.ask("POST", f"sys/auth/{mount}", {"type": "jwt"})
    public = private_key("ec-256").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    vault_server.ask("POST", f"auth/{mount}/config", {"jwt_validation_pubkeys": [public]})
    role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": ["mesh"], "token_policies": ["default"]}
    vault_server.ask("POST", f"auth/{mount}/role/ca", role)
    file = tmp_path / "token"
    file.write_text("no token yet")
    login = Login("jwt", mount, (("role", Secret("ca")),), (("jwt", file),))
    clock = SteppedClock()
    async with session(VaultServer(vault_server.address, login=login), clock=clock) as opened:
        with pytest.raises(ProviderRefused, match=f"refused the jwt login at auth/{mount}.*{file} has no JWT"):
            await opened.look_up_token()
        at = int(now().timestamp())
        file.write_text(f"{signed_jwt(sub='ca', aud='mesh', iat=at, nbf=at, exp=at + 600)}\n")
        clock.step(timedelta(seconds=LOGIN_PAUSE))
        assert (await opened.look_up_token()).ok
        file.write_text(json.dumps({"value": file.read_text()}))
        await opened.log_in()
