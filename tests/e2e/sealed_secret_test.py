"""Three servers whose secret a real OpenBao has sealed: what their disks give, and that every procedure keeps it so."""

import json
import shutil
import signal
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path

import pytest

from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.node import archive
from caserver.server.state.machine.codec import decode_state
from tests.testkit.builders.opened_keys import open_root_key
from tests.testkit.judges.leaks import ANY_KEY, files_in, leaks
from tests.testkit.processes.cluster import Cluster, run_cli, wait_for
from tests.testkit.processes.sealed import FLAGS, SealedSite, sealed_site
from tests.testkit.programs.transit import Transit

pytestmark = [pytest.mark.story, pytest.mark.slow, pytest.mark.program]

LEAF = "/v1/agent/connect/ca/leaf/"


def root_key(backup, secret):
    with backup.open("rb") as file:
        state = decode_state(archive.read(file)[1])
    return open_root_key(state.active_root, Keyring([decode_secret(secret)])).reveal()


def backups_of(directory):
    return wait_for("an automatic backup", lambda: sorted(directory.rglob("backups/*.snap")) or None)


def thief(directory, disk, **settings):
    """Return a single server that begins from the secret and a backup on a copied disk."""
    cluster = Cluster(directory, ["thief"], settings={"cluster_secret_file": str(disk / "cluster_secret"), **settings})
    cluster.nodes[0].extra.append(f"-restore={backups_of(disk)[-1]}")
    return cluster


def signs(node, token, service):
    return node.get(LEAF + service, token=token).status == HTTPStatus.OK


@pytest.fixture(scope="module")
def site(openbao, tmp_path_factory):
    with sealed_site(tmp_path_factory.mktemp("sealed"), openbao) as site:
        yield site


def require_nothing_on_the_disks(site: SealedSite, *further):
    secrets = site.secrets()
    assert all(backups_of(site.servers.on(node).root) for node in site.servers)
    key = root_key(site.save_backup(), secrets[0])
    assert leaks(site.stored(), *secrets, *further, key, ANY_KEY) == []
    assert leaks(files_in(*(site.servers.on(node).root / "etc" for node in site.servers)), site.token) == []


def test_the_search_finds_the_secret_of_a_plain_cluster_and_its_disk_signs(tmp_path):
    settings = {"snapshot": {"dir": str(tmp_path / "disk/backups")}}
    with Cluster(tmp_path / "disk", ["ca1"], settings=settings, grows=True) as cluster:
        secret = json.loads(cluster.start_ready().nodes[0].config_file.read_text())["cluster_secret"]
        name = cluster.nodes[0].get("/v1/connect/ca/roots").json()["TrustDomain"].removesuffix(".consul")
        backups = backups_of(tmp_path / "disk")

    assert leaks(files_in(*backups), name) == [name], "the search is blind for backups"
    assert leaks(files_in(tmp_path / "disk"), secret) == [secret]
    (tmp_path / "disk/cluster_secret").write_text(secret)
    with thief(tmp_path / "thief", tmp_path / "disk") as copy:
        assert signs(copy.start_ready().nodes[0], None, "web")


def test_disks_and_backups_have_neither_the_secret_nor_a_key_of_the_ca(site):
    site.admin.type("caserver jwt-issuer enable")
    assert all(signs(node, site.token, f"web-{node.name}") for node in site.servers)

    require_nothing_on_the_disks(site)
    assert "FAIL" not in site.admin.type("caserver doctor")


def test_a_copied_disk_signs_nothing_without_openbao(site, openbao, tmp_path):
    victim = site.servers.on(site.servers.leader()).root / "etc/caserver/conf.d"
    backups_of(victim)
    disk = shutil.copytree(victim, tmp_path / "disk")
    own = Transit.on(openbao, tmp_path / "own")  # a valid token, for another key
    own.program.write_text(own.program.read_text().replace(own.key, site.transit.key))
    bootstrap = (disk / "data/acl-bootstrap-secret").read_text().strip()

    assert "bootstrap no longer allowed" in site.servers.leader().put("/v1/acl/bootstrap", token=bootstrap).text
    with thief(tmp_path / "without", disk) as copy:
        copy.start()
        assert (copy.nodes[0].exit_code(), "no command that opens it" in copy.nodes[0].log) == (1, True)
    with thief(tmp_path / "with", disk, cluster_secret_seal=own.commands) as copy:
        (node,) = copy
        copy.start()
        wait_for("a second attempt", lambda: node.log.count("permission denied") > 1 or None)
        assert (node.try_get(LEAF + "web"), node.data_dir.exists()) == (None, False)

        own.token_file.write_text(site.transit.token_file.read_text())  # only access was missing
        copy.wait_ready()
        assert signs(node, site.token, "web")


def test_without_openbao_running_servers_go_on_and_a_starting_one_keeps_trying(site):
    servers, lost = site.servers, site.servers.leader()
    site.transit.shut_out()
    servers.kill(lost)
    servers.start(lost)
    asked, other = (node for node in servers if node is not lost)
    wait_for("a leaf of the new leader", lambda: signs(asked, site.token, "shop") or None)

    reloaded = other.put("/v1/agent/reload", token=site.token).json()
    assert "permission denied" in reloaded["Kept"][0]["Remedy"]
    ready = other.get("/v1/status/ready")
    assert (ready.status, "SecretNotOpened" in ready.text, "denied" in ready.text) == (HTTPStatus.OK, True, False)
    said = site.admin.type(f"caserver doctor -http-addr=https://{servers.https(asked)}", fails=True)
    assert f"SecretNotOpened: {other.name} could not open its secret at the next start" in said
    servers.wait_for_log("the server keeps trying", lost)
    lost.process.send_signal(signal.SIGHUP)

    site.transit.admit()
    servers.wait_ready()
    other.put("/v1/agent/reload", token=site.token)
    assert "SecretNotOpened" not in other.get("/v1/status/ready").text
    servers.wait_for_log("settings reloaded", lost)


def test_a_running_cluster_moves_to_plain_and_back_one_server_at_a_time(site):
    servers = site.servers
    for verb, is_sealed in (("unseal", False), ("seal", True)):
        for node in servers:
            servers.on(node).export(CASERVER_CLUSTER_SECRET_FILE=str(site.file_of(node)))
            servers.on(node).run(f"caserver secret {verb} -no-reload -config-dir=/etc/caserver/conf.d")

            assert site.file_of(node).read_text().startswith("sealed:") == is_sealed
            assert node.put("/v1/agent/reload", token=site.token).status == HTTPStatus.OK
            ready = node.get("/v1/status/ready").text
            assert ("SecretNotOpened" in ready, "SecretNotSealed" in ready) == (False, not is_sealed)
            assert all(signs(each, site.token, f"{verb}-{node.name}") for each in servers)


def test_a_change_of_the_secret_a_new_server_and_the_offline_commands_write_no_plain_secret(site):
    servers, (old,) = site.servers, site.secrets()

    site.admin.type(f"caserver secret change -dir=cluster {' '.join(f'root@{node.address}' for node in servers)}")

    (new,) = site.secrets()
    assert site.transit.opened(site.folder / "former.secrets") == [new, old] != [old, old]
    site.admin.type("caserver init -add -out=cluster ca4=127.0.0.4")
    with ExitStack() as stack:
        site.run_in_place(stack, site.folder / "ca4")
        site.admin.type(f"caserver cluster add ca4 -address=127.0.0.4:{servers.nodes[0].server_port}")
        site.admin.type("caserver cluster remove ca4")
    stopped = servers.followers()[0]
    servers.stop(stopped)
    settings = "-config-dir=/etc/caserver/conf.d"
    servers.on(stopped).export(CASERVER_CLUSTER_SECRET_FILE=str(site.file_of(stopped)))
    servers.on(stopped).run(f"caserver recover export {settings} -out=export")
    servers.start(stopped)
    export = shutil.copy(servers.on(stopped).home / "export", site.admin.home)
    site.admin.type(f"caserver recover import -survivor -config-dir=cluster/ca1 {Path(export).name}")
    trail = f"{servers.on(stopped).root}/etc/caserver/conf.d/audit.log"
    environ = {"CASERVER_CLUSTER_SECRET_FILE": str(site.folder / "former.secrets"), "PATH": site.path}
    verified = run_cli("audit", "verify", f"-config-file={site.folder}/ca1/agent.hcl", trail, environ=environ)
    assert verified.returncode == 0, verified.stderr
    servers.wait_ready()
    require_nothing_on_the_disks(site, old)


def test_a_restored_cluster_has_the_same_ca_and_a_sealed_secret(site):
    restore, home = f"caserver init -restore={site.save_backup().name} {{}} ca9=127.0.0.9", site.admin.home
    only_secret = "-secret-file=cluster/ca1/cluster_secret -out=other"

    site.admin.type(restore.format("-config-dir=cluster/ca1 -out=new"))
    assert "it is sealed; give -seal-with" in site.admin.type(restore.format(only_secret), fails=True)
    site.admin.type(restore.format(f"{only_secret} {FLAGS}"))

    with ExitStack() as stack:
        node = site.run_in_place(stack, home / "new/ca9")
        wait_for("a leaf", lambda: (node.try_get("/v1/status/ready") and signs(node, site.token, "web")) or None)
        roots = [each.get("/v1/connect/ca/roots").json()["ActiveRootID"] for each in (node, site.servers.leader())]
    assert roots[0] == roots[1]
    assert site.transit.opened(home / "other/ca9/cluster_secret") == site.secrets()
    assert leaks(files_in(home / "new", home / "other"), *site.secrets(), ANY_KEY) == []
