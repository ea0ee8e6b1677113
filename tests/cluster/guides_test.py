"""The guides for a running cluster, typed in an admin shell. The cluster comes from ``caserver init``, and has one host."""

import json
import re
import shutil
import socket
import subprocess
import time

import pytest

from tests.testkit.builders import cloud_jwts, jwts
from tests.testkit.manual import all_compared, blocks, compare, steps
from tests.testkit.processes.cluster import agent_command, dies_with_us, wait_for
from tests.testkit.processes.installed import Terminal
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.traffic.moving import FromInit
from tests.testkit.trials.stolen_server import Admin

LOGIN = ("create-the-auth-method", "bind-accounts-to-services", "check", "the-way-back")


class Site:
    """Three servers, and the machine of their operator."""

    def __init__(self, servers):
        self.servers = servers
        self.terminal = Terminal(servers.directory / "admin", {}, print, lambda _: None)
        self.home = self.terminal.home
        self.home.mkdir(parents=True)
        shutil.copytree(servers.on(servers.nodes[0]).root / "opt", self.terminal.root / "opt", symlinks=True)
        self.terminal.run(f"caserver init -domain=mesh.internal -out=cluster {servers.arguments}")
        self._admin = Admin(servers, self.terminal)
        for node in servers:
            shutil.copytree(self.home / "cluster" / node.name, servers.on(node).home / node.name)
            servers.on(node).type(f"caserver install {node.name}")
        servers.wait_ready()
        token = (self.home / "cluster/management.token").read_text().strip()
        wait_for("the token", lambda: servers.leader().get("/v1/acl/tokens", token=token).status == 200 or None)

    def type(self, *commands, fails=False, varying="", where=None):
        """Type commands, and compare their output. ``where`` has a replacement for each example value in them."""
        printed = ""
        for command in commands:
            text = str(command)
            for example, value in (where or {}).items():
                text = text.replace(example, value)
            own = self._admin.type(text, fails=fails).replace(str(self.terminal.root), "")
            compare(command, own, varying=varying)
            printed += own
        return printed


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("guides")
    with FromInit(directory) as servers:
        site = Site(servers)
        site.type("caserver invite -service=web -host-name=web-1 -out=web.join")
        files = (f"-join-file={site.home}/web.join", f"-state-dir={directory}/state", f"-out={directory}/web")
        with WorkloadAgent(directory, *files, "-service=web", "-exec=true"):
            yield site


def test_the_installed_program_names_its_release(site):
    site.type(*steps("guides/install.md#check"))

    all_compared("guides/install.md")


def test_a_rotation_moves_the_host_and_is_undone(site):
    def active():
        return json.loads(site.type("caserver roots -format=json"))["ActiveRootID"]

    first = active()
    site.type(*steps("guides/rotate.md#rotate"))
    wait_for("the backup of the new root", lambda: site.type("caserver status || :").startswith("Healthy") or None)
    site.type(*steps("guides/rotate.md#check"))
    assert active() != first

    site.type(*steps("guides/rotate.md#rotate-automatically"), *steps("guides/rotate.md#the-way-back"))

    assert active() == first
    all_compared("guides/rotate.md")


def test_a_token_gets_only_its_service_until_it_is_deleted(site):
    (allowed, refused), (listing, delete) = steps("guides/tokens.md#check"), steps("guides/tokens.md#the-way-back")
    site.type(*steps("guides/tokens.md#create-a-token"), allowed)
    site.type(refused, fails=True)

    (shown,) = re.findall(r"(?m)^(\S+) .*for web", site.type(listing))
    site.type(delete, where={"ID": shown})

    site.type(str(allowed), fails=True)
    site.type("rm web.token")
    all_compared("guides/tokens.md")


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs Debian's package jq")
def test_a_pod_and_a_ci_job_log_in_until_the_auth_method_is_deleted(site):
    account = {"kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "web"}}}
    for name, text in {
        "jwks": json.dumps({"keys": [jwts.jwk("rsa-2048", "1")]}),
        "openid-configuration": json.dumps({"issuer": "https://kubernetes.default.svc"}),
        "jwt": jwts.sign(
            jwts.claims_at(time.time(), iss="https://kubernetes.default.svc", **account), "rsa-2048", "RS256", kid="1"
        ),
    }.items():
        (site.home / name).write_text(text)
    from_files = {"kubectl get --raw /openid/v1/": "cat ", "kubectl get --raw /.well-known/": "cat "}
    from_files['"/kubernetes.io'] = '"\\/kubernetes.io'  # the terminal would take it for a path

    method, rule, check, back = (steps(f"guides/logins.md#{each}") for each in LOGIN)
    site.type(
        *method, *rule, *method, *check, *back, where=from_files
    )  # the guide says that the first step can be repeated

    site.type(str(check[-1]), fails=True)
    site.type("rm web.token")
    log_in_from_ci(site, str(check[0]).replace("kubernetes", "github"))
    all_compared("guides/logins.md")


def log_in_from_ci(site, login):
    """The test's key replaces the URL of GitHub's keys before a server sees the file."""
    write_file, *create = steps("guides/logins.md#log-in-from-ci")
    site.type(write_file)
    file = site.home / "github.json"
    config = json.loads(file.read_text())
    assert config.pop("JWKSURL") == f"{cloud_jwts.GITHUB}/.well-known/jwks"
    file.write_text(json.dumps(config | {"JWKS": {"keys": [jwts.jwk("rsa-2048", "1")]}}))
    assert "Warning" not in site.type(*create)

    own = cloud_jwts.github()
    others = (
        cloud_jwts.github("other"),
        cloud_jwts.github(ref="refs/heads/test"),
        own | {"event_name": "pull_request_target"},
    )
    for claims in (*others, own):
        (site.home / "jwt").write_text(cloud_jwts.signed(claims, time.time()))
        site.type(login, fails=claims is not own)
    site.type("caserver cert -token-file=web.token -cert-out=deploy.crt -key-out=deploy.key deploy")
    site.type("caserver auth-methods delete github", "rm web.token")


def test_prometheus_gets_a_token_for_metrics_and_the_ca_of_https(site):
    files = site.terminal.root / "etc/prometheus"
    files.mkdir(parents=True)

    site.type(*steps("guides/monitoring.md"), where={"chown prometheus": "test -f"})

    token = (files / "caserver.token").read_text().strip()
    paths = ("/v1/agent/metrics", "/v1/agent/connect/ca/leaf/web")
    assert [site.servers.leader().get(path, token=token).status for path in paths] == [200, 403]
    assert (files / "caserver-https-ca.pem").read_text() == (site.home / "cluster/https-ca.pem").read_text()
    all_compared("guides/monitoring.md")


def test_the_guide_changes_the_secret_without_a_restart(site):
    (prepare,), (change,) = blocks("guides/change-secret.md#change-it")
    (status,), servers = steps("guides/change-secret.md#check"), site.servers
    names = {f"SERVER_{letter}": node.address for letter, node in zip("ABC", servers, strict=True)}
    authorities, processes = site.home / "cluster/https-ca.pem", [node.process for node in servers]
    old = authorities.read_text()

    site.type(prepare, where=names)
    assert authorities.read_text().count("BEGIN") == 2
    assert "Next: Round 2 of 3" in site.type(str(status))
    assert "A signing key is older than the secret" in site.type(change, where=names)

    assert (authorities.read_text().count("BEGIN"), old in authorities.read_text()) == (1, False)
    assert "Next:" not in site.type(status)
    assert [node.process for node in servers if node.running] == processes
    verify = f"caserver audit verify ../../{servers.nodes[0].name}/etc/caserver/conf.d/audit.log"
    assert re.search(
        r"lines 1 to \d+ cannot be checked without key",
        site.type(f"CASERVER_CLUSTER_SECRET_FILE=cluster/ca1/cluster_secret {verify}", fails=True),
    )
    assert "No line was changed" in site.type(f"CASERVER_CLUSTER_SECRET_FILE=cluster/former.secrets {verify}")
    all_compared("guides/change-secret.md")


def _listens(address, port):
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def test_a_new_server_replaces_a_running_one(site):
    """``e2e/production_test.py`` also types the copy and the installation, which need SSH and systemd."""
    init, _copy, _install, add = steps("guides/servers.md#add-a-server")
    address, port = "127.0.0.4", site.servers.nodes[0].server_port
    site.type(init, where={"10.0.0.8": address})
    command = dies_with_us(agent_command("server", f"-config-file={site.home}/cluster/ca4/agent.hcl"))
    with (site.home / "ca4.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as new:
        try:
            wait_for("the new server", lambda: _listens(address, port) or None)
            site.type(add, where={"10.0.0.8": f"{address}:{port}"})
            site.type(*steps("guides/servers.md#remove-a-server"))
            site.servers.node("ca2").exit_code()
            wait_for("a healthy cluster", lambda: site.type("caserver cluster || :").count(" ok ") == 3 or None)
            listed = site.type(*steps("guides/servers.md#check"), varying="leader|follower")
        finally:
            new.kill()

    assert re.findall(r"(?m)^ca\d", listed) == ["ca1", "ca3", "ca4"]
    all_compared("guides/servers.md")
