"""A client follows the list of servers, but never into a list that it cannot use."""

import ssl
from contextlib import ExitStack

import pytest

from caserver.client import ClientError, ClientSettings
from caserver.client.runtime import Runtime
from caserver.client.servers import Servers
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fake_ca import ROOTS, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock


@pytest.fixture
def cas(tmp_path):
    """Two servers with HTTPS, and their addresses. Both name only the second one."""
    pair, tls = WebCA(tmp_path).issue("server"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.cert, pair.key)
    with ExitStack() as stack:
        found = [(ca, stack.enter_context(serving(ca, tls))) for ca in (FakeCA(), FakeCA())]
        for ca, _ in found:
            ca.headers = {"X-Caserver-Servers": found[1][1].removeprefix("https://"), "X-Caserver-Servers-Index": "7"}
        yield found


def following(address, directory, **settings):
    settings = ClientSettings(ca_file=directory / "web-ca.pem", **settings)
    return Servers([address], settings=settings, on_list=lambda: None)


def test_a_server_is_dropped_only_after_another_one_has_answered(cas, tmp_path):
    (first, old), (_, new) = cas
    servers = following(old, tmp_path)
    servers.roots()
    servers.newer_roots(1)
    assert set(servers.addresses) == {old, new}
    assert "servers=7" in first.asked[-1][1]

    first.refusals = {ROOTS: Refusal(500, "No cluster leader")}
    servers.newer_roots(1)
    assert servers.addresses == (new,)


@pytest.mark.parametrize("named", [None, "", "127.0.0.1", "127.0.0.1:1,", "http://127.0.0.1:1", "me@127.0.0.1:1"])
def test_a_missing_or_invalid_list_changes_nothing(cas, tmp_path, named):
    ca, address = cas[0]
    ca.headers = {} if named is None else {"X-Caserver-Servers": named}
    servers = following(address, tmp_path)
    servers.roots()

    assert servers.addresses == (address,)


def test_only_a_verified_server_with_acceptable_roots_names_others(cas, tmp_path):
    def refuse(_):
        raise ClientError("another CA")

    ca, address = cas[0]
    with serving(ca) as plain:
        clients = following(plain, tmp_path), following(address, tmp_path, verify=False)
        for each in clients:
            each.roots()
    foreign = following(address, tmp_path)
    foreign.check = refuse
    with pytest.raises(ClientError, match="another CA"):
        foreign.roots()

    assert [len(each.addresses) for each in (*clients, foreign)] == [1, 1, 1]


@pytest.mark.parametrize("start", [0, 1])
@pytest.mark.parametrize("is_listed", [False, True])
def test_a_client_spreads_over_the_learned_servers_unless_it_would_lose_its_address(cas, tmp_path, is_listed, start):
    (first, old), (_, new) = cas
    for ca, _ in cas if is_listed else ():
        ca.headers["X-Caserver-Servers"] += "," + old.removeprefix("https://")
    clock = ManualClock()
    settings = ClientSettings(ca_file=tmp_path / "web-ca.pem")
    servers = Servers([old], settings=settings, start=start, on_list=lambda: None, runtime=Runtime(clock))
    servers.roots()
    for _ in range(3):
        first.asked.clear()
        servers.newer_roots(1)
        clock.jump(1800)

    assert bool(first.asked) == (not is_listed or sorted([old, new])[start] == old)
    assert set(servers.addresses) == {old, new}
