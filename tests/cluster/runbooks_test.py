"""The runbooks for losses and thefts, and the guides that they use, typed on servers from ``caserver init``."""

from __future__ import annotations

import json
import re
import shutil
from datetime import UTC, datetime

import pytest

from tests.testkit.manual import all_compared, blocks, compare, page, steps
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.installed import commands_of
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.traffic.moving import FromInit
from tests.testkit.trials.stolen_server import RUNBOOK

DOCTOR = "caserver doctor"
ROOTS = "caserver roots"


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
    for_hosts = page(RUNBOOK).partition("\n## In Kubernetes\n")[0]  # an operator follows only one of the two ways
    commands = [*steps(f"{RUNBOOK}#steps"), *re.findall(r"`((?:caserver|systemctl|vault) [^`]+)`", for_hosts)]

    assert len(commands) <= 15
    assert not re.search(r"[;|&]", "".join(commands)), "a line has more than one command"


def test_a_lost_server_rejoins_under_its_name(servers):
    rejoin, finish = blocks("runbooks/lost-server.md#steps")
    first, lost = servers.on(servers.nodes[0]), servers.nodes[2]
    servers.lose(lost)
    shutil.copytree(first.home / "cluster" / lost.name, servers.on(lost).home / "folder")

    servers.on(lost).type(*rejoin, FOLDER="folder")
    wait_for("the verdict", lambda: first.run("caserver status", fails=None).startswith("Healthy") or None)
    servers.on(lost).type(*finish)

    first.type(*steps("runbooks/lost-server.md#check"), varying=r"leader|follower")
    all_compared("runbooks/lost-server.md")


def test_the_runbooks_replace_a_lost_token_and_then_a_stolen_one(servers, tmp_path):
    admin = servers.on(servers.nodes[0])
    admin.run("caserver invite web-1 -service=web -out=web.join")
    files = (f"-join-file={admin.home}/web.join", f"-state-dir={tmp_path}/state", f"-out={tmp_path}/web")
    with WorkloadAgent(tmp_path, *files, "-service=web", "-exec=true"):
        wait_for("the leaf", lambda: (tmp_path / "web/cert.pem").exists() or None)
        (admin.home / "cluster/management.token").write_text(replace_the_lost_token(servers.on(servers.leader())))
        admin.export(CONSUL_HTTP_TOKEN_FILE="cluster/management.token")
        revoked = end_the_stolen_token(admin)

    (revoke,) = steps("runbooks/stolen-root.md#steps")
    assert revoke == steps("runbooks/stolen-token.md#steps")[-1]  # so one revocation serves both pages
    compare(revoke, revoked)
    all_compared("runbooks/lost-token.md")
    all_compared("runbooks/stolen-token.md")
    all_compared("runbooks/stolen-root.md#steps")


def root_ids(terminal):
    return {each["ID"] for each in json.loads(terminal.run(f"{ROOTS} -format=json"))["Roots"]}


def replace_the_lost_token(leader):
    """Type lost-token.md in a shell that has no token, and return the new token."""
    ask, (*reset, export), (list_, delete) = blocks("runbooks/lost-token.md#steps")
    assert [export] == steps("runbooks/recovery.md")
    leader.run("mv management.token lost.token")
    leader.export(CONSUL_HTTP_TOKEN_FILE="")

    leader.type(*reset, INDEX=re.search(r"reset index: (\d+)", leader.type(*ask, fails=True, varying=r"write \d+"))[1])
    leader.export(CASERVER_HTTP_TOKEN_FILE=leader.run(f"{export}; echo $CASERVER_HTTP_TOKEN_FILE").strip())
    lost = json.loads(leader.run("caserver tokens read -self -format=json -token-file=lost.token"))["AccessorID"]
    assert lost[:8] in leader.type(list_)
    leader.type(delete, ID=lost[:8])

    assert "ACL not found" in leader.run("caserver acl token list -token-file=lost.token", fails=True)
    leader.export(CASERVER_HTTP_TOKEN_FILE="")
    return (leader.home / "management.token").read_text()


def end_the_stolen_token(admin):
    """Type stolen-token.md after a thief has made a token for the service ``shop``. Return the output of ``revoke``."""
    replace, review, (end_logins, revoke) = blocks("runbooks/stolen-token.md#steps")
    roots, since = root_ids(admin), f"{datetime.now(UTC):%FT%TZ}"
    admin.run("cp cluster/management.token stolen.token")
    admin.run("caserver tokens create -service-identity=shop -description=backup -out=planted.token")

    admin.type(*replace)
    changes = admin.type(*review, TIME=since, varying=r"tokens: \d+")  # also those deleted earlier in that second
    (planted,) = re.findall(r'new +(\S+) .*"backup"', changes)
    admin.run(f"caserver tokens delete -id={planted}")
    admin.type(end_logins, varying=r"\d+ of hosts")
    revoked = admin.type(revoke)

    assert root_ids(admin).isdisjoint(roots)
    for name in ("stolen", "planted"):
        assert "ACL not found" in admin.run(f"caserver acl token read -self -token-file={name}.token", fails=True)
    return revoked


def test_the_guides_alone_rotate_back_up_and_restore_with_new_folders(servers, tmp_path):
    first = servers.on(servers.nodes[0])
    for link in ("rotate.md#rotate", "rotate.md#check", "rotate.md#the-way-back", "backup.md#save-a-backup-now"):
        first.type(*commands_of(f"guides/{link}")[0])
    before, backup = first.run(f"{ROOTS} -format=pem"), (first.home / "backup.snap").read_bytes()
    shutil.move(first.home / "cluster", tmp_path / "safe")
    servers.lose(*servers)

    first = servers.on(servers.nodes[0])
    shutil.move(tmp_path / "safe", first.home / "cluster")
    (first.home / "backup.snap").write_bytes(backup)
    init, install, finish, end_tokens = commands_of("guides/restore.md#restore-into-a-new-cluster")
    first.run(re.sub(r"10\.0\.[01]\.", "127.0.0.", "\n".join(init)))
    start(servers, first.home / "cluster", install)
    kept = first.home / "cluster/ca1/data/raft.log"  # as if a server ran in its folder
    kept.touch()
    first.type(*finish)
    assert list(first.home.glob("cluster/*/data/*")) == [kept]

    for folder in ("cluster", "lost"):  # each has its own management token
        assert first.run(f". {folder}/admin.env; caserver tokens > /dev/null; {ROOTS} -format=pem") == before
    assert "from before the restore still work" in first.run(f". cluster/admin.env; {DOCTOR}")
    first.run("cp lost/management.token old.token")

    first.run("\n".join(end_tokens))

    assert "ACL not found" in first.run(
        ". cluster/admin.env; caserver acl token list -token-file=old.token", fails=True
    )
    assert first.run(". cluster/admin.env; caserver operator review").startswith("Management tokens: 1 ")
