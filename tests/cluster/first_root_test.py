"""Commands at real servers that cannot create their first root, and so have no tokens."""

import json
import signal

import pytest

from caserver.cli import main
from tests.testkit.processes.cluster import MANAGEMENT, wait_for
from tests.testkit.processes.first_root import CAUSE, NO_ROOT, without_vault


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with without_vault(tmp_path_factory.mktemp("first"), "n1", "n2", "n3") as found:
        yield found


@pytest.fixture
def run(capsys):
    def running(node, words, token=MANAGEMENT):
        assert main(words.split(), {"CASERVER_HTTP_ADDR": node.url, "CASERVER_HTTP_TOKEN": token}) == 1
        return " ".join("".join(capsys.readouterr()).split())

    return running


@pytest.mark.parametrize(
    "words",
    [
        "status",
        "doctor",
        "hosts",
        "cert web",
        "config set LeafCertTTL=24h",
        "rotate",
        "revoke -all",
        "tokens read -self",
        "review",
        "cluster add n4 -address=127.0.0.1:1",
        "cluster remove -id=n3",
    ],
)
@pytest.mark.parametrize("token", [MANAGEMENT, ""])
def test_commands_name_the_missing_root_and_do_not_blame_the_token(cluster, run, words, token):
    text = run(cluster.leader(), words, token)

    assert (NO_ROOT in text, CAUSE in text) == (True, True), text
    assert [each for each in ("your token", "lost-token", "-token-file", "help restore") if each in text] == []


@pytest.mark.parametrize("words", ["status", "hosts"])
def test_a_follower_points_to_the_leader(cluster, run, words):
    text = run(cluster.followers()[0], words)

    assert (NO_ROOT in text, f"for Raft is {cluster.leader().server_address}" in text) == (True, True), text


def test_the_remedy_needs_no_token_and_afterwards_a_wrong_token_is_named(tmp_path, run):
    with without_vault(tmp_path, "n1") as cluster:
        (node,) = cluster.nodes
        assert run(node, "hosts").endswith("send them SIGHUP (systemctl reload caserver)")

        node.config_file.write_text(
            json.dumps(json.loads(node.config_file.read_text()) | {"connect": {"enabled": True}})
        )
        node.process.send_signal(signal.SIGHUP)

        wait_for("the token", lambda: node.get("/v1/acl/hosts", token=MANAGEMENT).status == 200 or None)
        assert "the servers do not know your token" in run(node, "hosts", "wrong")


def test_a_released_spelling_keeps_its_error(cluster, run):
    assert run(cluster.leader(), "acl token list").endswith("Unexpected response code: 403 (ACL not found)")
