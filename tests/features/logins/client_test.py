"""Credentials that log in and renew their token."""

from __future__ import annotations

import threading
from email.message import Message
from pathlib import Path

import pytest

from caserver.client import Answer, ClientError, UnexpectedResponse
from caserver.client.login import AuthMethodLogin, HostLogin, Login
from caserver.common.text.fields import Secret
from tests.testkit.client.logins import LIFE, Cluster, Rig


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


async def test_a_token_is_replaced_at_half_of_its_life_with_the_present_jwt(rig: Rig) -> None:
    first = [rig.token, rig.token]
    await rig.clock.advance(LIFE / 2 - 1)
    assert [*first, rig.token] == ["t1", "t1", "t1"]
    rig.jwt.write_text("second")
    await rig.clock.advance(1)

    assert rig.token == "t2"
    assert [each[2]["BearerToken"] for each in rig.cluster.asked] == ["first", "second"]
    assert rig.cluster.asked[0][:2] == ("POST", "/v1/acl/login")


async def test_the_token_of_an_earlier_login_is_used_for_half_of_its_life(rig: Rig) -> None:
    rig.login.take(rig.cluster.call("POST", HostLogin.path, body=b"{}"))
    await rig.clock.advance(LIFE / 2 - 1)
    assert rig.token == "t1"

    await rig.clock.advance(1)
    assert rig.token == "t2"


async def test_hosts_that_log_in_at_different_times_renew_on_the_same_beats(rig: Rig, tmp_path: Path) -> None:
    due = set[float]()
    rig.clock.set_wall(1.2)  # each machine has a monotonic clock of its own
    for _ in range(20):
        await rig.clock.advance(0.45)
        login = Login(rig.cluster.call, HostLogin(None, tmp_path / "key"), clock=rig.clock)
        login.take(rig.cluster.call("POST", HostLogin.path, body=b"{}"))
        assert LIFE / 2 - 5 < login.until_login() <= LIFE / 2
        due.add(round(rig.clock.now().timestamp() + login.until_login(), 3))

    assert ({each % 5 for each in due}, len(due)) == ({0}, 3)


@pytest.mark.parametrize("body", [b"", b"[]", b"{}"])
def test_an_earlier_answer_without_a_token_leads_to_a_login(rig: Rig, body: bytes) -> None:
    rig.login.take(Answer(Message(), body))

    assert rig.token == "t1"


async def test_the_present_token_is_used_while_renewals_fail(rig: Rig) -> None:
    assert rig.token == "t1"
    rig.cluster.fails = True
    for _ in range(int(LIFE / 2) - 1):
        await rig.clock.advance(1)
        assert rig.token == "t1"
    await rig.clock.advance(LIFE / 2 + 1)

    with pytest.raises(UnexpectedResponse, match="Permission denied"):
        rig.login.token()
    attempts = len(rig.cluster.asked)
    with pytest.raises(UnexpectedResponse):
        rig.login.token()  # at once: the pause is not over
    assert len(rig.cluster.asked) == attempts
    rig.cluster.fails = False
    await rig.clock.advance(30)
    assert rig.token == f"t{attempts + 1}"


async def test_a_refused_token_is_replaced(rig: Rig) -> None:
    old = rig.login.token()
    await rig.clock.advance(1)
    rig.login.refused(old)
    new = rig.login.token()
    rig.login.refused(old)  # by a call that began before

    assert (new, rig.token, len(rig.cluster.asked)) == (Secret("t2"), "t2", 2)


async def test_a_reload_logs_in_again_and_keeps_the_token_if_that_fails(rig: Rig) -> None:
    assert rig.token == "t1"
    await rig.clock.advance(1)
    rig.cluster.fails = True
    rig.login.renew()
    failed = rig.token
    rig.cluster.fails = False
    await rig.clock.advance(2)

    assert (failed, rig.token, rig.token) == ("t1", "t3", "t3")


async def test_no_token_is_needed_while_acls_are_off(rig: Rig) -> None:
    rig.cluster.acls = False
    assert [rig.login.token(), rig.login.token()] == [None, None]
    rig.cluster.acls = True
    await rig.clock.advance(60)

    assert (rig.token, len(rig.cluster.asked)) == ("t2", 2)


async def test_threads_use_the_present_token_during_a_renewal(rig: Rig) -> None:
    assert rig.token == "t1"
    await rig.clock.advance(LIFE / 2)
    rig.cluster.before = threading.Event()
    rig.cluster.began.clear()
    renewing = threading.Thread(target=rig.login.token)
    renewing.start()
    assert rig.cluster.began.wait(10)

    assert rig.token == "t1"
    rig.cluster.before.set()
    renewing.join()
    assert rig.token == "t2"


def test_unusable_files_are_named(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("x")
    for request, file in (
        (AuthMethodLogin("m1", tmp_path / "none"), "none"),
        (HostLogin(tmp_path / "none", tmp_path / "key"), "key"),
        (HostLogin(tmp_path / "none", tmp_path / "key" / "key"), "key/key"),
        (HostLogin(tmp_path, tmp_path / "key2"), str(tmp_path)),
    ):
        with pytest.raises(ClientError, match=file):
            Login(Cluster().call, request).token()
