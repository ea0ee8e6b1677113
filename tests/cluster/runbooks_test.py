"""The runbooks for thefts, and the guides that they use, typed on servers from ``caserver init``."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.testkit.builders.forgery import forge
from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import wait_for
from tests.testkit.traffic.moving import FromInit

pytestmark = pytest.mark.timeout(300)

ACTIVE = re.compile(r"^(\S+) +true ", re.MULTILINE)
DOCTOR = "caserver connect ca doctor"
ROOTS = "caserver connect ca roots"


def start(servers, folders, commands):
    """Give each machine its folder and the management token, type ``commands`` there, and wait for the cluster."""
    for node in servers:
        terminal = servers.on(node)
        shutil.copytree(folders / node.name, terminal.home / "folder", dirs_exist_ok=True)
        shutil.copy(folders / "management.token", terminal.home)
        terminal.export(CONSUL_HTTP_ADDR=node.url)
        terminal.type(*commands, FOLDER="folder")
    wait_until_healthy(servers.on(servers.nodes[0]))


def wait_until_healthy(terminal):
    wait_for("a healthy cluster", lambda: "healthy!" in terminal.run(f"{DOCTOR} && echo healthy! || :") or None)


@pytest.fixture
def servers(tmp_path):
    with FromInit(tmp_path) as servers:
        first = servers.on(servers.nodes[0])
        first.run(f"caserver init -out=cluster {servers.arguments}")
        start(servers, first.home / "cluster", ["caserver install -no-start FOLDER", "systemctl start caserver"])
        for node in servers:  # ``FromInit`` runs a folder in place
            servers.on(node).run(
                "mkdir /var/log; ln -s /etc/caserver/conf.d /var/log/caserver; "
                "ln -s /etc/caserver/conf.d/data /var/lib/caserver"
            )
        yield servers


def change_secret(servers, nodes):
    generate, one, https_ca, two, status, verify, three = blocks("guides/change-secret.md#change-it")
    first = servers.on(nodes[0])

    def in_turn(commands):
        for node in nodes:
            servers.on(node).type(*commands)
            wait_until_healthy(servers.on(node))

    first.type(*generate)
    for node in nodes:
        servers.on(node).run("cp /etc/caserver/cluster_secret old.secret")
        (servers.on(node).home / "new.secret").write_text((first.home / "new.secret").read_text())
    in_turn(one)
    assert "CAs of this cluster: 2" in first.type(*https_ca)
    in_turn(two)
    wait_for("a removable key", lambda: re.search(r" 0 +yes$", first.type(*status), re.MULTILINE))
    assert "No line was changed" in first.type(*verify)
    in_turn(three)
    assert "CAs of this cluster: 1" in first.type(*https_ca)


def replace_token(terminal):
    """Type the steps for somebody who has a management token."""
    *_, create, delete = blocks("runbooks/lost-token.md#steps")
    listed = terminal.type(*create)
    kept = json.loads(terminal.run("caserver acl token read -self -format=json"))["AccessorID"]
    for token in json.loads(terminal.run("caserver acl token list -format=json")):
        assert token["AccessorID"] in listed
        if token.get("Policies") and token["AccessorID"] != kept:
            terminal.type(*delete, ACCESSOR_ID=token["AccessorID"])


def test_the_files_of_a_stolen_server_are_worthless_only_after_the_whole_runbook(servers):
    remove, review = blocks("runbooks/stolen-server.md#steps")
    *kept, stolen = servers.nodes
    first = servers.on(kept[0])
    first.run("caserver connect ca rotate; caserver snapshot save stolen.snap; cp management.token stolen.token")
    forgery = forge("shop", first.home / "stolen.snap", (first.home / "folder/cluster_secret").read_text().strip())
    servers.kill(stolen)

    wait_for("the removal", lambda: servers.leader() is not stolen or None)
    first.type(*remove, NAME=stolen.name)
    change_secret(servers, kept)
    assert forgery.root_pem in first.run(f"{ROOTS} -format=pem")

    replace_token(first)
    before = first.type(*review)
    for commands in blocks("runbooks/stolen-root.md#steps"):
        first.type(*commands, ROOT_ID=ACTIVE.search(before)[1])

    (left,) = re.findall(r"^(\S+) +(?:true|false) ", first.run(ROOTS), re.MULTILINE)
    assert left not in before
    assert "ACL not found" in first.run("caserver acl token list -token-file=stolen.token", fails=True)


def test_root_on_the_leader_replaces_a_lost_token(servers):
    ask, reset, *_ = blocks("runbooks/lost-token.md#steps")
    leader = servers.on(servers.leader())
    leader.run("mv management.token lost.token")

    leader.type(*reset, INDEX=re.search(r"reset index: (\d+)", leader.type(*ask, fails=True))[1])
    leader.run("caserver acl token list -token-file=lost.token")
    replace_token(leader)

    assert "ACL not found" in leader.run("caserver acl token list -token-file=lost.token", fails=True)


def test_the_guides_alone_rotate_back_up_and_restore_with_new_folders(servers, tmp_path):
    first = servers.on(servers.nodes[0])
    for link in ("rotate.md#rotate", "rotate.md#check", "rotate.md#the-way-back", "backup.md#save-a-backup-now"):
        first.type(*blocks(f"guides/{link}")[0])
    before, backup = first.run(f"{ROOTS} -format=pem"), (first.home / "backup.snap").read_bytes()
    shutil.move(first.home / "cluster", tmp_path / "safe")
    servers.lose(*servers)

    first = servers.on(servers.nodes[0])
    shutil.move(tmp_path / "safe", first.home / "cluster")
    (first.home / "backup.snap").write_bytes(backup)
    init, install, finish = blocks("guides/restore.md#restore-into-a-new-cluster")
    first.run("\n".join(init).replace("10.0.1.", "127.0.0."))
    start(servers, first.home / "cluster", install)
    first.type(*finish)

    for folder in ("cluster", "lost"):  # each has its own management token
        assert first.run(f". {folder}/admin.env; caserver acl token list > /dev/null; {ROOTS} -format=pem") == before
