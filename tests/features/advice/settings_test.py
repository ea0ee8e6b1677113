"""The file of one server differs from the others, or has a mistake."""

import json
import re
import signal
from functools import partial
from http import HTTPStatus

import pytest

from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong
from tests.testkit.operator.real import real
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import MANAGEMENT, Cluster, keygen, wait_for

pytestmark = pytest.mark.slow
LEAF, SIGN = "/v1/agent/connect/ca/leaf/", "/v1/connect/ca/sign"
WRITE_FROM, BLOCKED = "http_config.allow_write_http_from", "http_config.block_endpoints"
RESTRICTIONS = {
    WRITE_FROM: ({"allow_write_http_from": ["10.0.0.0/8"]}, "Access is restricted", "127.0.0.1"),
    BLOCKED: ({"block_endpoints": [SIGN, "/v1/acl/"]}, "Endpoint is blocked by agent configuration", SIGN),
}


@pytest.fixture
def place(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # `invite` writes a file
    with real(tmp_path) as found:
        yield found


def edit(node, **settings):
    """Change the file of a server; None removes a setting."""
    config = json.loads(node.config_file.read_text()) | settings
    node.config_file.write_text(json.dumps({key: value for key, value in config.items() if value is not None}))


def hang_up(node, event="settings reloaded"):
    before = node.log.count(event)
    node.process.send_signal(signal.SIGHUP)
    wait_for(event, lambda: node.log.count(event) > before or None)


def at(node, line):
    return typed(line.split()[1:], {"CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT})


def other_follower(place):
    return next(node for node in place.cluster.followers() if node is not place.terminal)


def corrects(node, words, **settings):
    """Return the hands that correct a file and reload its server, if the advice names that server."""
    return Hand(rf"{words}.*\b{node.name}\b", partial(edit, node, **settings)), Hand("SIGHUP", partial(hang_up, node))


# -- connect.enabled


def hand_over(cluster, node):
    """Make a server the leader. Just after its start it may not have caught up, and the command then asks for a repetition."""

    def attempt():
        failed = at(node, f"caserver cluster transfer-leader -id={node.name}").code
        return (not failed and cluster.leader() is node) or None

    wait_for(f"{node.name} to lead", attempt)


@pytest.mark.parametrize("has_data", [True, False], ids=["restarted", "replaced"])
async def test_a_server_without_connect_serves_the_ca_of_its_cluster(place, has_data):
    node, cluster = other_follower(place), place.cluster
    edit(node, connect={"enabled": False})
    if not has_data:
        place.lose(node)
        node.extra = ["-rejoin"]
    place.restart(node)
    cluster.wait_ready()
    assert "could take over" in at(node, DOCTOR).text

    hand_over(cluster, node)

    for each in cluster:
        assert each.get(LEAF + each.name, token=MANAGEMENT).status == HTTPStatus.OK
    assert f"{node.name} has signed a trial leaf" in at(place.terminal, DOCTOR).text
    assert not at(node, "caserver rotate").code
    assert "has no CA" not in node.log


async def test_a_server_without_connect_does_not_deny_its_ca_before_it_has_a_leader(place):
    node = place.terminal
    edit(node, connect={"enabled": False})
    for each in place.cluster:
        place.cluster.kill(each)
    place.start(node)

    assert "Connect must be enabled" not in node.get("/v1/connect/ca/roots?stale").text


def test_a_leader_without_connect_is_named_while_the_cluster_has_no_ca(tmp_path):
    with Cluster(tmp_path, ("ca1", "ca2", "ca3"), connect={"enabled": False}) as cluster:
        cluster.start()
        leader, follower = cluster.leader(), cluster.followers()[0]
        environ = {"CONSUL_HTTP_ADDR": follower.url}
        assert "set connect { enabled = true }" in typed(["status"], environ).text

        def enable(node):
            edit(node, connect={"enabled": True})
            assert "connect; restart" in typed(["reload"], {"CONSUL_HTTP_ADDR": node.url}).text
            cluster.stop(node)
            cluster.start(node)
            wait_for("the start", partial(node.try_get, "/v1/status/live"))

        enable(follower)
        assert cluster.leader() is leader
        status = " ".join(typed(["status"], environ).text.split())
        assert (
            f"Next: set connect {{ enabled = true }} in the files of all servers, and restart {leader.name}" in status
        )
        assert "LeaderUnreachable" not in status

        hand_over(cluster, follower)
        cluster.wait_ready()
        assert leader.get(LEAF + "web").status == HTTPStatus.OK


# -- http_config


@pytest.mark.parametrize("setting", RESTRICTIONS)
async def test_a_refusal_names_the_setting_and_the_server(place, setting):
    node, (restriction, consuls, refused) = place.terminal, RESTRICTIONS[setting]
    edit(node, http_config=restriction)
    hang_up(node)

    first, rest = node.put(SIGN, {}).text.split("\n", 1)
    assert first == consuls
    assert all(words in rest for words in (setting, node.name, refused)), rest
    place.cluster.wait_for_log("access denied", node)
    assert all(words in node.log.partition("access denied")[2] for words in (setting, "127.0.0.1"))

    hands = corrects(node, setting, http_config=None)
    await Operator(place, *hands, facts=["should accept this request"]).achieve(
        "caserver invite web-1 -service=web -out=web-1.join"
    )


async def test_a_restriction_by_a_flag_needs_a_restart(place):
    node = place.terminal
    node.extra = ["-allow-write-http-from=10.0.0.0/8"]
    place.restart(node)
    hands = Hand("change it there", node.extra.clear), Hand("restart that server", partial(place.restart, node))

    await Operator(place, *hands, facts=["a flag"]).achieve("caserver invite web-1 -service=web -out=web-1.join")


@pytest.mark.parametrize("setting", RESTRICTIONS)
async def test_signing_does_not_pass_while_a_server_refuses_it(place, setting):
    for node, look in ((place.terminal, DOCTOR), (other_follower(place), STATUS)):
        edit(node, http_config=RESTRICTIONS[setting][0])
        hang_up(node)
        code, text = at(place.terminal, DOCTOR)
        assert (code, "has signed" in text, setting in text) == (0, False, True), text  # it may be deliberate

        await Operator(place, *corrects(node, setting, http_config=None), facts=["should accept this request"]).repair(
            look
        )


async def test_a_network_that_has_the_caller_is_no_finding(place):
    for node in place.cluster:
        edit(node, http_config={"allow_write_http_from": ["127.0.0.0/8"], "block_endpoints": [LEAF]})
        hang_up(node)

    assert "All checks have passed" in at(place.terminal, DOCTOR).text


# -- reload


async def test_a_failed_reload_is_a_problem_until_the_file_is_correct(place):
    node = other_follower(place)
    hands = *corrects(node, "correct the settings", log_levle=None), wrong(rf"(?<!not )restart {node.name}")
    for look in (STATUS, DOCTOR):
        edit(node, log_levle="debug")
        hang_up(node, "reload failed")
        code, text = at(place.terminal, look)
        assert (code, "log_levle" in text, "next start" in " ".join(text.split())) == (1, True, True), text
        assert node.get("/v1/status/ready").json()["Degraded"] == []  # it needs no token

        await Operator(place, *hands).repair(look)

    edit(node, log_levle="debug")
    hang_up(node, "reload failed")
    edit(node, log_levle=None)
    wait_for("the end of the problem without a reload", lambda: not at(place.terminal, STATUS).code or None)


async def test_a_file_that_the_next_start_would_lack_is_named_without_a_reload(place, tmp_path):
    node, file = other_follower(place), tmp_path / "secret"
    file.touch(mode=0o600)
    file.write_text(json.loads(node.config_file.read_text())["cluster_secret"])
    edit(node, cluster_secret=None, cluster_secret_file=str(file))
    assert at(place.terminal, DOCTOR).code == 0
    moved = file.rename(tmp_path / "moved")

    for look in (DOCTOR, STATUS):
        code, text = at(place.terminal, look)
        assert (code, f"{node.name} runs, but its next start would fail" in " ".join(text.split())) == (0, True), text

    back = Hand("correct the settings", partial(moved.rename, file))
    await Operator(place, back, untrue=["could not reload"]).repair()


async def test_a_refused_secret_is_a_problem(place):
    node = place.terminal
    secret = json.loads(node.config_file.read_text())["cluster_secret"]
    edit(node, cluster_secret=keygen())
    hang_up(node, "reload failed")
    assert at(node, STATUS).code == 1

    await Operator(place, *corrects(node, "correct the settings", cluster_secret=secret)).repair()


async def test_a_refused_secret_stays_a_problem_when_another_setting_changes(place):
    node = place.terminal
    edit(node, cluster_secret=keygen(), log_levle="debug")
    hang_up(node, "reload failed")

    edit(node, log_levle=None)
    wait_for("the next look at the files", lambda: "log_levle" not in at(node, STATUS).text or None)

    code, text = at(node, STATUS)
    assert (code, "put that secret back" in " ".join(text.split())) == (1, True), text


async def test_a_secret_that_came_too_early_is_no_problem_once_the_others_hold_it(place):
    node, new = place.terminal, keygen()
    secret = json.loads(node.config_file.read_text())["cluster_secret"]
    edit(node, cluster_secret=[new, secret])
    hang_up(node, "reload failed")
    assert "could not reload" in " ".join(at(node, DOCTOR).text.split())

    for other in (each for each in place.cluster if each is not node):
        edit(other, cluster_secret=[secret, new])
        hang_up(other)

    wait_for(
        "the end of the problem", lambda: "could not reload" not in " ".join(at(node, DOCTOR).text.split()) or None
    )
    assert "cluster secrets changed" not in node.log


async def test_a_new_secret_that_is_first_on_all_servers_is_moved(place):
    new, secret = keygen(), json.loads(place.terminal.config_file.read_text())["cluster_secret"]
    for node in place.cluster:
        edit(node, cluster_secret=[new, secret])
        hang_up(node, "reload failed")

    named = re.search(r"as the last line on (ca\d), (ca\d), or move it there", at(place.terminal, DOCTOR).text)
    for node in map(place.cluster.node, named.groups()):
        edit(node, cluster_secret=[secret, new])
        hang_up(node)

    wait_for("the end of the problem", lambda: "could not reload" not in at(place.terminal, DOCTOR).text or None)


async def test_the_command_names_the_server_whose_file_is_wrong(place):
    node = place.terminal
    edit(node, log_levle="debug")
    correct = Hand(rf"correct the settings of {node.name}\b", partial(edit, node, log_levle=None))

    await Operator(place, correct).achieve("caserver reload")
