"""The string of a partner is replaced, as the manual says, while the services of both clusters call each other."""

import socket
import threading
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from caserver.cli import main
from caserver.client import Identity
from tests.testkit.doubles.scripted_tcp import serving
from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import wait_for
from tests.testkit.traffic.callers import HTTP, Callers, converse, wait_until_accepted
from tests.testkit.trials.planted import DOMAIN, PARTNERS, with_https

WEB, DB = "spiffe://us.example/ns/default/dc/dc1/svc/web", f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/db"
HANDSHAKES = 10  # in each direction, around each replacement


def served(stack, tls):
    def answer(connection: socket.socket, _: threading.Event) -> None:
        with suppress(OSError), tls.wrap_socket(connection, server_side=True) as secure:
            secure.recv(len(HTTP.ask))
            secure.sendall(HTTP.answer)

    return int(stack.enter_context(serving(answer)).rpartition(":")[2])


def is_refused(exchange):
    with suppress(OSError):
        exchange()
        return None
    return True


def test_a_fresh_string_ends_the_impostor_and_breaks_no_connection(tmp_path):
    ((add, _),) = blocks("reference/partners.md#after-a-theft")
    with ExitStack() as stack:
        names = ("us", "us.example"), ("eu", DOMAIN), ("impostor", DOMAIN)
        us, eu, impostor = (stack.enter_context(with_https(tmp_path / name, domain)) for name, domain in names)
        for cluster, other, service in ((us, impostor, "web"), (eu, us, "db"), (impostor, us, "db")):
            wanted = {"String": other.get(PARTNERS).json()["String"], "Services": [service]}
            assert cluster.put(PARTNERS, wanted).status == 200
        (tmp_path / "eu.partner").write_text(eu.get(PARTNERS).json()["String"])
        web, db, forged = (
            stack.enter_context(Identity(own, servers=[server.url])).context(peers=peer)
            for own, server, peer in ((WEB, us, DB), (DB, eu, WEB), (DB, impostor, WEB))
        )
        at_web, at_db = served(stack, web), served(stack, db)
        exchanges = {"in": partial(converse, at_web, tls=db), "out": partial(converse, at_db, tls=web)}
        wait_until_accepted(thief := partial(converse, at_web, tls=forged))

        def replace():
            assert main(add.replace("@", f"@{tmp_path}/").split()[1:], {"CONSUL_HTTP_ADDR": us.url}) == 0

        replace()
        wait_until_accepted(exchanges["in"])
        assert is_refused(thief)

        with Callers(exchanges, pause=0.005) as callers:
            for _ in range(3):
                replace()
                wanted = max(callers.counts().values()) + HANDSHAKES
                wait_for("handshakes", lambda wanted=wanted: min(callers.counts().values()) >= wanted or None)
        assert callers.errors == {"in": [], "out": []}


def test_an_identity_needs_the_id_of_a_service(tmp_path):
    with pytest.raises(ValueError, match="not the SPIFFE ID of a service"):
        Identity("spiffe://us.example/web", directory=tmp_path)
