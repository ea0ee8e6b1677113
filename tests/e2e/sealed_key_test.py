"""The life of the sealing key, typed from the guides: three real servers, and the transit engine of a real OpenBao."""

import shutil
from http import HTTPStatus

import pytest

from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.manual import all_compared, blocks, compare, steps
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.sealed import sealed_site
from tests.testkit.programs.openbao import ROOT_TOKEN, binary
from tests.testkit.programs.transit import GUIDE, Transit

pytestmark = [pytest.mark.story, pytest.mark.slow, pytest.mark.program]

RESTORE = "guides/restore.md"


@pytest.fixture
def site(openbao, tmp_path):
    """A cluster with backup.snap from before a change of its secret."""
    with sealed_site(tmp_path, openbao) as site:
        site.save_backup()
        destinations = " ".join(f"root@{node.address}" for node in site.servers)
        site.admin.type(f"caserver secret change -dir=cluster {destinations}")
        site.offer("bao", binary())
        yield site


def on_admin(site, *commands, fails=False):
    first = site.servers.nodes[0]
    examples = {
        "bao ": f"BAO_ADDR={site.transit.server.address} BAO_TOKEN={ROOT_TOKEN} bao ",
        "keys/caserver": f"keys/{site.transit.key}",
        "ca1=10.0.0.1 ca2=10.0.0.2 ca3=10.0.0.3": site.servers.arguments,
        "10.0.0.1:8501": site.servers.https(first),
        "ssh root@10.0.0.1 cat ": f"cat ../../{first.name}",
    }
    printed = ""
    for command in commands:
        text = str(command)
        for example, value in examples.items():
            text = text.replace(example, value)
        printed = site.admin.type(text, fails=fails)
        compare(command, printed)
    return printed


def root_that_signs(node, token):
    def has_signed():
        answer = node.try_get("/v1/status/ready") and node.get("/v1/agent/connect/ca/leaf/web", token=token)
        return (answer and answer.status == HTTPStatus.OK) or None

    wait_for("a leaf", has_signed)
    return node.get("/v1/connect/ca/roots").json()["ActiveRootID"]


def test_backups_survive_a_rotation_a_move_and_the_loss_of_the_sealing_key(site, openbao, tmp_path):
    secrets = site.transit.opened(site.folder / "former.secrets")
    second = Transit.on(openbao, tmp_path / "second")
    on_admin(site, "mv backup.snap old.snap; caserver backup backup.snap")

    rotate_key(site)
    lose_and_restore(site, secrets)
    move_to(site, second, secrets)
    delete_key_and_rescue(site, second, secrets)


def rotate_key(site):
    servers = site.servers
    rotate, on_server, in_folder, (disable, reload, backup), delete = blocks(f"{GUIDE}#change-the-sealing-key")

    on_admin(site, *rotate, disable)  # too early, which the checks show while there is a way back
    assert "Do not restart this server" in on_admin(site, str(reload), fails=True)
    assert "cluster_secret does not open" in on_admin(site, str(backup), fails=True)
    on_admin(site, disable.replace("min_decryption_version=2", "min_decryption_version=1"))
    for node in servers:
        site.on_server(node, *on_server)
    on_admin(site, *in_folder, disable, reload, backup, *delete)
    assert list(site.transit.server.ask("GET", f"transit/keys/{site.transit.key}")["keys"]) == ["2"]
    all_compared("guides/sealed-secret.md#change-the-sealing-key")


def lose_and_restore(site, secrets):
    """Restore a backup from before the rotation, and then one from before the change of the secret."""
    servers = site.servers
    token = site.token
    root = root_that_signs(servers.leader(), token)
    (move, init), *_ = blocks(f"{RESTORE}#restore-into-a-new-cluster")
    (with_former,) = steps(f"{RESTORE}#a-backup-from-before-a-change-of-the-secret")
    for command in (init, with_former):
        servers.lose(*servers)
        on_admin(site, f"{move}; {command}; rm -r lost")
        site.install()
        assert [root_that_signs(node, token) for node in servers] == [root] * 3
        assert site.secrets() == secrets[:1]
    assert leaks(site.stored(), *secrets, ANY_KEY) == []


def move_to(site, second, secrets):
    servers = site.servers
    site.offer("transit2", second.program)
    on_server, in_folder = blocks(f"{GUIDE}#move-to-another-key")
    for node in servers:
        site.on_server(node, *on_server)
    on_admin(site, *in_folder)
    site.transit.delete_key()
    assert second.opened(site.folder / "former.secrets") == secrets
    assert [second.opened(site.file_of(node)) for node in servers] == [secrets[:1]] * 3
    assert leaks(site.stored(), *secrets, ANY_KEY) == []
    on_admin(site, "mkdir -p /media/safe", *map(str, steps(f"{GUIDE}#keep-a-way-to-the-backups")))


def delete_key_and_rescue(site, second, secrets):
    servers = site.servers
    second.delete_key()
    assert "not checked: " in on_admin(site, "caserver backup backup.snap")
    *running, restarted = servers
    servers.kill(restarted)
    second.server.ask("POST", f"transit/keys/{second.key}")
    (seal,), (take,) = blocks(f"{GUIDE}#if-the-sealing-key-is-lost")
    for node in running:
        site.on_server(node, seal)
    shutil.copy(site.file_of(running[0]), site.file_of(restarted))
    servers.start(restarted)
    assert "former.secrets does not open" in on_admin(site, take)
    on_admin(site, "caserver secret import -dir=cluster /media/safe/*/former.secrets")

    assert "Warning" not in on_admin(site, "caserver backup")
    assert second.opened(site.folder / "former.secrets") == secrets
    assert len({root_that_signs(node, site.token) for node in servers}) == 1
    assert not any("SecretNot" in node.get("/v1/status/ready").text for node in servers)
    assert leaks(site.stored(), *secrets, ANY_KEY) == []
    all_compared("guides/sealed-secret.md#if-the-sealing-key-is-lost")
