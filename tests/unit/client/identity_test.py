"""TLS contexts of an identity: they renew themselves, and refuse every peer that was not named."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import threading
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from ssl import PEM_cert_to_DER_cert

import pytest
from msgspec.structs import replace

from caserver.client import ClientError, Identity
from caserver.client.identity import CONTEXT_SECONDS, PeerContext
from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_everyone
from caserver.host.workload.grpc_server import serve
from caserver.pki import tls
from tests.testkit.builders import mesh
from tests.testkit.client.identities import (
    BOTH,
    NEW_NAME,
    OLD,
    OLD_NAME,
    ONLY_NEW,
    ONLY_OLD,
    START,
    Published,
    issuer,
    leaf,
    shake,
)
from tests.testkit.doubles.fake_ca import SIGN, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.identities import Host
from tests.testkit.processes.cluster import wait_for


def context(service: str, peer: str = "", **options: bool) -> tuple[Published, ssl.SSLContext]:
    source = Published(leaf(service))
    return source, Identity(service, source=source).context(peers=[peer] if peer else (), **options)


def test_one_context_serves_and_connects() -> None:
    _, web = context("web", any_service=True)

    client, server = shake(web, web)

    assert (client.server_side, server.server_side) == (False, True)
    client.write(b"hello")
    assert server.read() == b"hello"


@pytest.mark.parametrize("options", [{}, {"peers": ()}, {"peers": ["api"], "any_service": True}])
def test_a_context_needs_its_peers_or_an_explicit_yes_to_every_service(options: dict[str, object]) -> None:
    with pytest.raises(ValueError, match="name the services"):
        Identity("web", source=Published(leaf("web"))).context(**options)  # type: ignore[arg-type]


def test_one_name_may_be_given_without_a_list() -> None:
    web = Identity("web", source=Published(leaf("web"))).context(peers="api")
    _, api = context("api", "web")

    assert shake(api, web)


def test_a_client_refuses_another_service() -> None:
    (_, shop), (_, web) = context("shop", "db"), context("web", "shop")

    with pytest.raises(ssl.SSLCertVerificationError, match=r"shop expects db, but the peer is spiffe://.*/svc/web"):
        shake(shop, web)


def test_a_server_refuses_another_service_and_logs_its_name(caplog: pytest.LogCaptureFixture) -> None:
    (_, other), (_, web) = context("other", "web"), context("web", "shop")

    with pytest.raises(ssl.SSLCertVerificationError, match=r"/svc/other"):
        shake(other, web)

    assert "refused a client: web expects shop, but the peer is spiffe://" in caplog.text


@pytest.mark.parametrize("uri", ["spiffe://other.consul/ns/default/dc/dc1/svc/api", "https://api"])
def test_another_trust_domain_is_refused(uri: str) -> None:
    template = replace(mesh.order("api", start=START), spiffe_uri=uri)
    foreign = replace(leaf("api"), chain=(PEM_cert_to_DER_cert(mesh.leaf(OLD, "ec-256", template)),))
    web = Identity("web", source=Published(leaf("web"))).context(any_service=True)
    api = Identity("api", source=Published(foreign)).context(any_service=True)

    with pytest.raises(ssl.SSLCertVerificationError, match=r"another trust domain|must have 'spiffe' scheme"):
        shake(api, web)


def test_an_expired_leaf_is_refused() -> None:
    (source, web), (_, shop) = context("web", "shop"), context("shop", "web")
    source.publish(leaf("web", start=START - timedelta(days=4)))

    with pytest.raises(ssl.SSLCertVerificationError, match="certificate has expired"):
        shake(shop, web)


def test_a_rotation_breaks_no_handshake() -> None:
    (shop_source, shop), (web_source, web) = context("shop", "web"), context("web", "shop")
    steps = [
        lambda: web_source.publish(bundle=BOTH),
        lambda: web_source.publish(leaf("web", new=True)),  # shop knows only the old root
        lambda: shop_source.publish(bundle=BOTH),
        lambda: shop_source.publish(leaf("shop", new=True)),
    ]

    seen = []
    for step in steps:
        step()
        for client, server in ((shop, web), (web, shop)):
            seen.append(tuple(map(issuer, shake(client, server))))

    old, new = OLD_NAME, NEW_NAME
    assert seen == [(old, old), (old, old), (new, old), (old, new), (new, old), (old, new), (new, new), (new, new)]


def test_a_removed_root_is_no_longer_trusted() -> None:
    (_, shop), (source, web) = context("shop", "web"), context("web", "shop")
    assert shake(shop, web)
    source.publish(leaf("web", new=True), bundle=ONLY_NEW)

    with pytest.raises(ssl.SSLCertVerificationError):
        shake(shop, web)


def test_a_listener_uses_new_certificates_and_keeps_open_connections() -> None:
    (_, shop), (source, web) = context("shop", "web"), context("web", "shop")
    with web.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as listener:

        def connect() -> tuple[ssl.SSLSocket, socket.socket]:
            accepted: list[socket.socket] = []
            accepting = threading.Thread(target=lambda: accepted.append(listener.accept()[0]))
            accepting.start()
            client = shop.wrap_socket(socket.create_connection(listener.getsockname()))
            accepting.join()
            return client, accepted[0]

        before = connect()
        source.publish(leaf("web", new=True), bundle=BOTH)
        after = connect()

    for (client, server), name in ((before, OLD_NAME), (after, NEW_NAME)):
        with client, server:
            client.sendall(b"ping")
            assert (server.recv(4), issuer(client)) == (b"ping", name)


def test_a_socket_passes_no_byte_before_the_peer_is_accepted() -> None:
    """Servers such as gunicorn leave the handshake to the first read."""
    (_, other), (_, web) = context("other", "web"), context("web", "shop")
    left, right = socket.socketpair()
    with (
        other.wrap_socket(left, do_handshake_on_connect=False) as client,
        web.wrap_socket(right, server_side=True, do_handshake_on_connect=False) as server,
    ):
        shaking = threading.Thread(target=client.do_handshake)
        shaking.start()
        for use in (lambda: server.recv(6), lambda: server.send(b"x"), lambda: server.write(b"x")):
            with pytest.raises(ssl.SSLCertVerificationError, match="/svc/other"):
                use()
        shaking.join()


@pytest.mark.parametrize("use", [lambda server: server.read(), lambda server: server.write(b"x")])
def test_buffers_pass_no_byte_before_the_peer_is_accepted(use: Callable[[ssl.SSLObject], object]) -> None:
    (_, other), (_, web) = context("other", "web"), context("web", "shop")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = other.wrap_bio(to_client, to_server), web.wrap_bio(to_server, to_client, server_side=True)
    for step in (client.do_handshake, lambda: use(server), client.do_handshake):
        with contextlib.suppress(ssl.SSLWantReadError):
            step()

    with pytest.raises(ssl.SSLCertVerificationError, match="/svc/other"):
        use(server)


def test_no_session_can_be_resumed() -> None:
    """It would skip the verification of the peer."""
    (_, shop), (_, web) = context("shop", "web"), context("web", "shop")
    client, server = shake(shop, web)
    server.write(b"x")
    client.read()

    assert client.session is None or not client.session.has_ticket


def test_a_session_of_tls_1_2_can_be_resumed_only_for_minutes() -> None:
    clock, (source, _), shop = ManualClock(), context("web", "shop"), leaf("shop")
    web = PeerContext("web", lambda: source.identities, frozenset({"shop"}), clock)
    client = tls.client_context(shop.chain_pem, shop.key, ca_pems=[ONLY_OLD.pem], minimum=tls.TLS12)
    client.maximum_version = tls.TLS12
    first = shake(client, web)[0].session
    clock.jump(CONTEXT_SECONDS)

    assert not shake(client, web, first)[0].session_reused


def test_alpn_applies_to_both_sides() -> None:
    (_, shop), (_, web) = context("shop", "web"), context("web", "shop")
    shop.set_alpn_protocols(["h2", "http/1.1"])
    web.set_alpn_protocols(["http/1.1"])

    assert [each.selected_alpn_protocol() for each in shake(shop, web)] == ["http/1.1"] * 2


def test_an_identity_waits_for_its_first_certificate() -> None:
    source = Published()
    threading.Timer(0, lambda: source.publish(leaf("web"))).start()

    with Identity("web", source=source) as identity:
        assert identity.context(peers="api")
    assert source.closed


@pytest.mark.parametrize("variable", ["CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"])
def test_the_environment_names_server_and_token(variable: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret\n")
    monkeypatch.setenv(variable, str(tmp_path / "token") if variable.endswith("FILE") else "secret")
    ca = FakeCA()
    with serving(ca) as address:
        monkeypatch.setenv("CONSUL_HTTP_ADDR", address)
        with Identity("web") as identity:
            web = identity.context(any_service=True)
            assert shake(web, web)

    assert {token for method, _, token in ca.asked if method == "PUT"} == {"secret"}


@pytest.mark.parametrize("named_by", ["argument", "environment"])
async def test_an_identity_comes_from_the_workload_agent(
    named_by: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "workload.sock"
    monkeypatch.setenv("SPIFFE_ENDPOINT_SOCKET", f"unix://{path}" if named_by == "environment" else "unix:///nowhere")
    agent = await serve(Host("web"), ServedSocket(UnixSocket(path), of_everyone("web")))

    identity = await asyncio.to_thread(Identity, "web", socket=f"unix://{path}" if named_by == "argument" else "")

    web = identity.context(peers="web")
    assert shake(web, web)
    identity.close()
    await agent.close()


def test_an_identity_without_a_certificate_says_why() -> None:
    source = Published(leaf("api"))

    with pytest.raises(ClientError, match="no certificate for service web within 0 seconds: no server answers"):
        Identity("web", source=source, timeout=0)
    assert source.closed


def test_a_withdrawn_identity_ends_new_connections() -> None:
    (source, web), (_, shop) = context("web", "shop"), context("shop", "web")
    source.identities = replace(source.identities, version=9, leaves={})

    with pytest.raises(ssl.SSLError, match="no certificate for service web any more"):
        shake(shop, web)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_process_must_make_its_own_identity() -> None:
    """Otherwise a server that forks workers would fail days later, when the certificate expires."""
    identity = Identity("web", source=Published(leaf("web")))
    child = os.fork()
    if child == 0:
        try:
            web = identity.context(any_service=True)
            shake(web, web)
        except RuntimeError:
            os._exit(7)
        finally:
            os._exit(1)

    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_a_state_file_keeps_the_identity_until_another_trust_domain_is_named(tmp_path: Path) -> None:
    state = tmp_path / "state"
    with serving(FakeCA()) as address, Identity("web", servers=[address], state_file=state) as first:
        peer = first.context(any_service=True)
    assert state.stat().st_mode & 0o777 == 0o600
    with serving(ca := FakeCA(trust_domain="new.consul")) as address:
        with Identity("web", servers=[address], state_file=state) as second:
            assert 'trust_domain = "new.consul"' in wait_for("the problem", lambda: second.problem or None)
            assert shake(second.context(any_service=True), peer)
        ca.refusals[SIGN], saved = Refusal(403, "ACL not found"), state.read_text()
        with pytest.raises(ClientError, match="no certificate"):
            Identity("web", servers=[address], state_file=state, trust_domain="new.consul", timeout=0.5)
        assert state.read_text() == saved
        ca.refusals.clear()
        with Identity("web", servers=[address], state_file=state, trust_domain="new.consul"):
            wait_for("the new leaf", lambda: "spiffe://new.consul" in state.read_text() or None)


def test_a_start_from_the_state_file_first_learns_of_a_withdrawal(tmp_path):
    """A short program would otherwise never learn of it."""
    ca, state = FakeCA(), tmp_path / "state"
    with serving(ca) as address:
        with Identity("web", servers=[address], state_file=state) as first:
            withdrawn = first.context(any_service=True)
        ca.rotate(keep=False)
        ca.delay = 0.05

        Identity("web", servers=[address], state_file=state).close()

    with Identity("web", servers=[address], state_file=state) as second:  # no server answers
        context = second.context(any_service=True)
        assert shake(context, context)
        with pytest.raises(ssl.SSLError):
            shake(context, withdrawn)
