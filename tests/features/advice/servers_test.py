"""Servers stop, hang and lose their data, as in the drills. These faults need real processes and real time."""

import json
import re
import resource
import shutil
import socket
from contextlib import chdir
from functools import partial

import pytest

from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong
from tests.testkit.operator.reading import of_status
from tests.testkit.operator.real import real
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import ACL_SETTINGS, LOOPBACK, MANAGEMENT, Cluster, wait_for

pytestmark = pytest.mark.slow
LOST = r"lost|gone|no data"  # conditions that are true of a machine without its disk


@pytest.fixture
def place(tmp_path):
    with real(tmp_path) as found:
        yield found


def others(place):
    """Return the leader, and the follower that commands do not ask."""
    leader = place.cluster.leader()
    return leader, *(node for node in place.cluster if node not in (leader, place.terminal))


def starts(place, *nodes):
    """Return the hands that start these servers. Any other server must be left alone."""
    running = "|".join(node.name for node in place.cluster if node not in nodes) or "no server"
    named = [
        Hand(rf"\b(re)?start\b.*\b({node.name}|it|them|the servers?)\b", partial(place.start, node)) for node in nodes
    ]
    return *named, wrong(rf"\b(restart|stop) ({running})")


async def test_a_stopped_follower(place):
    _, follower = others(place)
    place.cluster.stop(follower)

    await Operator(place, *starts(place, follower)).repair()


async def test_a_killed_leader(place):
    leader, _ = others(place)
    place.cluster.kill(leader)

    await Operator(place, *starts(place, leader)).repair()


@pytest.mark.story
@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
async def test_a_server_that_hangs(place, role):
    node = others(place)[role]
    place.cluster.pause(node)
    operator = Operator(
        place,
        Hand(rf"\brestart\b.*\b({node.name}|it)\b", partial(place.restart, node)),
        Hand(rf"\bstart ({node.name}|it)\b", partial(place.start, node)),  # it runs, so this does nothing
        runbooks={"server-down": partial(place.restart, node)},
    )

    await operator.repair()


async def test_two_stopped_servers_are_started_and_not_recovered(place):
    stopped = others(place)
    for node in stopped:
        place.cluster.kill(node)

    await Operator(place, *starts(place, *stopped)).repair()


async def test_all_servers_are_stopped(place):
    for node in place.cluster:
        place.cluster.kill(node)
    start = partial(place.start, *place.cluster)

    await Operator(place, *starts(place, *place.cluster), runbooks={"no-server-answers": start}).repair()


@pytest.mark.story
async def test_a_lost_server_is_replaced(place):
    _, lost = others(place)
    place.lose(lost)

    def replace():
        lost.extra = ["-rejoin"]
        place.restart(lost)

    operator = Operator(
        place, *starts(place, lost), facts=[LOST], runbooks=dict.fromkeys(("lost-server", "server-down"), replace)
    )

    await operator.repair()


async def test_two_lost_machines_need_the_recovery(place):
    place.lose(*others(place))
    operator = Operator(place, facts=[LOST], runbooks={"lost-majority": None})

    await operator.repair()

    assert operator.runbook == "lost-majority"


async def test_two_servers_that_rejoin_without_data_need_the_recovery(place):
    lost = others(place)
    place.lose(*lost)
    for node in lost:
        node.extra = ["-rejoin"]
    place.start(*lost)

    for look in (STATUS, f"{DOCTOR} -wait=0s"):
        operator = Operator(place, runbooks={"lost-majority": None})  # nobody has to know that the data is lost
        await operator.repair(look)
        assert operator.runbook == "lost-majority"
    place.cluster.wait_for_log("caserver help lost-majority", place.terminal)


@pytest.mark.parametrize("acl", [ACL_SETTINGS, {}], ids=["with ACLs", "without"])
def test_a_new_cluster_that_lacks_a_server_gets_only_the_advice_to_start_it(tmp_path, acl):
    with Cluster(tmp_path, ("ca1", "ca2", "ca3"), settings={"acl": acl}) as cluster:
        first, second, _ = cluster
        cluster.start(first)
        cluster.start(second)
        environ = {"CONSUL_HTTP_ADDR": first.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        ready = partial(first.try_get, "/v1/status/ready")
        wait_for("the second server", lambda: ((reply := ready()) and "missing: ca3" in reply.text) or None)

        status = typed(["status"], environ).text
        checks = json.loads(typed(["status", "-format=json"], environ).text)["Checks"]

    assert "start ca3" in of_status(status).text
    assert [check for check in checks if check["Severity"] == "failure" and "start ca3" not in check["Remedy"]] == []


@pytest.mark.parametrize("setting", ["http", "https", "server_port", "forward_port"])
def test_a_taken_port_is_named_by_its_own_setting(place, setting):
    _, node = others(place)
    place.cluster.stop(node)
    config = json.loads(node.config_file.read_text())
    ports = {key: config["ports"][key] for key in ("http", "https")} | config["peer"][node.name]

    with socket.create_server((LOOPBACK, ports[setting])):
        place.start(node)
        wait_for("the refusal", lambda: not node.running or None)

    refusal = node.log.splitlines()[-1]
    assert re.findall(r"(?<=ports\.)\w+|\w+_port", refusal) == [setting]


def delete_data(place, node):
    """Take the data directory away in one step, and wait until the server has noticed that."""
    shutil.rmtree(node.data_dir.rename(node.data_dir.with_name(f"{node.name}-deleted")))
    place.cluster.wait_for_log('files="node.json, raft.log"', node)


def test_each_server_whose_data_is_deleted_is_named(place):
    leader, follower = others(place)
    delete_data(place, follower)
    (leader.data_dir / "node.json").unlink()

    for node, files in ((follower, "node.json, raft.log"), (leader, "node.json")):
        place.cluster.wait_for_log("files of the data directory are missing or changed", node)
        printed = typed(["doctor"], {"CONSUL_HTTP_ADDR": place.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT})
        assert printed.code
        assert re.search(rf"{node.name} can end at any time[^:]*: {files}", " ".join(printed.text.split()))


async def test_a_data_directory_that_was_moved_goes_back(place):
    leader, _ = others(place)
    moved = leader.data_dir.rename(leader.data_dir.with_name("moved"))
    place.cluster.wait_for_log("files of the data directory are missing or changed", leader)

    # The records of holders may have met the gap, too.
    back = Hand("former path|put data_dir back", lambda: moved.exists() and moved.rename(leader.data_dir))

    await Operator(place, back, facts=["still exist"]).repair()

    place.restart(leader)
    place.cluster.wait_ready()


async def test_a_running_server_whose_data_is_deleted_rejoins(place):
    _, lost = others(place)
    (lost.data_dir / "raft.log").unlink()
    place.cluster.wait_for_log("files of the data directory are missing or changed", lost)

    def rejoin():
        lost.extra = ["-rejoin"]
        place.start(lost)
        place.cluster.wait_for_log("promoted to voter", lost)

    stop = Hand(rf"\bstop {lost.name}\b.*move", partial(place.lose, lost))
    await Operator(place, stop, facts=["deleted"], runbooks={"lost-server": rejoin}).repair()


async def test_without_a_majority_of_data_directories_the_state_is_saved_first(place, tmp_path):
    for node in others(place):
        delete_data(place, node)
    operator = Operator(place, wrong(r"\b(restart|stop) ca"), facts=["deleted"], runbooks={"restore": None})

    with chdir(tmp_path):
        await operator.repair()

    (backup,) = tmp_path.glob("*.snap")
    assert not typed(["backup", "inspect", str(backup)], {}).code
    assert operator.runbook == "restore"


def test_a_server_that_ends_without_its_data_names_the_recovery(place, tmp_path):
    _, node = others(place)
    delete_data(place, node)
    environ = {"CONSUL_HTTP_ADDR": place.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}

    for command in ("backup", "restore"):  # each server compacts its log after a restore
        assert not typed([command, str(tmp_path / "saved.snap")], environ).code

    place.cluster.wait_for_log("data_dir has lost node.json, raft.log; follow: caserver help recovery", node)


async def test_a_server_without_a_free_descriptor_is_not_blamed_for_its_settings(place):
    _, node = others(place)
    assert not (await place.type(["doctor"])).code  # which opens the connections between the servers
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, 3))
    restart = Hand(rf"on {node.name}, restart .* limit for open files", partial(place.restart, node))
    operator = Operator(place, restart, untrue=["next start would fail"])

    await operator.repair(DOCTOR)

    assert f"{node.name} has reached its limit of open files" in operator.diary[0]


def newcomer(place, name):
    """Prepare a further server. Other tests may run one, too, so it must not take the default port of HTTPS."""
    node = place.cluster.newcomer(name)
    config = json.loads(node.config_file.read_text())
    config["ports"]["https"] = -1
    node.config_file.write_text(json.dumps(config))
    return node


async def test_a_server_that_was_never_added_gets_its_command(place):
    place.start(new := newcomer(place, "ca4"))
    environ = {"CONSUL_HTTP_ADDR": place.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}

    line = wait_for(
        "the advice", lambda: re.search("no member; .*run: caserver (.*)", typed(["cluster"], environ).text)
    )

    assert "doctor" not in line.string
    assert not typed(line[1].split(), environ).code
    assert re.search(rf"{new.name} .* follower", typed(["cluster"], environ).text)


async def test_a_former_server_beside_a_restored_cluster_is_named_and_no_token_is_blamed(place, tmp_path):
    environ = {"CONSUL_HTTP_ADDR": place.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    assert not typed(["backup", str(tmp_path / "saved.snap")], environ).code
    former, other = others(place)
    place.lose(place.terminal, other)
    for node in (place.terminal, other):
        node.extra = [f"-restore={tmp_path / 'saved.snap'}"]
    place.start(place.terminal, other)
    environ["CONSUL_HTTP_TOKEN"] = "00000000-1111-2222-3333-444444444444"  # as `init -restore` writes a new one

    for command in ("hosts", "status -format=json"):
        text = wait_for("the refusal", partial(output_with, "refuses it", command.split(), environ))
        assert f'"refused a peer" for {former.name} says in the log' in text.replace('\\"', '"')
        assert f"start {former.name}" not in text
        assert ("no first leader yet" in text, "lost-token" in text, "free space" in text) == (True, False, False)


def output_with(words, command, environ):
    return text if words in (text := " ".join(typed(command, environ).text.split())) else None


async def test_a_demanded_client_certificate_is_named(place, tmp_path):
    node, file = place.terminal, tmp_path / "https-ca.pem"
    file.write_text(typed(["cluster", "https-ca"], {"CONSUL_HTTP_ADDR": node.url}).text)
    config = json.loads(node.config_file.read_text())
    node.config_file.write_text(json.dumps(config | {"verify_incoming": True, "ca_file": str(file)}))
    place.restart(node)

    flags = f"-http-addr=https://{LOOPBACK}:{config['ports']['https']}", f"-ca-file={file}"
    text, of_write = (typed([*command, *flags], {}).text for command in (["roots"], ["services", "deny", "web"]))

    assert ("-client-cert" in text, "plain HTTP" in text) == (True, False), text
    assert "check before you repeat it" in of_write


@pytest.mark.parametrize("has_own_block", [True, False])
async def test_a_cloned_server_is_named(place, has_own_block):
    _, original = others(place)
    clone = newcomer(place, "clone")
    shutil.copytree(original.data_dir, clone.data_dir)
    config = json.loads(clone.config_file.read_text()) | {"node_name": original.name}
    own = config["peer"].pop("clone")
    if has_own_block:
        config["peer"][original.name] = own
    else:  # only its listeners differ
        config |= {"bind_addr": "127.0.0.4", "ports": {"http": clone.http_port, "https": -1}}
    clone.config_file.write_text(json.dumps(config))
    clone.extra = []

    place.start(clone)

    for node in (original, clone, place.terminal):
        place.cluster.wait_for_log("two processes run as the same server", node)
    stop = Hand(rf"stop the copy of {original.name}\b", partial(place.cluster.kill, clone))
    operator = Operator(place, stop, wrong(r"\bstart ca"))
    await operator.repair(DOCTOR)
    assert not clone.running
    assert operator.diary[0].count("ServerDuplicated") == 1
    assert all(node.server_address in operator.diary[0] for node in (original, clone)[: 1 + has_own_block])


def listen_on(node, address):
    node.config_file.write_text(json.dumps(json.loads(node.config_file.read_text()) | {"bind_addr": address}))


def wait_for_reason(node, words):
    wait_for(words, lambda: ((reply := node.try_get("/v1/status/ready")) and words in reply.text) or None)


@pytest.mark.parametrize("asked", ["the leader", "the server itself"])
async def test_a_server_that_listens_at_a_wrong_address_is_not_called_down(place, asked):
    leader, odd = others(place)

    def restart_at(address):
        listen_on(odd, address)
        place.restart(odd)

    restart_at("127.0.0.4")
    wait_for_reason(leader, f"runs, but {leader.name} cannot connect to it at {odd.server_address}")
    wait_for_reason(odd, f"runs, but does not connect to {odd.name} at {odd.server_address}")
    place.terminal = leader if asked == "the leader" else odd
    correct = Hand("correct it, and restart that server", partial(restart_at, LOOPBACK))
    facts = [f"bind_addr or the own `peer` block of {odd.name} has a wrong address"]
    untrue = [r"\bstart ca", "lost-majority", "3 (of 3 )?connected;", "the CA signs nothing", "leader None"]

    firewall = Hand("check that the firewalls pass", lambda: None)

    await Operator(place, correct, firewall, facts=facts, untrue=untrue).repair(DOCTOR)


def test_a_link_that_fails_between_two_servers_is_named_by_the_third(place):
    leader, odd = others(place)
    third, environ = place.terminal, {"CONSUL_HTTP_ADDR": place.terminal.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    config = json.loads(third.config_file.read_text())
    config["peer"][odd.name]["address"] = "127.0.0.4"
    third.config_file.write_text(json.dumps(config))
    listen_on(odd, "127.0.0.4")

    def lead(node):
        wait_for(
            f"{node.name} to lead", lambda: not typed(["cluster", "transfer-leader", node.name], environ).code or None
        )

    place.restart(third)
    place.cluster.wait_ready(third)
    place.restart(odd)
    lead(leader)
    cause = f"{odd.name} runs, but {leader.name} cannot connect to it"
    text = wait_for("the cause", partial(output_with, cause, ["doctor", "-wait=0s"], environ))
    assert f"start {odd.name}" not in text

    lead(third)
    lead(odd)
    wait_for_reason(leader, f"the leader {cause}")
    assert leader.get("/v1/status/ready").status == 503


def test_a_new_cluster_names_the_server_that_listens_at_a_wrong_address(tmp_path):
    with Cluster(tmp_path, ("ca1", "ca2", "ca3")) as cluster:
        first, _, odd = cluster
        listen_on(odd, "127.0.0.4")
        cluster.start()

        for node in (first, odd):
            wait_for_reason(node, "; if bind_addr or the own `peer` block of ca3 has a wrong address")

        cluster.kill(odd)
        wait_for_reason(first, "start ca3")


async def test_a_server_with_another_datacenter_is_named_before_it_leads(place):
    leader, odd = others(place)
    config = json.loads(odd.config_file.read_text())

    def restart_with(datacenter):
        odd.config_file.write_text(json.dumps(config | {"datacenter": datacenter}))
        place.restart(odd)
        place.cluster.wait_ready()

    restart_with("east")
    environ = {"CONSUL_HTTP_ADDR": leader.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    wait_for(
        "the finding", lambda: f'"east" on {odd.name})' in " ".join(typed(["doctor"], environ).text.split()) or None
    )

    await Operator(place, Hand("give all servers the datacenter", partial(restart_with, "dc1"))).repair(DOCTOR)


def test_a_wrong_ca_file_is_replaced_through_the_local_port(place, tmp_path):
    node, file = place.terminal, tmp_path / "https-ca.pem"
    file.write_text(node.get("/v1/connect/ca/roots?pem=true").text)
    https = json.loads(node.config_file.read_text())["ports"]["https"]
    environ = {
        "CASERVER_HTTP_ADDR": f"https://{LOOPBACK}:{https}",
        "CASERVER_CACERT": str(file),
        "CASERVER_HTTP_TOKEN": MANAGEMENT,
    }

    line = re.search("`caserver (cluster https-ca .*?)`", typed(["roots"], environ).text)[1]
    file.write_text(typed(line.replace("http://127.0.0.1:8500", node.url).split(), environ).text)

    assert not typed(["roots"], environ).code
