"""Commands, agents, health checks and the page behind nginx and HAProxy: as in the manual, and with default settings."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from caserver.client import Client, ClientError, ClientSettings, Identity, Secret
from caserver.client.servers import Servers
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.manual import section
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    LOOPBACK,
    MANAGEMENT,
    Cluster,
    free_ports,
    give_back,
    run_cli,
    wait_for,
)
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.browser import CHROMIUM, running_browser
from tests.testkit.programs.examples import ENVOY, Machine, run_nginx

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(
        os.geteuid() != 0 or not (CHROMIUM and all(map(shutil.which, ("nginx", "haproxy", "node")))),
        reason="needs root, and Debian's packages nginx, haproxy, nodejs and chromium",
    ),
]

MANUAL = dict(re.findall(r"```(\w+)\n(.+?)```", section("reference/proxies.md#behind-a-proxy"), re.DOTALL))
HAPROXY_DEFAULTS = "defaults\n  timeout connect 5s\n  timeout client 50s\n  timeout server 50s\n"  # as in Debian
PASSWORD = "ops:s3cr3t"
BARE_NGINX = """
upstream ca {{ server {server}; }}
server {{
    listen 127.0.0.1:9001;
    location /ca/ {{ proxy_pass http://ca/; }}
    location /down/ {{ proxy_pass http://127.0.0.1:8446/; }}
    location /locked/ {{ proxy_pass http://ca/; auth_basic ca; auth_basic_user_file /etc/nginx/passwords; }}
    location / {{ return 404; }}
}}
"""
BARE_ENVOY = """
static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: 8445}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ca
          route_config:
            virtual_hosts: [{name: ca, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: ca, timeout: 45s}}]}]
          http_filters:
          - {name: router, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}}
  clusters:
  - name: ca
    load_assignment:
      cluster_name: ca
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: SERVER}}}}]}]
"""


@dataclass(frozen=True, slots=True)
class Site:
    """Three servers with HTTPS and ACLs, behind proxies."""

    cluster: Cluster
    machine: Machine
    ca_file: Path

    def url(self, proxy: str) -> str:
        if proxy == "bare nginx":
            return f"http://{LOOPBACK}:{self.machine.port(9001)}/ca"
        return f"https://localhost:{self.machine.port(8443 if proxy == 'nginx' else 8444)}/ca"

    def client(self, address: str) -> Client:
        return Client(ClientSettings(address, Secret(MANAGEMENT), ca_file=self.ca_file))

    def environ(self, address: str) -> dict[str, str]:
        return {"CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": MANAGEMENT, "CONSUL_CACERT": str(self.ca_file)}

    def answers(self, address: str) -> bool | None:
        try:
            return bool(self.client(address).roots())
        except ClientError:
            return None


def start_haproxy(machine: Machine, name: str, text: str) -> None:
    (machine.directory / f"{name}.cfg").write_text(HAPROXY_DEFAULTS + machine.adapt(text))
    machine.run(name, "haproxy", "-f", f"{name}.cfg")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory, ports = tmp_path_factory.mktemp("proxy"), free_ports(3)
    ca = WebCA(directory, "servers")
    pair = ca.issue("cert")
    shutil.copy(pair.key, directory / "cert.pem.key")
    cluster = Cluster(directory, settings={"acl": ACL_SETTINGS, "cert_file": str(pair.cert), "key_file": str(pair.key)})
    texts = {"/etc/proxy": str(directory), "ca.example.com": "localhost", "*:": f"{LOOPBACK}:"}
    for number, (node, port) in enumerate(zip(cluster, ports, strict=True), 1):
        node.extra = [f"-https-port={port}"]
        texts[f"ca{number}:8501"] = f"{LOOPBACK}:{port}"
    with cluster.start_ready(), Machine([""], texts) as machine:
        bare = machine.adapt(BARE_NGINX).format(server=f"{LOOPBACK}:{cluster.nodes[0].http_port}")
        (machine.directory / "passwords").write_text(PASSWORD.replace(":", ":{PLAIN}", 1))
        (machine.directory / "conf.d/ca.conf").write_text(
            machine.adapt(MANUAL["nginx"].replace(":443", ":8443")) + bare
        )
        run_nginx(machine)
        start_haproxy(machine, "haproxy", MANUAL["haproxy"].replace(":443", ":8444"))
        found = Site(cluster, machine, ca.file)
        wait_for("the proxies", lambda: found.answers(found.url("nginx")) and found.answers(found.url("haproxy")))
        yield found
    give_back(ports)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with running_browser() as found:
        yield found


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_an_agent_follows_a_rotation_by_a_command(site: Site, proxy: str, tmp_path: Path) -> None:
    environ, roots = site.environ(site.url(proxy)), tmp_path / "web/roots.pem"
    with WorkloadAgent(tmp_path, "-service=web", f"-out={roots.parent}", environ=environ) as agent:
        before = roots.read_text()
        rotated = run_cli("connect", "ca", "rotate", environ=environ)
        assert rotated.returncode == 0, rotated.stderr
        wait_for("the new root", lambda: roots.read_text() != before or None)

        assert "cannot" not in agent.log


@pytest.mark.skipif(not ENVOY.exists(), reason="needs Envoy")
def test_a_waiting_client_gets_signs_of_life_or_polls(site: Site) -> None:
    direct, envoy = site.cluster.nodes[0], f"http://{LOOPBACK}:{site.machine.port(8445)}"
    (site.machine.directory / "envoy.yaml").write_text(
        site.machine.adapt(BARE_ENVOY).replace("SERVER", str(direct.http_port))
    )
    site.machine.run("envoy", ENVOY, "-c", "envoy.yaml", "--concurrency", "1", "--use-dynamic-base-id")
    wait_for("Envoy", lambda: site.answers(envoy))
    addresses = {name: site.url(name) for name in ("nginx", "bare nginx", "haproxy")}
    addresses |= {"envoy": envoy, "no proxy": direct.url}

    def wait(servers: Servers) -> tuple[int, bool]:
        """Return the number of signs, and whether the query has ended without a failure."""
        first, signs = servers.roots(), []
        servers.expect(lambda: 58)  # longer than the timeouts of HAProxy and Envoy
        servers.roots_after(first, signs.append)
        return len(signs), servers._waits.plan(time.monotonic(), "digest").seconds == 58

    with ThreadPoolExecutor(len(addresses)) as pool, ExitStack() as stack:
        settings = ClientSettings(ca_file=site.ca_file)
        clients = [stack.enter_context(closing(Servers([each], settings=settings))) for each in addresses.values()]
        found = dict(zip(addresses, pool.map(wait, clients), strict=True))

    assert found == {name: (2 if name in {"haproxy", "no proxy"} else 0, True) for name in addresses}


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_a_client_keeps_its_leaf(site: Site, proxy: str) -> None:
    client = site.client(site.url(proxy))

    assert len({client.leaf(f"behind-{proxy}").json()["SerialNumber"] for _ in range(4)}) == 1


def test_every_client_sends_the_password_beside_the_token(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    environ = site.environ(site.url("bare nginx").replace("/ca", "/locked"))
    refused = run_cli("connect", "ca", "get-config", environ={**environ, "CONSUL_HTTP_AUTH": f"{PASSWORD}!"})
    environ["CONSUL_HTTP_AUTH"] = PASSWORD
    agent = run_cli("workload", "-once", "-log-level=trace", "-service=web", f"-out={tmp_path}/web", environ=environ)
    for name, value in environ.items():
        monkeypatch.setenv(name, value)
    with closing(Identity("web")) as identity:
        assert not identity.problem

    assert "401 (Unauthorized, from a proxy; set CASERVER_HTTP_AUTH" in refused.stderr
    assert agent.returncode == 0, agent.stderr
    assert "s3cr3t" not in refused.stderr + agent.stderr + site.cluster.logs()


@pytest.mark.parametrize(
    ("path", "size", "error"),
    [
        (
            "/ca",
            2 << 20,
            "413 (Request Entity Too Large, from a proxy; raise its limit, in nginx client_max_body_size)",
        ),
        ("/other", 1, "404 (Not Found, from a proxy; check the path in the address)"),
        ("/down", 1, "502 (Bad Gateway, from a proxy; no server answered it, and a change may have been made)"),
    ],
    ids=["too large", "wrong path", "no server"],
)
def test_an_error_of_the_proxy_is_one_line_with_a_remedy(site: Site, path: str, size: int, error: str) -> None:
    file = site.machine.directory / "backup.snap"
    file.write_bytes(bytes(size))
    with file.open("rb") as snapshot, pytest.raises(ClientError) as caught:
        site.client(site.url("bare nginx").replace("/ca", path)).restore_snapshot(snapshot)

    assert str(caught.value) == f"Unexpected response code: {error}"


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_a_large_snapshot_reaches_a_server(site: Site, proxy: str, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(bytes(2 << 20))
    client = site.client(site.url(proxy))
    with (tmp_path / "large").open("rb") as large, pytest.raises(ClientError, match="code: 400"):
        client.call("PUT", "/v1/snapshot/plan", body=large)
    with (tmp_path / "saved").open("w+b") as saved:
        client.save_snapshot(saved)
        saved.seek(0)
        client.call("PUT", "/v1/snapshot/plan", body=saved)


def test_haproxy_sees_an_unready_server_as_down(site: Site, tmp_path: Path) -> None:
    def checks() -> dict[str, str] | None:
        with socket.socket(socket.AF_UNIX) as stats:
            if stats.connect_ex(f"{site.machine.directory}/stats"):
                return None
            stats.sendall(b"show stat -1 4 -1 json\n")
            rows = [
                {each["field"]["name"]: each["value"]["value"] for each in row} for row in json.load(stats.makefile())
            ]
        found = {f"{row['pxname']} {row['svname']}": f"{row['status']} {row.get('check_code')}" for row in rows}
        return found if all(each.endswith(("200", "503", "405")) for each in found.values()) else None

    with Cluster(tmp_path) as minority:
        alone = minority.nodes[0]
        minority.start(alone)
        wait_for("the server", lambda: ((reply := alone.try_get("/v1/status/ready")) and reply.status == 503) or None)
        text = f"global\n  stats socket {site.machine.directory}/stats\n"
        for name, method in {"default": "", "head": "HEAD"}.items():
            text += f"backend {name}\n  option httpchk {method} /v1/status/ready\n  default-server check inter 200ms\n"
            text += f"  server ready {LOOPBACK}:{site.cluster.nodes[0].http_port}\n"
            text += f"  server alone {LOOPBACK}:{alone.http_port}\n"
        (site.machine.directory / "checks.cfg").write_text(
            f"{HAPROXY_DEFAULTS}  timeout check 30s\n{text}frontend unused\n  bind {site.machine.directory}/unused\n"
        )
        site.machine.run("checks", "haproxy", "-f", "checks.cfg")

        assert wait_for("the checks", checks) == {
            "default ready": "UP 200",
            "default alone": "DOWN 503",
            "head ready": "UP 200",
            "head alone": "DOWN 503",
        }


def test_fetch_of_node_is_no_browser(site: Site) -> None:
    script = f"fetch('{site.url('bare nginx')}/v1/connect/ca/roots').then((answer) => console.log(answer.status))"

    assert subprocess.run(["node", "-e", script], capture_output=True, text=True, check=True).stdout == "200\n"


@pytest.mark.parametrize(("proxy", "ttl"), [("nginx", "70h"), ("haproxy", "60h"), ("bare nginx", "50h")])
def test_the_page_applies_a_change(site: Site, browser: Browser, proxy: str, ttl: str) -> None:
    with closing(browser.new_page(ignore_https_errors=True)) as page:
        page.goto(site.url(proxy) + ("/" if proxy == "nginx" else "/ui"))
        assert page.url == f"{site.url(proxy)}/ui/"
        page.get_by_role("button", name="Log in").click()
        page.get_by_label("ACL token").fill(MANAGEMENT)
        page.keyboard.press("Enter")
        configuration = page.get_by_role("region", name="Configuration")
        configuration.get_by_role("button", name="Plan a change").click()
        draft = configuration.get_by_label("New configuration")
        draft.fill(json.dumps({**json.loads(draft.input_value()), "LeafCertTTL": ttl}))
        configuration.get_by_role("button", name="Apply").click()
        expect(draft).to_be_hidden()
        assert site.client(site.url(proxy)).configuration().json()["Config"]["LeafCertTTL"] == ttl

        down = site.url("bare nginx").replace("/ca", "/down/")
        page.route("**/v1/**", lambda route: route.fulfill(response=route.fetch(url=down)))
        site.client(site.url(proxy)).leaf(f"wakes-the-page-{ttl}")
        expect(page.get_by_role("heading", level=1)).to_have_text("This server does not answer")
        page.unroute_all(behavior="ignoreErrors")


@pytest.mark.parametrize("verb", ["rotate", "undo"])
def test_a_change_that_a_proxy_repeats_at_the_next_server_acts_once(site: Site, verb: str) -> None:
    """nginx does so if a server ends before it answers."""
    environ = site.environ(site.url("nginx"))
    assert run_cli("connect", "ca", "rotate", environ=environ).returncode == 0
    with scripted_server() as recorder:
        recorder.answers("lost", 502)
        run_cli("connect", "ca", verb, f"-http-addr={recorder.address}", environ=environ)
    (sent,) = recorder.asked

    active = [site.cluster.nodes[0].get("/v1/connect/ca/roots").json()["ActiveRootID"]]
    for node in site.cluster:
        assert node.put(sent.target, headers=dict(sent.headers)).status == 200
        active.append(node.get("/v1/connect/ca/roots").json()["ActiveRootID"])

    assert active[0] != active[1] == active[2] == active[3]
