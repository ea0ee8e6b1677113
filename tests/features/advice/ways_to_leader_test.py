"""The servers run and replicate, but an address or a port between them is wrong."""

import json
from functools import partial

import pytest

from tests.testkit.operator.obeying import DOCTOR, Hand, Operator
from tests.testkit.operator.real import real
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import LOOPBACK, MANAGEMENT, free_ports, give_back, wait_for
from tests.testkit.processes.mixed_cluster import linked

pytestmark = pytest.mark.slow
READY = "/v1/status/ready"


def restart_with_block(place, node, peer, **block):
    config = json.loads(node.config_file.read_text())
    config["peer"][peer.name] |= block
    node.config_file.write_text(json.dumps(config))
    place.restart(node)


async def test_a_wrong_own_address_is_named_although_the_others_know_the_right_one(tmp_path):
    with real(tmp_path, bind_addr=LOOPBACK) as place:
        odd = place.cluster.followers()[1]
        restart_with_block(place, odd, odd, address="127.0.0.4")
        linked(place.cluster)
        correct = partial(restart_with_block, place, odd, odd, address=LOOPBACK)
        operator = Operator(place, Hand(f"at which hosts reach {odd.name}", correct), untrue=["addresses.https"])

        await operator.repair(DOCTOR)

        assert f"127.0.0.4 on {odd.name}" in operator.diary[0]


async def test_a_follower_that_nobody_can_call_does_not_say_that_it_could_take_over(tmp_path):
    with real(tmp_path) as place:
        follower, other = place.cluster.followers()
        (closed,) = free_ports(1)
        restart_with_block(place, other, follower, forward_port=closed)
        linked(place.cluster)

        printed = await place.type(["doctor", "-wait=0s"])

        text = " ".join(printed.text.split())
        assert f"ServerSilent: {other.name} gets no answer from {follower.name} at {LOOPBACK}:{closed}" in text
        assert (bool(printed.code), "could take over" in text) == (True, False)
        give_back([closed])


async def test_a_follower_that_cannot_forward_says_so_everywhere(tmp_path):
    with real(tmp_path, performance={"raft_multiplier": 2, "rpc_hold_timeout": "2s"}) as place:
        leader, follower = place.cluster.leader(), place.terminal
        environ = {"CONSUL_HTTP_ADDR": follower.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        (closed,) = free_ports(1)
        restart_with_block(place, follower, leader, forward_port=closed)
        wait_for("the leader", lambda: follower.get("/v1/status/leader").json() or None)

        listing = typed(["cluster"], environ).text
        place.cluster.wait_for_log("cannot send requests to the leader", follower)
        ready = follower.get(READY)

        assert ("has got no answer from the leader" in listing, " ok " in listing) == (True, False), listing
        assert (ready.status, f"let {follower.name} reach the forward port" in ready.text) == (503, True)
        correct = partial(restart_with_block, place, follower, leader, forward_port=leader.forward_port)
        hands = Hand("reach the forward port", lambda: None), Hand("undo any change of forward_port", correct)
        await Operator(place, *hands, untrue=["falls behind", "next failure stops"]).repair()
        give_back([closed])


def test_a_server_joins_although_its_machine_limits_tls_to_version_1_2(tmp_path):
    limit = tmp_path / "openssl.cnf"
    limit.write_text("openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\nMaxProtocol = TLSv1.2\n")
    with real(tmp_path) as place:
        place.terminal.environ["OPENSSL_CONF"] = str(limit)

        place.restart(place.terminal)

        linked(place.cluster)
        assert place.terminal.get("/v1/agent/connect/ca/leaf/web", token=MANAGEMENT).status == 200
