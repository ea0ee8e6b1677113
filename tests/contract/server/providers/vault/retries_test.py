"""Retries of a connection after the status 503."""

from __future__ import annotations

import pytest

from caserver.common.environment import SystemClock
from caserver.server.providers.vault.connection import Connection
from caserver.server.providers.vault.endpoint import VaultServer
from tests.testkit.doubles.scripted import scripted_server


@pytest.mark.parametrize(
    ("said", "statuses"),
    [('{"errors": ["Vault is sealed"]}', [503, 200]), ("upstream reset before headers", [503])],
    ids=["sealed server", "proxy that has lost the answer"],
)
def test_a_write_is_repeated_only_if_a_sealed_server_has_refused_it(said: str, statuses: list[int]) -> None:
    clock = SystemClock()
    with scripted_server() as server:
        server.answers_in_turn(said, status=503)
        connection = Connection.open(VaultServer(f"http://{server.address}"), clock=clock, pool_size=1)

        answer = connection.send(
            "post", "auth/approle/login", {}, namespace="", token=None, ends=clock.monotonic() + 30
        )

    assert (len(server.asked), answer.status) == (len(statuses), statuses[-1])
