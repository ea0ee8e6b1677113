"""Real servers and signers run with the pod templates of the chart: in each kind of network, and as any user."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import yaml

from tests.testkit.manual import section
from tests.testkit.processes import pods
from tests.testkit.processes.cluster import dies_with_us, keygen, wait_for
from tests.testkit.processes.other_releases import V0_5, installed
from tests.testkit.processes.pods import Node, Pod
from tests.testkit.programs import openbao, softhsm
from tests.testkit.programs.helm import NEEDS_HELM, render

pytestmark = [pytest.mark.story, NEEDS_HELM]

TOKEN = "6a1f0c52-7d0e-4b7c-9a55-0d3c2f1e8b44"
SECRETS = {"caserver-cluster": {"cluster_secret": keygen()}, "caserver-management": {"management.token": TOKEN}}
OPENSHIFT = {"global": {"openshift": True}}
TUNNEL = "http://127.0.0.1:8500"  # `kubectl port-forward` connects to this address inside the pod
NETWORKS = {
    "IPv4": ((4,), True),
    "a kernel without IPv6": ((4,), False),
    "IPv6": ((6,), True),
    "dual-stack": ((4, 6), True),
    "dual-stack with IPv6 first": ((6, 4), True),
}


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    if reason := pods.unavailable():
        pytest.skip(reason)
    with ExitStack() as stack:
        yield stack


def single_server(node: Node, servers: dict[str, Any]) -> Pod:
    objects = render(OPENSHIFT | {"servers": servers | {"replicas": 1}})
    return Pod(node, objects["StatefulSet", "caserver", "caserver"]["spec"]["template"], "caserver-0", 0)


def provider_of_a_leaf(server: Pod) -> str:
    """Wait until a server signs, and return the name of its provider."""
    server.wait_for_probe("readinessProbe")
    wait_for("a leaf", lambda: server.get(f"{TUNNEL}/v1/agent/connect/ca/leaf/web", TOKEN), poll=0.3)
    return json.loads(server.get(f"{TUNNEL}/v1/connect/ca/configuration", TOKEN))["Provider"]


@pytest.mark.parametrize(
    ("network", "release"),
    [*((each, None) for each in NETWORKS), ("a kernel without IPv6", V0_5), ("dual-stack", V0_5)],
    ids=lambda each: "0.5.0" if each is V0_5 else each or "current",
)
def test_servers_and_signer_work_in_each_network_as_a_user_without_a_name(stack, tmp_path, network, release):
    families, has_ipv6 = NETWORKS[network]
    objects = render(OPENSHIFT | {"signer": {"secrets": {"shop/web-tls": {"service": "web"}}, "caSecret": ""}})
    kubernetes = {"address": "https://127.0.0.1:1", "namespace": "caserver", "token_file": "/etc/caserver/token/token"}
    # The ConfigMap and the Secret of the signer have the same name. In a pod, Kubernetes provides its own address.
    files = objects["ConfigMap", "caserver", "caserver-signer"]["data"] | {"token": TOKEN}
    files["pod.json"] = json.dumps({"kubernetes": kubernetes})
    node = Node(stack, tmp_path, SECRETS | {"caserver-signer": files}, families, has_ipv6=has_ipv6)
    program = release and {"PYTHONPATH": "/var/lib/release"}  # a copy, because the cache may be closed to other users
    if release:
        for name in ("caserver-0", "caserver-1", "caserver-2", "signer"):
            shutil.copytree(installed(release.commit)["PYTHONPATH"], tmp_path / name / "var/lib/release")
    signer = Pod(node, objects["Deployment", "caserver", "caserver-signer"]["spec"]["template"], "signer", 3)
    server = objects["StatefulSet", "caserver", "caserver"]["spec"]["template"]
    servers = [Pod(node, server, f"caserver-{number}", number) for number in range(3)]

    for pod in (*servers, signer):
        pod.begin(program)

    signer.wait_for_probe("livenessProbe")
    assert [provider_of_a_leaf(each) for each in servers] == ["consul"] * 3  # followers forward to the leader


def test_the_values_of_the_manual_begin_a_ca_in_vault(stack, tmp_path):
    (example,) = re.findall(r"(?s)```yaml\n(.+?)```", section("reference/chart.md#vault-an-hsm-and-backups"))
    values = yaml.safe_load(example.replace("https://vault.example.com", "http://127.0.0.1"))
    server = single_server(Node(stack, tmp_path, SECRETS | {"vault-token": {"token": "root"}}), values["servers"])
    vault = [openbao.binary(), "server", "-dev", "-dev-root-token-id=root", "-dev-no-store-token"]
    server.start(dies_with_us(vault), tmp_path / "vault.log", {"PATH": os.environ["PATH"], "HOME": str(tmp_path)})
    wait_for("Vault", lambda: server.get("http://127.0.0.1:8200/v1/sys/health"), poll=0.3)

    server.begin()

    assert provider_of_a_leaf(server) == "vault"


def test_an_hsm_gets_its_files_and_its_environment(stack, tmp_path):
    softhsm.require()
    files = {"pin": softhsm.PIN, "softhsm2.conf": "directories.tokendir = /var/lib/tokens\n"}
    device = {"module": str(softhsm.MODULE), "token": softhsm.LABEL, "pin_file": "/etc/caserver/hsm/pin"}
    values = {
        "volumes": [
            {"name": "hsm", "secret": {"secretName": "hsm", "defaultMode": 0o440}},
            {"name": "tokens", "emptyDir": {}},
        ],
        "volumeMounts": [
            {"name": "hsm", "mountPath": "/etc/caserver/hsm"},
            {"name": "tokens", "mountPath": "/var/lib/tokens"},
        ],
        "extraEnv": [{"name": "SOFTHSM2_CONF", "value": "/etc/caserver/hsm/softhsm2.conf"}],
        "settings": {"connect": {"ca_provider": "pkcs11", "pkcs11": device | {"sign_timeout": "9s"}}},
    }
    server = single_server(Node(stack, tmp_path, SECRETS | {"hsm": files}), values)
    shutil.copytree(softhsm.SoftHSM(tmp_path / "device").tokens, server.volume("tokens"), dirs_exist_ok=True)
    server.run(f"chown -R {pods.ASSIGNED_ID} /var/lib/tokens")

    server.begin()

    assert provider_of_a_leaf(server) == "pkcs11"


def test_a_backup_from_a_further_volume_restores_the_ca(stack, tmp_path):
    volume = {"persistentVolumeClaim": {"claimName": "backups"}}
    values = {
        "volumes": [{"name": "backups"} | volume],
        "volumeMounts": [{"name": "backups", "mountPath": "/var/lib/backups"}],
        "settings": {"snapshot": {"dir": "/var/lib/backups", "interval": "1s"}},
    }
    first = single_server(Node(stack, tmp_path / "first", SECRETS), values)
    first.begin()
    provider_of_a_leaf(first)
    earlier = set(first.volume("backups").glob("*.snap"))
    backup = wait_for("a backup", lambda: max(set(first.volume("backups").glob("*.snap")) - earlier, default=None))

    second = single_server(Node(stack, tmp_path / "second", SECRETS), {"restoreFrom": volume})
    shutil.copy(backup, second.volume("restore") / "backup.snap")
    second.run("chmod 660 /etc/caserver/restore/backup.snap")  # as the kubelet does for the fsGroup
    second.begin()

    provider_of_a_leaf(second)
    before, after = (json.loads(each.get(f"{TUNNEL}/v1/connect/ca/roots"))["ActiveRootID"] for each in (first, second))
    assert after == before
