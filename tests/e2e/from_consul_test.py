"""Types "Move a CA" of consul.md: 200 services move from a real Consul, in the middle of its rotation, and back."""

from __future__ import annotations

import os
import shutil
import ssl
from dataclasses import replace
from functools import partial

import pytest

from tests.testkit.keys import key_pem
from tests.testkit.manual import all_compared, blocks, compare
from tests.testkit.processes.cluster import CONFIGURATION, MANAGEMENT, wait_for
from tests.testkit.programs.consul import ConsulCluster, find_program
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.seeds import seeded
from tests.testkit.traffic.moving import Address, FromInit, connecting, registered, shake_all_kinds

CONSUL = find_program()
DATACENTER = "east"
SERVICES = 200
HANDSHAKES = 16  # of each client in each stage; four with each server
ROOTS = "/v1/connect/ca/roots"

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(CONSUL is None, reason="needs Consul 1.8; scripts/consul downloads it"),
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("nginx", "go"))), reason="needs nginx, Go and root"
    ),
]


def start_from_snapshot(servers, consul, short_id):
    """Type the steps before the first service moves. Return the addresses of the servers, and the remaining steps."""
    save, init, install, delete, names = blocks("guides/consul.md#move-a-ca")
    remaining = blocks("guides/consul.md#check") + blocks("guides/consul.md#finish")
    (check,) = blocks("guides/restore.md#check")
    first = servers.on(servers.nodes[0])
    (first.root / "opt/caserver/bin/consul").symlink_to(CONSUL)
    of_consul = f"unset CONSUL_HTTP_TOKEN_FILE; export CONSUL_HTTP_ADDR={consul.url} CONSUL_HTTP_TOKEN={MANAGEMENT}"
    first.run(f"{of_consul}\n{save[0]}")
    first.type(save[1])
    first.type(*init, DATACENTER=DATACENTER, SERVERS=servers.arguments)
    for node in servers:
        terminal = servers.on(node)
        shutil.copytree(first.home / "cluster" / node.name, terminal.home / node.name)
        if terminal is not first:
            shutil.copy(first.home / "backup.snap", terminal.home)
        terminal.type(*install, FOLDER=node.name)
    servers.wait_ready()
    first.type(" && ".join([*check, *names]), SHORT_ID=short_id)
    for node in servers:
        servers.on(node).type(*delete)

    def type_as_admin(command):
        printed = first.run(f"{check[0]} && {command}")
        compare(command, printed, varying=r"^service-\d+ +\d+")
        return printed

    tls = ssl.create_default_context(cafile=first.home / "cluster/https-ca.pem")
    steps = [partial(type_as_admin, command) for (command,) in remaining]
    return [Address(servers.https(node), tls) for node in servers], steps


def roots_of(node):
    shown = node.get(ROOTS).json()
    return shown["TrustDomain"], shown["ActiveRootID"], {root["ID"]: root["RootCert"] for root in shown["Roots"]}


def test_no_handshake_fails_while_services_move_from_consul_and_back(tmp_path):
    with ConsulCluster(tmp_path / "consul", CONSUL, datacenter=DATACENTER) as consul, FromInit(tmp_path) as servers:
        leader = consul.start_ready().leader()
        # A server answers from its cache for some time after a rotation, so each new leaf comes from another one.
        before, after, back = (Address(node.url.removeprefix("http://")) for node in (leader, *consul.followers()))
        services = registered(leader, ["web", "shop", *(f"service-{number}" for number in range(2, SERVICES))])
        web, shop = services[:2]
        before.serve(services)
        short_id = roots_of(leader)[0][:8]
        host_name = f"web.svc.default.{short_id}.consul"

        with connecting(services, datacenter=DATACENTER, host_name=host_name, seed=seeded(1)) as traffic:

            def move(group, address, **parts):
                address.serve(group, **parts)
                wait_for("the programs", lambda: traffic.issuers() == {web.issuer, shop.issuer} or None)
                traffic.wait_for_handshakes(HANDSHAKES, traffic.clients.counts())
                return shake_all_kinds(services)

            # Consul rotates. A quarter has only the new bundle, half have nothing new, and among them is web.
            rotation = {"Provider": "consul", "Config": {"PrivateKey": key_pem("ec-256"), "CSRMaxPerSecond": 0}}
            assert leader.put(CONFIGURATION, rotation, token=MANAGEMENT).status == 200
            wait_for("the new root", lambda: all(len(roots_of(node)[2]) == 2 for node in consul) or None)
            move(services[3::4], after, leaves=False)
            assert move(services[1::4], after) == 3
            assert web.issuer != shop.issuer
            forgotten = web.held

            (one, two, three), (leaves, rotate) = start_from_snapshot(servers, leader, short_id)
            assert roots_of(servers.leader()) == roots_of(leader)
            with one.connected() as get:
                assert get("/v1/agent/connect/ca/leaf/web", shop.token).status == 403
            assert move([shop, *services[100:]], one) == 4
            assert move([web, *services[2:100]], two) == 1
            assert "service-10 " in leaves()

            former = web.issuer
            rotate()
            all_compared("guides/consul.md")
            wait_for("the new root", lambda: all(len(roots_of(node)[2]) == 3 for node in servers) or None)
            assert move(services[::2], three) == 2
            assert web.issuer != former

            move(services[1::2], back)  # the way back
            assert move(services[::2], back) == 1
            traffic.check()

            # The checks can fail: without the cross-signed certificate, the former bundle rejects a new leaf.
            web.hold(forgotten)
            shop.hold(replace(shop.held, chain=split_chain(shop.held.chain)[0]))
            errors = traffic.clients.errors
            wait_for("failures", lambda: all(errors[name] for name in ("nginx", "envoy", "go", "python")) or None)
            with pytest.raises(ssl.SSLError):
                shake_all_kinds(services)
