"""A real workload agent with its server, and a client of SPIFFE's Workload API."""

from __future__ import annotations

import os
import resource
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from cryptography import x509
from spiffe import WorkloadApiClient
from spiffe.workloadapi.errors import FetchX509SvidError

from caserver.common.net.listening import OPENING_SECONDS
from tests.testkit.builders import jwts
from tests.testkit.doubles.fake_ca import FakeCA, serving
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    MANAGEMENT,
    Cluster,
    Node,
    free_ports,
    give_back,
    keygen,
    run_cli,
    wait_for,
)
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.waiting import HANG_LIMIT

CONFIGURATION = """
servers = ["127.0.0.1:1", "{server}"]
socket  = "{directory}/api.sock"
metrics_addr = "127.0.0.1:{port}"
workload "web" {{
  user      = "{user}"
  directory = "{directory}/web"
  exec      = ["touch", "{directory}/reloaded"]
}}
"""


@dataclass
class Host:
    """A host with a workload agent, and the server of its CA."""

    directory: Path
    cluster: Cluster
    agent: WorkloadAgent
    port: int  # for metrics

    @property
    def server(self) -> Node:
        return self.cluster.nodes[0]

    @property
    def files(self) -> Path:
        return self.directory / "web"

    def configure(self, *, user: int = os.geteuid(), more: str = "") -> None:
        text = CONFIGURATION.format(server=self.server.url, directory=self.directory, user=user, port=self.port)
        (self.directory / "workload.hcl").write_text(text + more)

    def reload(self, message: str) -> None:
        self.agent.reload()
        wait_for(f"the log line {message!r}", lambda: message in self.agent.log or None)

    def fetch(self) -> x509.Certificate:
        """Return the leaf that the socket offers."""
        with WorkloadApiClient(f"unix://{self.directory}/api.sock") as client:
            return client.fetch_x509_svid().leaf

    def page(self, path: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=HANG_LIMIT) as answer:
            return str(answer.read(), "ascii")

    def await_problem(self, value: int) -> None:
        line = f'caserver_workload_problem{{service="web"}} {value}\n'
        wait_for(line, lambda: line in self.page("/metrics") or None)

    def withdraw(self) -> None:
        former = self.server.get("/v1/connect/ca/roots").json()["ActiveRootID"]
        assert self.server.put("/v1/connect/ca/distrust").status == 200
        assert self.server.put(f"/v1/connect/ca/withdraw?root={former}").status == 200

    def is_ready(self) -> bool:
        try:
            return self.page("/ready") == "ready\n"
        except urllib.error.HTTPError as exc:
            exc.close()
            return False

    def written(self) -> x509.Certificate:
        return x509.load_pem_x509_certificate((self.files / "cert.pem").read_bytes())

    def verify(self) -> None:
        """Let OpenSSL verify the files."""
        cert, roots = self.files / "cert.pem", self.files / "roots.pem"
        subprocess.run(
            ["openssl", "verify", "-CAfile", roots, "-untrusted", cert, cert], check=True, capture_output=True
        )


@pytest.fixture
def host(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Host]:
    with Cluster(tmp_path, ["n1"], **getattr(request, "param", {"dev": True})).start_ready() as cluster:
        agent, (port,) = WorkloadAgent(tmp_path, f"-config-file={tmp_path}/workload.hcl"), free_ports(1)
        host = Host(tmp_path, cluster, agent, port)
        host.configure()
        with host.agent:
            yield host
        give_back([port])


def test_a_service_keeps_its_identity(host: Host) -> None:
    first = host.written()
    host.verify()
    assert host.fetch() == first
    wait_for("the command", lambda: (host.directory / "reloaded").exists() or None)
    assert host.page("/ready") == "ready\n"
    assert 'caserver_workload_problem{service="web"} 0\n' in host.page("/metrics")

    # A withdrawn root replaces the leaf at once.
    host.withdraw()
    wait_for("another leaf", lambda: host.written() != first or None)
    second = host.written()
    host.verify()

    # Without any server, a killed agent continues with its files.
    assert host.server.process is not None
    host.server.process.kill()
    host.agent.kill()
    host.agent.start()
    assert host.fetch() == host.written() == second

    # A reload with a fault changes nothing. Then another user owns the service.
    host.configure(more="wrong = true")
    host.reload("reload failed")
    assert host.fetch() == second
    host.configure(user=12345)
    host.reload("reloaded: services=1")
    with pytest.raises(FetchX509SvidError, match="PERMISSION_DENIED"):
        host.fetch()
    assert host.agent.stop() == 0
    assert not (host.directory / "api.sock").exists()


SECRET = {"settings": {"cluster_secret": keygen()}}
FIXED_ID = {"connect": {"ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}}}


@pytest.mark.parametrize("host", [SECRET, SECRET | FIXED_ID], ids=["random ID", "fixed ID"], indirect=True)
def test_an_empty_cluster_changes_nothing_until_it_is_restored(host: Host) -> None:
    backup, first, roots = host.server.get("/v1/snapshot").body, host.written(), (host.files / "roots.pem").read_text()
    host.cluster.kill(host.server)
    host.server.wipe()
    host.cluster.start_ready()
    assert host.server.put("/v1/connect/ca/rotate").status == 200
    wait_for("the warning", lambda: "restore a backup there" in host.agent.log or None)
    host.agent.kill()
    host.agent.start()
    host.await_problem(1)
    assert host.is_ready()
    assert (host.fetch(), host.written(), (host.files / "roots.pem").read_text()) == (first, first, roots)

    # The agent misses the restore, and the replacement of the only root that it knows.
    host.agent.kill()
    assert host.server.put("/v1/snapshot", backup).status == 200
    host.cluster.wait_ready()
    host.withdraw()
    host.agent.start()
    wait_for("another leaf", lambda: host.written() != first or None)
    host.await_problem(0)
    host.verify()


def test_a_restarted_dev_server_is_followed(host: Host) -> None:
    first = host.written()
    host.agent.kill()
    host.cluster.kill(host.server)
    host.cluster.start_ready()
    host.agent.start()
    wait_for("another leaf", lambda: host.written() != first or None)
    host.verify()


def test_health_describes_files_that_cannot_be_written(host: Host) -> None:
    first, pid = host.written(), host.agent.process.pid
    limits = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    host.withdraw()
    wait_for("503", lambda: not host.is_ready() or None)
    host.await_problem(1)
    assert host.written() == first
    host.verify()

    resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)
    host.agent.reload()  # sooner than the next check
    host.await_problem(0)
    assert host.is_ready()
    assert host.written() != first


def test_a_reload_with_a_useless_ca_file_is_refused(host: Host) -> None:
    first, file = host.written(), host.directory / "workload.hcl"
    file.write_text(file.read_text().replace("http://", "https://") + f'ca_file = "{file}"')
    host.reload("reload failed")
    host.withdraw()
    wait_for("another leaf", lambda: host.written() != first or None)


def test_an_idle_client_of_the_metrics_delays_neither_a_reload_nor_the_end(host: Host) -> None:
    file = host.directory / "workload.hcl"
    with socket.create_connection(("127.0.0.1", host.port)) as idle:
        idle.sendall(b"GET /metr")
        assert host.is_ready()
        began = time.monotonic()
        file.write_text(file.read_text().replace("metrics_addr", "# metrics_addr"))
        host.reload("reloaded: services=1")
        with pytest.raises(urllib.error.URLError):
            host.page("/ready")
        assert host.agent.stop() == 0
        assert time.monotonic() - began < OPENING_SECONDS / 2
    assert "Traceback" not in host.agent.log


def test_an_agent_without_metrics_does_not_load_aiohttp(tmp_path: Path) -> None:
    with serving(FakeCA()) as address:
        arguments = (f"-http-addr={address}", "-service=web", f"-out={tmp_path}/web")
        with WorkloadAgent(tmp_path, *arguments, environ={"PYTHONPROFILEIMPORTTIME": "1"}) as agent:
            assert "caserver.host.workload.delivery" in agent.log
            assert "aiohttp" not in agent.log


def test_one_certificate_is_written_once(tmp_path: Path) -> None:
    out = tmp_path / "tls"
    with serving(FakeCA()) as address:
        command = ("workload", f"-http-addr={address}", "-service=web", f"-out={out}", "-once")
        done = run_cli(*command, "-exec=false", "-exec-roots=true")
        failed = run_cli(*command, "-exec=false", "-exec-roots=true")

    assert done.returncode == 0, done.stderr
    assert (out / "combined.pem").stat().st_mode & 0o777 == 0o600
    assert failed.returncode == 1


def test_once_does_not_wait_for_a_service_whose_password_file_is_empty(tmp_path):
    file, password = tmp_path / "workload.hcl", tmp_path / "password"
    password.touch()
    file.write_text(f'workload "java" {{ directory = "{tmp_path}/java" pkcs12_password_file = "{password}" }}')
    with serving(FakeCA()) as address:
        web = ("-service=web", f"-out={tmp_path}/web")
        done = run_cli("workload", "-once", f"-http-addr={address}", f"-config-file={file}", *web)

    assert done.returncode == 1
    assert f"{password} (it is empty)" in done.stdout + done.stderr
    assert (tmp_path / "web/cert.pem").exists()


def test_hanging_files_of_many_services_do_not_stop_another_one(tmp_path):
    ca, file, passwords = FakeCA(), tmp_path / "workload.hcl", [tmp_path / f"password{each}" for each in range(8)]
    with serving(ca) as address:
        text = f'servers = ["{address}"]\nworkload "web" {{ directory = "{tmp_path}/web" }}\n'
        for each in passwords:
            each.write_text("secret")
            text += f'workload "{each.name}" {{ directory = "{each}.d" pkcs12_password_file = "{each}" }}\n'
        file.write_text(text)
        with WorkloadAgent(tmp_path, f"-config-file={file}") as agent:
            for each in passwords:  # reading a pipe hangs like a lost mount
                os.mkfifo(tmp_path / "pipe")
                (tmp_path / "pipe").replace(each)
            wait_for("the report", lambda: "has not answered" in agent.log or None)
            ca.rotate()

            wait_for("the new root", lambda: ca.roots[-1].pem in (tmp_path / "web/roots.pem").read_text() or None)


def test_once_keeps_a_root_that_a_restore_has_lost_and_gets_a_new_leaf(tmp_path):
    ca, out = FakeCA(origin="ours"), tmp_path / "tls"
    ca.headers = {"X-Caserver-Withdrawn": "", "X-Caserver-Restored": "0"}
    with serving(ca) as address:
        command = ("workload", f"-http-addr={address}", "-service=web", f"-out={out}", "-once")
        leaves = set()
        for is_restored in (False, False, True):
            if is_restored:
                lost = ca.roots[0].pem
                ca.rotate(keep=False)
                ca.headers["X-Caserver-Restored"] = str(ca.index)
            assert run_cli(*command).returncode == 0
            leaves.add((out / "cert.pem").read_text())

    assert (len(leaves), lost in (out / "roots.pem").read_text()) == (3, True)


def test_an_agent_needs_no_stored_token(tmp_path: Path) -> None:
    join_token, key, jwt = (tmp_path / name for name in ("join-token", "host.key", "jwt"))
    blocks = {
        "joined": f'join {{ token_file = "{join_token}" key_file = "{key}" }}',
        "logged-in": f'login {{ auth_method = "platform" bearer_token_file = "{jwt}" }}',
    }
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        server = cluster.nodes[0]

        def create(path: str, body: dict[str, object]) -> dict[str, str]:
            made: dict[str, str] = server.put(f"/v1/acl/{path}", body, token=MANAGEMENT).json()
            return made

        join_token.write_text(create("join-token", {"Services": ["web"]})["JoinToken"])
        create("auth-method", {"Name": "platform", "Type": "jwt", "Config": jwts.config()})
        create("binding-rule", {"AuthMethod": "platform", "BindType": "service", "BindName": "${value.service}"})
        jwt.write_text(jwts.sign(jwts.claims_at(time.time())))
        for name, block in blocks.items():
            directory = tmp_path / name
            directory.mkdir()
            web = f'workload "web" {{ directory = "{directory}/web" }}'
            (directory / "workload.hcl").write_text(f'servers = ["{server.url}"]\n{block}\n{web}')
            with WorkloadAgent(directory, f"-config-file={directory}/workload.hcl"):
                assert (directory / "web" / "cert.pem").exists()


def test_a_running_agent_follows_a_new_binding_rule(tmp_path: Path) -> None:
    jwt, file = tmp_path / "jwt", tmp_path / "workload.hcl"
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        server = cluster.nodes[0]

        def bind(service: str) -> None:
            rule = {"AuthMethod": "platform", "BindType": "service", "BindName": service}
            server.put("/v1/acl/binding-rule", rule, token=MANAGEMENT)

        def configure(*services: str) -> None:
            blocks = [f'workload "{each}" {{ directory = "{tmp_path}/{each}" }}' for each in services]
            login = f'login {{ auth_method = "platform" bearer_token_file = "{jwt}" }}'
            file.write_text("\n".join((f'servers = ["{server.url}"]', login, *blocks)))

        method = {"Name": "platform", "Type": "jwt", "Config": jwts.config()}
        server.put("/v1/acl/auth-method", method, token=MANAGEMENT)
        jwt.write_text(jwts.sign(jwts.claims_at(time.time())))
        bind("web")
        configure("web")
        with WorkloadAgent(tmp_path, f"-config-file={file}") as agent:
            configure("web", "pay")
            agent.reload()
            wait_for("the refusal", lambda: "lacks permission" in agent.log or None)

            bind("pay")

            wait_for("the new service", lambda: (tmp_path / "pay" / "cert.pem").exists() or None, within=30)
            tokens = server.get("/v1/acl/tokens?authmethod=platform", token=MANAGEMENT).json()
            assert len(tokens) == 2  # of three logins


def test_a_new_join_token_gives_a_running_host_more_services(tmp_path: Path) -> None:
    join_token, file = tmp_path / "join-token", tmp_path / "workload.hcl"
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        server = cluster.nodes[0]

        def allow(*services: str) -> None:
            made = server.put("/v1/acl/join-token", {"Services": services}, token=MANAGEMENT).json()
            join_token.write_text(made["JoinToken"])
            blocks = [f'workload "{each}" {{ directory = "{tmp_path}/{each}" }}' for each in services]
            join = f'join {{ token_file = "{join_token}" key_file = "{tmp_path}/host.key" }}'
            file.write_text("\n".join((f'servers = ["{server.url}"]', join, *blocks)))

        allow("web")
        with WorkloadAgent(tmp_path, f"-config-file={file}") as agent:
            allow("web", "db")
            agent.reload()
            wait_for("the second service", lambda: (tmp_path / "db" / "cert.pem").exists() or None)
