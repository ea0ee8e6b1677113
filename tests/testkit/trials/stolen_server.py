"""The drill for a stolen server: servers from ``caserver init``, joined hosts with traffic, and a thief with a disk.

It has a site of its own, because the runbook replaces the secret, the token and the CA of HTTPS of the other drills.
"""

from __future__ import annotations

import json
import re
import shutil
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

from spiffe import WorkloadApiClient
from spiffe.workloadapi.errors import ValidateJwtSvidError

from tests.testkit.builders.forgery import Forgery, forged_jwt
from tests.testkit.builders.web_certs import Pair, client_context
from tests.testkit.manual import blocks, compare
from tests.testkit.processes.cluster import SLOW_POLL, Cluster, Node, wait_for
from tests.testkit.processes.installed import Terminal
from tests.testkit.programs.examples import Machine
from tests.testkit.traffic.moving import FromInit
from tests.testkit.traffic.service_mesh import SERVERS, Mesh, service_mesh
from tests.testkit.trials.planted import Planted, partner_command

RUNBOOK = "runbooks/stolen-server.md"
ROOTS = "/v1/connect/ca/roots"
LEAF = "/v1/agent/connect/ca/leaf/shop"
BOOTSTRAP = "/v1/acl/bootstrap"
AUDIENCE = "web"
SCREEN = 40  # lines
HANDSHAKES = 6  # of each client in each stage
# The server of a machine with the file `crash` is killed just before its second round.
_SSH = """#!/bin/sh
root={machines}/${{2#root@}}
shift 2
case "$*" in *-round=2*) rm "$root/crash" 2>/dev/null && kill -KILL "$(cat "$root/pid")" && rm "$root/pid" ;; esac
export PATH="$root/opt/caserver/bin:/usr/bin:/bin" CASERVER_CLUSTER_SECRET_FILE="$root/etc/caserver/cluster_secret"
exec "$@" -config-dir="$root/etc/caserver/conf.d"
"""
_SYSTEMCTL = """#!/bin/sh
test "$*" = "reload caserver" && pid=$(cat {root}/pid) && kill -HUP "$pid"
"""


class Admin:
    """A shell with ``admin.env``. Its ``ssh`` leads to the directories of the servers, where ``systemctl`` only reloads."""

    def __init__(self, servers: FromInit, terminal: Terminal) -> None:
        self._servers, self._terminal = servers, terminal
        self.home = terminal.home
        machines = servers.directory / "machines"
        machines.mkdir()
        _program(terminal, "ssh", _SSH.format(machines=machines))
        for node in servers:
            (machines / node.address).symlink_to(servers.on(node).root)
            _program(servers.on(node), "systemctl", _SYSTEMCTL.format(root=servers.on(node).root))

    def type(self, *commands: str, fails: bool = False, **values: str) -> str:
        for node in self._servers.answering:
            (self._servers.on(node).root / "pid").write_text(str(node.process.pid))
        printed = ""
        for each in commands:
            own = self._terminal.type(f". cluster/admin.env; {each}", fails=fails, **values)
            compare(each, own.replace(str(self._terminal.root), ""))
            printed += own
        return printed


def _program(terminal: Terminal, name: str, text: str) -> None:
    file = terminal.root / "opt/caserver/bin" / name
    file.write_text(text)
    file.chmod(0o755)


def stolen_server(directory: Path, *, pause: float) -> None:
    """Steal the leader, and type the runbook. The next leader is killed in the change of the secret and in the revocation."""
    with FromInit(directory) as servers, ExitStack() as stack:
        admin, folder = _install(servers)
        admin.type("caserver jwt-issuer enable")
        token, urls = (
            (folder / "management.token").read_text().strip(),
            [f"https://{servers.https(n)}" for n in servers],
        )
        with service_mesh(servers.nodes[0], urls, token=token, pause=pause, prepared=partial(_joined, admin)) as mesh:
            stolen = servers.leader()
            other = json.loads(admin.type("caserver tokens create -service-identity=shop -format=json 2> /dev/null"))
            planted = Planted(stack, admin.home, servers.leader, token)
            disk = _steal(servers, stolen, token)
            planted.plant()
            admin.type("caserver acl disable")  # the thief has the management token, too
            with _thief(disk) as thief:
                leaf = partial(_leaf, thief, other["SecretID"], disk)
                assert _accepting(mesh, leaf()) == len(SERVERS), "the thief is refused already, so this proves nothing"
                jwt = _jwt(thief, disk)
                assert _is_valid(mesh, jwt)
                remove, change, review, (end_logins, end), save, add = blocks(f"{RUNBOOK}#steps")
                _forget(servers, stolen, folder / "admin.env")
                admin.type(*remove, STOLEN=stolen.name)
                _change_secret(servers, admin, *change)
                _flow(mesh)
                planted.undo(admin.type(*review, TIME=planted.since), admin.type)
                listed = admin.type("caserver review || true")
                (delete,) = re.findall(rf"(?s)Other tokens: \d+  \((caserver .+?)\).+?{other['AccessorID']}", listed)
                admin.type(f"{delete} {other['AccessorID']}")
                admin.type(partner_command(RUNBOOK), SERVICES="web", PARTNER_FILE=planted.partner_file.name)
                admin.type(end_logins)
                _revoke_all(servers, admin, end)
                admin.type(*save)
                forgery = leaf()
                wait_for("refusals of the thief", lambda: not _accepting(mesh, forgery) or None, poll=SLOW_POLL)
                assert not _is_valid(mesh, jwt)
                assert _is_valid(mesh, admin.type(f"caserver jwt -audience={AUDIENCE} shop").strip())

            planted.require_dead(admin.type)
            _check_disk(servers, stolen, folder, token, other["SecretID"])
            _add(servers, admin, stolen, folder, add)
            _check(servers, admin, forgery)
            _flow(mesh)
            assert not _accepting(mesh, forgery)


def _install(servers: FromInit) -> tuple[Admin, Path]:
    terminal = Terminal(servers.directory / "admin", {}, print, lambda _: None)
    terminal.home.mkdir(parents=True)
    shutil.copytree(servers.on(servers.nodes[0]).root / "opt", terminal.root / "opt", symlinks=True)
    terminal.run(f"caserver init -out=cluster {servers.arguments}")
    for node in servers:
        _start(servers, node, terminal.home / "cluster" / node.name)
    servers.wait_ready()
    token = (terminal.home / "cluster/management.token").read_text().strip()
    wait_for("the token", lambda: servers.leader().get("/v1/acl/tokens", token=token).status == HTTPStatus.OK or None)
    return Admin(servers, terminal), terminal.home / "cluster"


def _start(servers: FromInit, node: Node, folder: Path) -> None:
    shutil.copytree(folder, servers.on(node).home / folder.name)
    servers.on(node).type(f"caserver install {folder.name}", "systemctl start caserver")


@contextmanager
def _joined(admin: Admin, machine: Machine, service: str) -> Iterator[str]:
    admin.type(f"caserver invite -service={service} -out={service}.join")
    yield f'join_file = "{admin.home}/{service}.join"\nstate_dir = "{machine.directory}/state"\n'


def _steal(servers: FromInit, node: Node, token: str) -> Path:
    """Return the directory with the secret, the data and a backup of a server, which is gone."""
    disk = servers.on(node).root / "etc/caserver/conf.d"
    (disk / "backup.snap").write_bytes(node.get("/v1/snapshot", token=token).body)
    servers.kill(node)
    servers.leader()
    return disk


@contextmanager
def _thief(disk: Path) -> Iterator[Node]:
    """Run a cluster of one server from the stolen secret and backup."""
    secret = (disk / "cluster_secret").read_text().strip()
    settings = {"acl": {"enabled": True, "default_policy": "deny"}}
    with Cluster(disk.parent / "thief", ["thief"], secret=secret, settings=settings, grows=True) as cluster:
        cluster.nodes[0].extra.append(f"-restore={disk}/backup.snap")
        yield cluster.start_ready().nodes[0]


def _leaf(thief: Node, token: str, directory: Path) -> Forgery:
    leaf, (root,) = thief.get(LEAF, token=token).json(), thief.get(ROOTS).json()["Roots"]
    file = directory / "leaf.pem"
    file.write_text(leaf["PrivateKeyPEM"] + leaf["CertPEM"])
    return Forgery(root["ID"], root["RootCert"], client_context(None, Pair(file, file)))


def _jwt(thief: Node, disk: Path) -> str:
    """Sign with the key from the disk. The server of the thief would not: it has made new keys."""
    spiffe_id = f"spiffe://{thief.get(ROOTS).json()['TrustDomain']}/ns/default/dc/dc1/svc/shop"
    return forged_jwt(spiffe_id, AUDIENCE, disk / "backup.snap", (disk / "cluster_secret").read_text().strip())


def _is_valid(mesh: Mesh, jwt: str) -> bool:
    with WorkloadApiClient(f"unix://{mesh.web.directory}/run/workload.sock") as agent:
        try:
            return bool(agent.validate_jwt_svid(jwt, AUDIENCE))
        except ValidateJwtSvidError:
            return False


def _accepting(mesh: Mesh, forgery: Forgery) -> int:
    return sum(forgery.is_accepted(mesh.web.port(port)) for port in SERVERS)


def _flow(mesh: Mesh) -> None:
    mesh.wait_for_handshakes(HANDSHAKES, mesh.clients.counts())


def _forget(servers: FromInit, stolen: Node, file: Path) -> None:
    file.write_text(file.read_text().replace(servers.https(stolen), servers.https(servers.leader())))


def _change_secret(servers: FromInit, admin: Admin, command: str) -> None:
    leader, (follower,) = servers.leader(), servers.followers()
    names = {"SERVER_A": follower.address, "SERVER_B": leader.address}
    (servers.on(leader).root / "crash").touch()
    assert "run this command again" in admin.type(str(command), fails=True, **names)
    leader.exit_code()
    servers.restart(leader)
    servers.wait_ready()
    assert "A signing key is older than the secret" in admin.type(command, **names)


def _revoke_all(servers: FromInit, admin: Admin, command: str) -> None:
    leader = servers.leader()
    before = leader.get(ROOTS).json()["ActiveRootID"]
    with ThreadPoolExecutor(1) as pool:
        typed = pool.submit(admin.type, command)
        wait_for("the rotation", lambda: typed.done() or leader.get(ROOTS).json()["ActiveRootID"] != before or None)
        servers.kill(leader)
        servers.restart(leader)
        assert "Revoked" in typed.result()


def _check_disk(servers: FromInit, stolen: Node, folder: Path, *tokens: str) -> None:
    """The tokens and the bootstrap secret of the disk are refused. So is its server, by peers and by clients."""
    leader = servers.leader()
    for token in tokens:
        assert "ACL not found" in leader.get(LEAF, token=token).text
    index = re.search(r"reset index: (\d+)", leader.put(BOOTSTRAP).text)[1]
    (_data(servers, leader) / "acl-bootstrap-reset").write_text(index)
    for node, status in ((stolen, HTTPStatus.FORBIDDEN), (leader, HTTPStatus.OK)):
        secret = (_data(servers, node) / "acl-bootstrap-secret").read_text().strip()
        assert leader.put(BOOTSTRAP, token=secret).status == status

    servers.restart(stolen)
    servers.wait_for_log("another cluster_secret", stolen)
    https = partial(_is_trusted, servers, ssl.create_default_context(cafile=folder / "https-ca.pem"))
    wait_for("its listener", partial(stolen.try_get, "/v1/status/live"))
    assert (https(leader), https(stolen)) == (True, False)
    assert stolen.get("/v1/status/leader").json() == ""


def _data(servers: FromInit, node: Node) -> Path:
    return servers.on(node).root / "etc/caserver/conf.d/data"


def _is_trusted(servers: FromInit, tls: ssl.SSLContext, node: Node) -> bool:
    port = int(servers.https(node).rpartition(":")[2])
    try:
        return Node("", node.directory, port, 0, 0, address=node.address, tls=tls).get("/v1/status/live").body != b""
    except ssl.SSLCertVerificationError:
        return False


def _add(servers: FromInit, admin: Admin, node: Node, folder: Path, commands: list[str]) -> None:
    """A new machine takes the address of the stolen one. ``_start`` stands in for the copy and the installation."""
    init, copy, install, add = commands
    assert (copy, install) == ("scp -rp cluster/NEW root@ADDRESS:", "ssh root@ADDRESS caserver install NEW")
    servers.lose(node)
    shutil.rmtree(folder / node.name)
    admin.type(init, NEW="ca4", ADDRESS=node.address)
    _start(servers, node, folder / "ca4")
    admin.type(add, NEW="ca4", ADDRESS=node.server_address)
    servers.wait_ready()


def _check(servers: FromInit, admin: Admin, forgery: Forgery) -> None:
    shown = admin.type("caserver review")
    assert len(shown.splitlines()) < SCREEN, shown  # with room for a third host
    assert not re.search(r"(?m)^(FAIL|WARN +secret)", shown), shown
    (root,) = servers.leader().get(ROOTS).json()["Roots"]
    assert root["ID"] != forgery.root_id
    assert "older than the secret" not in admin.type("caserver secret")
