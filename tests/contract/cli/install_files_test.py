"""``install`` extends existing files and the unit. It and ``uninstall`` keep the operator's files."""

import asyncio
import json
import os
import re
import ssl
import threading
from contextlib import nullcontext
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

import caserver.server
from caserver.cli import main
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.setup.install_wait import _reasons, wait_for_cluster
from caserver.client import ClientSettings
from caserver.common.environment import SystemEntropy
from caserver.common.settings.document import read
from caserver.server.config.agent_config import AgentConfig
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret
from tests.testkit.api.acl_world import guarded
from tests.testkit.cli import installing
from tests.testkit.cli.init_folders import PORTS
from tests.testkit.cli.installing import AGENT, SECRET, UNIT, WEB, WORKLOAD, edit, left
from tests.testkit.processes.cluster import free_ports

admin, folder, join_flag = installing.admin, installing.folder, installing.join_flag
server, system = installing.server, installing.system
HSM = f"{UNIT}.d/hsm.conf"


def with_module(server, module):
    server.write("etc/caserver/conf.d/hsm.hcl", f'connect {{ pkcs11 {{ module = "{module}" }} }}' if module else "")
    server.server(server.root / "etc/caserver")


@pytest.mark.parametrize(
    ("module", "expected"),
    [
        ("libsofthsm2.so", {"SupplementaryGroups=softhsm", "ReadWritePaths=-/srv/tokens"}),
        ("libtpm2_pkcs11.so.1", {"ReadWritePaths=-/etc/tpm2_pkcs11", "PrivateDevices=no", "ProtectClock=no"}),
        ("libvendor.so", {"PrivateDevices=no", "ProtectClock=no"}),
    ],
)
def test_the_unit_opens_for_a_module_and_closes_without_it(server, module, expected):
    server.names["group"].add("softhsm")  # a missing group, as tss here, would keep the unit from starting
    server.write("etc/softhsm/softhsm2.conf", "# directories.tokendir = /old\ndirectories.tokendir = /srv/tokens/\n")

    with_module(server, f"/usr/lib/{module}")
    assert set(re.findall(r"(?m)^\w+=.*", server.text(HSM))) == expected

    with_module(server, "")
    assert HSM not in left(server)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files for other users")
@pytest.mark.parametrize("owner", [0, 4711])
def test_a_token_of_another_user_stays_theirs_although_root_has_added_a_key(server, capsys, owner):
    token = "var/lib/softhsm/tokens/1"
    server.write(f"{token}/token.object", "\0" * 7 + " " + "mesh".ljust(32))
    server.write(f"{token}/key.object", "key")
    os.chown(server.root / token, owner, -1)
    server.write("etc/caserver/conf.d/hsm.hcl", 'connect { pkcs11 { module = "/libsofthsm2.so", token = "mesh" } }')
    server.failing = "-R"

    with pytest.raises(CommandFailed, match="it broke") if owner == 0 else nullcontext():
        server.server(server.root / "etc/caserver")

    assert ("belongs to another user" in capsys.readouterr().err) == bool(owner)


def test_an_edited_file_for_the_module_stays(server):
    with_module(server, "/usr/lib/libvendor.so")
    edit(server.root / HSM, "[Service]", "[Service]\nEnvironment=A=1")

    for module in ("/usr/lib/libsofthsm2.so", ""):
        with_module(server, module)
        assert "A=1" in server.text(HSM)


def test_erase_keeps_the_files_of_the_operator_and_the_secret_that_they_may_need(server, capsys):
    own = {
        "var/lib/caserver/tokens/1/token.object",
        "var/lib/caserver-backups/last year.tar",
        "var/log/caserver/notes.txt",
    }
    for name in (*own, "var/log/caserver/audit.log.2.gz"):
        server.write(name, "text")

    for _ in range(2):
        server.uninstall(erase=True)
        assert left(server) == {*own, SECRET, AGENT}

    assert "    /var/lib/caserver/tokens (your own)\n" in capsys.readouterr().out


def test_erase_keeps_the_secret_for_a_packed_backup(server):
    server.write("var/lib/caserver-backups/old.snap.xz", "text")

    server.uninstall(erase=True)

    assert SECRET in left(server)


def test_erase_keeps_a_key_beside_the_settings(server):
    server.write("etc/caserver/conf.d/https.key", "key")

    server.uninstall(erase=True)

    assert left(server) == {"etc/caserver/conf.d/https.key"}


def test_erase_knows_every_file_that_a_server_declares(server):
    sources = "".join(each.read_text() for each in Path(caserver.server.__file__).parent.rglob("*.py"))
    declared = "".join(re.findall(r'(?m)^(?:[A-Z_]*FILE,? )+= (".*?")(?:  #|$)', sources))
    names = re.findall(r'"([-\w.]+)"', declared)
    assert {"raft.log", "keys.json"} <= set(names)
    for name in set(names) - {"node.json"}:
        server.write(f"var/lib/caserver/{name}", "text")

    server.uninstall(erase=True)

    assert left(server) == set(), "add the name to _NAMES in cli/setup/uninstall.py"


@pytest.mark.slow
@pytest.mark.parametrize("block", [None, '# workload "web" {\nworkload "web" { directory = "/run/caserver/web" }\n'])
def test_a_service_gets_a_socket_later_and_erase_keeps_what_was_set_aside(system, join_flag, block):
    system.workload(join_flag(), *WEB)
    if block:
        system.write(WORKLOAD, system.text(WORKLOAD).partition('workload "web"')[0] + block)
    (system.root / WORKLOAD).chmod(0o600)

    system.workload("-service=web", "-socket=/run/caserver/web.sock")

    expected = {"directory": "/run/caserver/web", "socket": "/run/caserver/web.sock"}
    assert read(system.root / WORKLOAD).values["workload"] == {"web": expected}
    assert (system.events[-1], (system.root / WORKLOAD).stat().st_mode & 0o777) == ("restart", 0o600)
    system.write("run/caserver/web/key.pem.kept-1", "key")
    system.uninstall(erase=True)
    assert left(system) == {"run/caserver/web/key.pem.kept-1"}


@pytest.mark.slow
def test_a_join_string_replaces_a_join_string_but_no_token(admin, tmp_path):
    token = Path(admin["CONSUL_HTTP_TOKEN_FILE"]).read_text()
    (tmp_path / "out").write_text(token)

    for _ in range(2):
        assert main(["acl", "join-token", "create", "-service=web", f"-out={tmp_path}/out"], admin) == 0

    assert {each.name: each.read_text() for each in tmp_path.glob("out.*")} == {"out.kept-1": token}


def test_install_does_not_wait_for_a_server_that_is_not_installed_yet(tmp_path, capsys):
    ports = [f"-{name}-port={port}" for name, port in zip(PORTS, free_ports(4), strict=True)]
    assert main(["init", f"-out={tmp_path}", *ports, "ca1=127.0.0.1"], {}) == 0

    config = AgentConfig.load([f"{tmp_path}/ca1/agent.hcl"], flags={}, environ={}, hostname="ca1")

    assert wait_for_cluster(config) is False

    assert "does not answer yet" in capsys.readouterr().out


@pytest.mark.parametrize("codes", [[], ["NoLeader"]])
def test_install_calls_only_a_cluster_with_a_leader_ready(tmp_path, capsys, codes):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"Degraded": [{"Code": each, "Reason": "why"} for each in codes]}).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        assert main(["init", f"-out={tmp_path}", f"-https-port={server.server_port}", "ca1=127.0.0.1"], {}) == 0
        config = AgentConfig.load([f"{tmp_path}/ca1/agent.hcl"], flags={}, environ={}, hostname="ca1")
        ca = HttpsCA(Keyring([decode_secret(config.cluster_secrets[0].reveal())]))
        certificate, key = ca.issue(["127.0.0.1"], datetime.now(UTC), SystemEntropy())
        (tmp_path / "pem").write_text(certificate + key.reveal())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / "pem")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()

        assert wait_for_cluster(config, seconds=0) is (not codes)

    assert ("not ready after 0 s: why" in capsys.readouterr().err) == bool(codes)


async def test_install_sees_that_a_server_has_no_leader_yet():
    async with guarded(dev=False, node="n1", leader="n2") as world:
        settings = ClientSettings("{}:{}".format(*world.server.addresses[0]))
        assert await asyncio.to_thread(_reasons, settings) == []
        world.log.step_down()

        assert "leader" in " ".join(await asyncio.to_thread(_reasons, settings))
