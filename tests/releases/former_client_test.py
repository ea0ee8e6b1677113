"""A Python program for release 8dec811 works."""

import asyncio
import io
import runpy

import pytest

import caserver.client
from caserver.client import Client, ClientSettings
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.world import running
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.processes.cluster import ROOT


def program(client):
    backup = io.BytesIO()
    client.save_snapshot(backup, stale="")
    client.set_configuration('{"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}')
    assert client.configuration().json()["Config"]["LeafCertTTL"] == "24h"
    client.restore_snapshot(io.BytesIO(backup.getvalue()))
    assert client.configuration(consistent="").json()["Config"]["LeafCertTTL"] == "72h"
    assert client.roots(pem="true").body.startswith(b"-----BEGIN CERTIFICATE")
    assert client.leaf("web").json()["Service"] == "web"
    assert client.cleanups().json() == {"Cleanups": []}
    assert client.raft_configuration().json()["Servers"][0]["Leader"]
    assert client.members(wan="1").json()[0]["Name"] == "n1.dc1"
    assert client.self().json()["Config"]["NodeName"] == "n1"
    assert client.keyring().json()["Keys"]
    assert client.autopilot_configuration().json()["MaxTrailingLogs"]
    assert client.reload().json()["Changed"]


async def test_the_methods_reach_their_routes():
    async with running() as world:
        host, port = world.server.addresses[0]
        await asyncio.to_thread(program, Client(ClientSettings(f"{host}:{port}")))


def test_arguments_become_path_query_and_body():
    with scripted_server() as server:
        client = Client(ClientSettings(server.address, caserver.client.Secret("t0ken")))
        client.leaf("a/b", dc="dc1")
        client.sign("PEM")
        client.forget_cleanup("c1")
        client.transfer_leader()
        client.transfer_leader("n2")
        client.remove_peer(id="n2")
        client.interrupt()
        with pytest.raises(caserver.client.ConnectionFailed):
            client.roots()

    assert [f"{each.method} {each.target} {each.body}".strip() for each in server.asked] == [
        "GET /v1/agent/connect/ca/leaf/a%2Fb?dc=dc1",
        "PUT /v1/connect/ca/sign PEM",
        "PUT /v1/connect/ca/cleanup/forget?id=c1",
        "PUT /v1/operator/raft/transfer-leader",
        "PUT /v1/operator/raft/transfer-leader?id=n2",
        "DELETE /v1/operator/raft/peer?id=n2",
    ]


@pytest.mark.parametrize("prefix", ["CONSUL", "CASERVER"])
async def test_the_example_of_the_manual_prints_a_leaf_and_the_root(monkeypatch, capsys, prefix):
    async with guarded() as world:
        monkeypatch.setenv("CONSUL_HTTP_ADDR", "{}:{}".format(*world.server.addresses[0]))
        monkeypatch.setenv(f"{prefix}_HTTP_TOKEN", MASTER)
        await asyncio.to_thread(runpy.run_path, str(ROOT / "deploy/examples/python-api/leaf.py"))

    assert capsys.readouterr().out.count("BEGIN CERTIFICATE") == 2
