"""Real servers that share a token: a wrong PIN, a device that does one thing at a time, and dry runs."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

import pytest

from caserver.server.operations.ca import DROP_AFTER
from caserver.server.providers.pkcs11.pin import REFUSED_FILE
from tests.testkit.processes.ca_changes import connect_ca, succeeded
from tests.testkit.processes.cluster import SLOW_POLL, Cluster, wait_for
from tests.testkit.programs import softhsm, tokens

pytestmark = [pytest.mark.story, pytest.mark.program]

IN_DEVICE = {"ca_provider": "pkcs11"}
NEW_PIN = "new-4711"
REFUSED = "has refused the PIN"
_numbers = count()


@pytest.fixture
def stack():
    with ExitStack() as found:
        yield found


def new_leaf(node):
    return node.get(f"/v1/agent/connect/ca/leaf/new-{next(_numbers)}")


def problem(node):
    """Return why a server cannot sign; None if it reports nothing."""
    ready = node.try_get("/v1/status/ready")
    degraded = json.loads(ready.body).get("Degraded") or () if ready else ()
    return next((each["Reason"] for each in degraded if each["Code"] == "KeyUnreachable"), None)


def wait_refused(*nodes):
    for node in nodes:
        wait_for(f"{node.name} to refuse", lambda node=node: REFUSED in (problem(node) or "") or None, poll=SLOW_POLL)


def wait_signing(*nodes):
    for node in nodes:
        wait_for(f"{node.name} to sign", lambda node=node: problem(node) is None or None, poll=SLOW_POLL)
        assert new_leaf(node).status == 200


def stopped_after_a_change_of_the_pin(cluster, hsm):
    cluster.start_ready()
    for node in cluster:
        cluster.stop(node)
    hsm.change_pin(NEW_PIN)


def test_three_servers_spend_one_try_on_a_wrong_pin(tmp_path, stack):
    hsm = stack.enter_context(tokens.started("opencryptoki", tmp_path / "hsm"))
    cluster = stack.enter_context(Cluster(tmp_path / "servers", connect=IN_DEVICE))
    ways = hsm.attach(cluster, faulty=True)

    def logins():
        return sum(each.logins for each in ways.values())

    stopped_after_a_change_of_the_pin(cluster, hsm)
    before = logins()
    cluster.start()
    wait_refused(*cluster)

    assert logins() - before == 1
    assert [each for each in hsm.flags() if "user PIN" in each] == ["user PIN count low"]

    # The operator corrects the file of a follower first. Its login resets the counter, and tempts no other server.
    first = cluster.followers()[0]
    others = [node for node in cluster if node is not first]
    tries = [ways[node.name].logins for node in others]
    ways[first.name].settings.pin_file.write_text(NEW_PIN)
    wait_for("the handover", lambda: cluster.leader() is first or None)
    wait_signing(first)
    assert [ways[node.name].logins for node in others] == tries
    for node in others:
        ways[node.name].settings.pin_file.write_text(NEW_PIN)
    wait_signing(*others)

    # The PIN changes while the servers run, and all sessions end.
    hsm.change_pin(softhsm.PIN)
    before = logins()
    for way in ways.values():
        way.fault("removed")
    wait_refused(*cluster)
    assert logins() - before == 1


def test_a_new_cluster_spends_one_try_and_begins_when_the_files_are_corrected(tmp_path, stack):
    hsm = stack.enter_context(tokens.started("tpm2", tmp_path / "hsm"))  # it shows no counter, but locks
    cluster = stack.enter_context(Cluster(tmp_path / "servers", connect=IN_DEVICE))
    ways = hsm.attach(cluster, faulty=True)
    hsm.change_pin(NEW_PIN)

    cluster.start()
    wait_for("three refusals", lambda: all((node.data_dir / REFUSED_FILE).exists() for node in cluster) or None)

    assert sum(each.logins for each in ways.values()) == 1
    for way in ways.values():
        way.settings.pin_file.write_text(NEW_PIN)
    cluster.wait_ready()
    assert "cannot sign" not in succeeded(connect_ca(cluster.leader(), "rotate", "-dry-run"))
    assert len(hsm.labels()) == 1


def test_a_pin_that_is_wrong_for_one_token_is_tried_on_the_others(tmp_path, stack):
    cluster = stack.enter_context(Cluster(tmp_path / "servers"))
    changed, kept = (stack.enter_context(tokens.started("opencryptoki", tmp_path / name)) for name in "ab")
    n1, n2, n3 = cluster
    changed.attach([n1])
    kept.attach([n2, n3])
    changed.change_pin(NEW_PIN)
    cluster.start_ready()

    def update(leader, *flags):
        leader.request("POST", f"/v1/operator/raft/transfer-leader?id={leader.name}")
        wait_for(f"{leader.name} to lead", lambda: cluster.leader() is leader or None)
        return connect_ca(leader, "update", *flags, "Provider=pkcs11")

    assert f'n1: the token "mesh" {REFUSED}' in " ".join(update(n1, "-dry-run").stdout.split())
    shown = succeeded(update(n2))

    assert ("n1 cannot sign" in shown, "n3 cannot sign" in shown, len(kept.labels())) == (True, False, 1)


@pytest.mark.parametrize("names", [("n1",), ("n1", "n2", "n3")], ids=len)
def test_a_device_that_does_one_thing_at_a_time_survives_a_rotation(tmp_path, stack, names):
    hsm = stack.enter_context(tokens.started("softhsm", tmp_path / "hsm"))
    settings = {"performance": {"rpc_hold_timeout": "7s"}}
    cluster = stack.enter_context(Cluster(tmp_path / "servers", names, connect=IN_DEVICE, settings=settings))
    ways = hsm.attach(cluster, faulty=True)
    cluster.start_ready()
    leader = cluster.leader()
    way = ways[leader.name]
    for each in ways.values():
        each.fault("serial")
    way.fault("making-key", is_on=False)
    way.fault("slow-key")

    with ThreadPoolExecutor(8) as pool:
        rotation = pool.submit(connect_ca, leader, "rotate")

        def ask(node):
            statuses = [new_leaf(node).status]
            while not rotation.done():
                time.sleep(0.1)
                statuses.append(new_leaf(node).status)
            return set(statuses)

        callers = [pool.submit(ask, node) for node in cluster]
        wait_for("the new key", lambda: (way.directory / "making-key").exists() or None)
        callers += [pool.submit(ask, node) for node in cluster]
        time.sleep(2 * DROP_AFTER)  # the device's time for the key: longer than any check, signature or held request
        way.fault("slow-key", is_on=False)

    succeeded(rotation.result())
    assert [each.result() for each in callers] == [{200}] * len(callers)
    assert (cluster.leader(), len(hsm.labels())) == (leader, 2)
    assert not [node.name for node in cluster if "cannot use" in node.log]


def test_each_plan_finds_a_token_that_makes_no_keys(tmp_path, stack):
    hsm = stack.enter_context(tokens.started("softhsm", tmp_path / "hsm"))
    cluster = stack.enter_context(Cluster(tmp_path / "servers", ("n1",), connect=IN_DEVICE))
    way, (node,) = hsm.attach(cluster, faulty=True)["n1"], cluster.start_ready()
    assert new_leaf(node).status == 200
    objects = hsm.tool("--list-objects")
    succeeded(connect_ca(node, "rotate", "-dry-run"))
    (way.directory / "no-keys").write_text("this user may only sign")

    for command in (["rotate"], ["distrust"], ["revoke", "-all"], ["update", "PrivateKeyBits=384"]):
        done = connect_ca(node, command[0], "-dry-run", *command[1:])
        shown = " ".join((done.stdout + done.stderr).split())
        assert done.returncode == 1, shown
        assert 'n1: the token "mesh" cannot make a key' in shown
        assert "this user may only sign" in shown

    assert hsm.tool("--list-objects") == objects

    # The manual's way for such a token.
    stolen = node.get("/v1/connect/ca/roots").json()["ActiveRootID"]
    hsm.generate("next")
    succeeded(connect_ca(node, "update", "KeyLabel=next"))
    succeeded(connect_ca(node, "distrust", stolen))
    assert new_leaf(node).status == 200
