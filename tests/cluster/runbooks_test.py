"""The runbooks for thefts, and the guides that they use, typed on servers from ``caserver init``."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.testkit.manual import blocks, page
from tests.testkit.processes.cluster import wait_for
from tests.testkit.traffic.moving import FromInit
from tests.testkit.trials.stolen_server import RUNBOOK, Admin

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


def test_the_runbook_for_a_stolen_server_has_at_most_15_commands():
    text = page(RUNBOOK)
    typed = [command for part in ("steps", "check") for block in blocks(f"{RUNBOOK}#{part}") for command in block]

    assert len(typed) == len(re.findall(r"(?m)^ +# |^# caserver", text)) <= 15
    assert not re.search(r"[;|&]", "".join(typed)), "a line has more than one command"
    assert not re.search(r"`(caserver|systemctl|vault) ", text), "the text has further commands"


def test_the_guide_changes_the_secret_without_a_restart(servers):
    (prepare,), (change,) = blocks("guides/change-secret.md#change-it")
    ((status,),) = blocks("guides/change-secret.md#check")
    admin, first = Admin(servers, servers.on(servers.nodes[0])), servers.on(servers.nodes[0])
    names = {f"SERVER_{letter}": node.address for letter, node in zip("ABC", servers, strict=True)}
    authorities, processes = first.home / "cluster/https-ca.pem", [node.process for node in servers]
    old = authorities.read_text()

    admin.type(prepare, **names)
    assert authorities.read_text().count("BEGIN") == 2
    assert "Next: Round 2 of 3" in admin.type(status)
    assert "A signing key is older than the secret" in admin.type(change, **names)

    assert (authorities.read_text().count("BEGIN"), old in authorities.read_text()) == (1, False)
    assert "Next:" not in admin.type(status)
    assert [node.process for node in servers if node.running] == processes
    verify = "caserver audit verify /var/log/caserver/audit.log"
    assert re.search(r"lines 1 to \d+ cannot be checked without key", first.run(verify, fails=True))
    assert "No line was changed" in first.run(f"CASERVER_CLUSTER_SECRET_FILE=cluster/former.secrets {verify}")


def test_root_on_the_leader_replaces_a_lost_token(servers):
    ask, reset, (list_, delete) = blocks("runbooks/lost-token.md#steps")
    leader = servers.on(servers.leader())
    leader.run("mv management.token lost.token")

    leader.type(*reset, INDEX=re.search(r"reset index: (\d+)", leader.type(*ask, fails=True))[1])
    lost = json.loads(leader.run("caserver acl token read -self -format=json -token-file=lost.token"))["AccessorID"]
    assert lost in leader.type(list_)
    leader.type(delete, ACCESSOR_ID=lost)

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
    init, install, finish, end_tokens = blocks("guides/restore.md#restore-into-a-new-cluster")
    first.run("\n".join(init).replace("10.0.1.", "127.0.0."))
    start(servers, first.home / "cluster", install)
    first.type(*finish)

    for folder in ("cluster", "lost"):  # each has its own management token
        assert first.run(f". {folder}/admin.env; caserver acl token list > /dev/null; {ROOTS} -format=pem") == before
    assert "from before the restore still work" in first.run(f". cluster/admin.env; {DOCTOR}")
    first.run("cp lost/management.token old.token")

    first.run("\n".join(end_tokens))

    assert "ACL not found" in first.run(
        ". cluster/admin.env; caserver acl token list -token-file=old.token", fails=True
    )
    assert first.run(". cluster/admin.env; caserver operator review").startswith("Management tokens: 1 ")
