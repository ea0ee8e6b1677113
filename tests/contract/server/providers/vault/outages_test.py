"""An error of Vault names a cause only if the answers show it."""

from __future__ import annotations

import json
import socket
import threading

import pytest

from caserver.common.environment import InlineWorkers, SystemClock
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.server.providers.vault.endpoint import VaultServer
from caserver.server.providers.vault.lockout import Lockout
from caserver.server.providers.vault.session import VaultSession
from tests.testkit.doubles.scripted_tcp import read_request, serving

PAGE = "<html><body><h1>No server is available to handle this request.</h1></body></html>"
ACTIVE = 200, {"initialized": True, "sealed": False, "standby": False}
STANDBY = 200, {"initialized": True, "sealed": False, "standby": True}
SEALED = 503, {"initialized": True, "sealed": True, "standby": True}
EMPTY = 501, {"initialized": False, "sealed": True, "standby": True}
FAILS = 500, {"errors": ["internal error"]}
REVOKED = 500, {"errors": ["requested usage issuing-certificates for issuer [id:1] but only had usage read-only"]}
DENIED = 403, {"errors": ["permission denied"]}


async def ask(reply, health, path=""):
    """Return the answer or the error for one request. Each reply is a status and a body."""

    def script(connection: socket.socket, _: threading.Event) -> None:
        status, body = health if b"/sys/health" in read_request(connection) else reply
        kind, text = ("text/html", body) if isinstance(body, str) else ("application/json", json.dumps(body))
        head = f"HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\nContent-Length: {len(text)}\r\nConnection: close"
        connection.sendall(f"{head}\r\n\r\n{text}".encode())

    with serving(script) as address:
        clock, endpoint = SystemClock(), VaultServer(address + path, token=Secret("s.sesame"))
        session = VaultSession(endpoint, Lockout(clock), clock=clock, workers=InlineWorkers(), pool_size=1)
        try:
            return await session.call("get", "pki/issuers")
        except CaserverError as exc:
            return exc.bare_detail.replace(address, "URL"), str(exc.remedy).replace(address, "URL")


@pytest.mark.parametrize(
    ("reply", "health", "cause", "repair"),
    [
        ((503, {"errors": ["Vault is sealed"]}), SEALED, "is sealed", "unseal Vault at URL"),
        ((503, {"errors": ["Vault is sealed"]}), EMPTY, "is not initialized", "check that URL leads to the right"),
        ((503, PAGE), (503, PAGE), "failed with status 503, in an answer that is not Vault's own", "check that Vault runs"),
        ((501, PAGE), (501, PAGE), "failed with status 501, in an answer that is not Vault's own", "check that Vault runs"),
        (FAILS, ACTIVE, "failed with status 500", "read the log of Vault at URL"),
        (REVOKED, ACTIVE, "has an issuer that may not sign: it is revoked, or lacks the usage issuing-certificates", "if it is the"),
        (FAILS, STANDBY, "failed with status 500", "check that the cluster of Vault at URL has a quorum"),
        ((429, {"errors": ["rate limit quota exceeded"]}), ACTIVE, "refuses requests: its rate limit is reached", "raise"),
        ((429, PAGE), ACTIVE, "refuses requests with status 429", "read the logs"),
        ((301, ""), ACTIVE, "redirects (301), which is not followed", "use the address"),
    ],
)  # fmt: skip
async def test_a_failure_has_the_cause_that_the_answers_show(reply, health, cause, repair):
    reason, remedy = await ask(reply, health)

    assert reason == f"Vault at URL {cause}"
    assert remedy.startswith(repair)


@pytest.mark.parametrize(
    ("reply", "health", "path", "repair"),
    [
        ((200, PAGE), (200, PAGE), "/ui", "use the address URL, without the path"),
        (DENIED, DENIED, "/v1", "use the address URL, without the path"),
        ((404, PAGE), (404, PAGE), "", "check that URL leads to Vault"),
        ((403, PAGE), ACTIVE, "", "check that URL leads to Vault"),
    ],
    ids=["web UI", "prefix of the API", "no deleted issuer", "no revoked token"],
)
async def test_the_answer_of_another_program_is_no_verdict_of_vault(reply, health, path, repair):
    reason, remedy = await ask(reply, health, path)

    assert reason.startswith(f"Address: URL{path} does not answer as Vault's API")
    assert remedy.startswith(repair)


async def test_a_proxy_may_replace_the_text_of_a_refusal():
    assert (await ask((404, PAGE), ACTIVE)).status == 404
