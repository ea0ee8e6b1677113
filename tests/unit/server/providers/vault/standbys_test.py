"""Retries that make a standby forward a request to the active Vault server."""

from __future__ import annotations

import base64

import pytest

from caserver.common.text.fields import Secret
from caserver.server.providers.vault.answers import MOUNTS_PATH, Answer, parse_answer
from caserver.server.providers.vault.standbys import Request, Standbys

TOKEN = Secret("s.sesame")
READ = Request("list", "pki/keys", token=TOKEN)
WRITE = Request("post", "pki/roles/r", token=TOKEN)
LEAF = Request("post", "pki/issuer/1/sign/r", token=TOKEN)
LOGIN = Request("post", "auth/approle/login")


def routes(*requests: Request, status: int = 200, cluster: str = "c1") -> list[str]:
    """Return which server was asked each time, if all requests get this status."""
    asked = []

    def exchange(request: Request) -> Answer:
        if request.path == MOUNTS_PATH:
            asked.append("probe")
            return Answer(200, cluster=cluster)
        asked.append("active" if "X-Vault-Index" in request.headers else "any")
        return Answer(status, cluster=cluster if status == 200 else "")

    standbys = Standbys()
    for request in requests:
        standbys.ask(request, exchange)
    return asked


def test_only_the_first_read_is_sent_twice() -> None:
    assert routes(READ, READ, WRITE, LOGIN, LEAF) == ["any", "active", "active", "active", "active", "any"]


def test_the_server_that_we_reach_reports_its_own_health() -> None:
    assert routes(WRITE, Request("get", "sys/health?standbyok=true", token=TOKEN)) == ["any", "any"]


def test_only_the_active_server_refuses_a_leaf() -> None:
    assert routes(LEAF, LEAF, status=400) == ["any", "probe", "active", "any", "active"]


@pytest.mark.parametrize(("sent", "status"), [(WRITE, 200), (WRITE, 500), (LOGIN, 200), (LOGIN, 400)])
def test_a_request_that_may_have_had_an_effect_is_not_repeated(sent: Request, status: int) -> None:
    assert routes(sent, status=status) == ["any"]


def test_a_vault_that_sends_no_index_gets_none() -> None:
    assert routes(READ, LEAF, cluster="") == ["any", "any"]
    assert routes(READ, LEAF, status=403, cluster="") == ["any", "probe", "any"]


@pytest.mark.parametrize("index", [b"v1:c1:7:0:ab", b'{"cluster":"c1","value":"0/16B"}', b"[]", b"\xff"])
def test_an_index_in_another_form_is_ignored(index: bytes) -> None:
    for header in (base64.b64encode(index).decode(), index.decode("latin-1")):
        assert parse_answer(204, "", b"", header).cluster == ""
