"""Run the commands of the manual as printed."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

from tests.testkit.manual import all_compared, blocks, compare, steps
from tests.testkit.processes.cluster import ROOT, Cluster, run_cli, wait_for
from tests.testkit.programs import softhsm
from tests.testkit.programs.vault_programs import IN_A_CLUSTER
from tests.testkit.waiting import HANG_LIMIT

BOOTSTRAP, ENABLE = blocks("reference/access-control.md#turn-acls-on")
TOKEN = [*steps("guides/tokens.md#create-a-token"), steps("guides/tokens.md#check")[0]]
CHAIN = steps("guides/external-root.md#install-a-chain")
COMPANY = "openssl req -x509 -newkey rsa:2048 -nodes -keyout company.key -out company.crt -days 900 -subj /CN=Company"
LEAF = "/v1/agent/connect/ca/leaf/web"


def run(script: str, directory: Path, **environ: str) -> str:
    """Run a script in one shell; each command must succeed. Return the output."""
    program = directory / "caserver"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m caserver "$@"\n')
    program.chmod(0o755)
    done = subprocess.run(
        ["bash", "-euxo", "pipefail", "-c", script],
        cwd=directory,
        env={**os.environ, "PATH": f"{directory}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), **environ},
        capture_output=True,
        text=True,
        timeout=HANG_LIMIT,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def type_each(commands: Iterable[str], directory: Path, where: Mapping[str, str] = {}, **environ: str) -> str:
    """Run commands, and compare their output with the manual. ``where`` has a replacement for each example value."""
    printed = ""
    for command in commands:
        text = str(command)
        for example, value in where.items():
            text = text.replace(example, value)
        own = run(f"set +x; exec 2>&1; {text}", directory, **environ)
        printed += own
        for example, value in where.items():
            own = own.replace(value, example)
        compare(command, own)
    return printed


@pytest.mark.parametrize(
    ("block", "acl"),
    [(BOOTSTRAP + TOKEN, {"enabled": True, "default_policy": "deny"}), (BOOTSTRAP + ENABLE + TOKEN, {})],
    ids=["new", "running"],
)
def test_the_manual_turns_acls_on(tmp_path: Path, block: list[str], acl: dict[str, object]) -> None:
    with Cluster(tmp_path / "cluster", ("n1",), settings={"acl": acl}).start_ready() as cluster:
        (node,) = cluster
        wait_for("the bootstrap secret", lambda: (node.data_dir / "acl-bootstrap-secret").exists() or None)
        run("\n".join(block).replace("/var/lib/caserver", str(node.data_dir)), tmp_path, CONSUL_HTTP_ADDR=node.url)
        token = (tmp_path / "management.token").read_text().strip()
        own = node.get("/v1/agent/self", token=token).json()

        assert node.get(LEAF).status == 403
        assert (own["DebugConfig"]["ACLsEnabled"], own["DebugConfig"]["ACLDefaultPolicy"]) == (True, "deny")


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs Debian's package jq")
def test_the_query_of_the_audit_trail_finds_the_leaves_of_a_workload_agent(tmp_path: Path) -> None:
    ((query, _),), trail = blocks("reference/security.md#audit-trail"), tmp_path / "audit.log"
    settings = {"audit": {"file": str(trail), "required": True}}
    with Cluster(tmp_path / "cluster", ("n1",), settings=settings).start_ready() as cluster:
        address = f"-http-addr={cluster.nodes[0].url}"
        assert run_cli("workload", address, "-once", "-service=web", f"-out={tmp_path / 'web'}").returncode == 0

    assert "leaf issued" in run(query.replace("/var/log/caserver", str(tmp_path)), tmp_path)


@pytest.mark.parametrize("digest", ["sha256", "sha1"])
def test_the_manual_leads_below_a_root_of_openssl(tmp_path: Path, digest: str) -> None:
    pss = "openssl x509 -req -in mesh.csr -CA company.crt -CAkey company.key -extfile mesh.ext -sigopt rsa_padding_mode:pss"
    script = f"""
        caserver connect ca roots -format=pem > before.pem
        {"; ".join(CHAIN[:-1])}
        {pss} -sigopt rsa_pss_saltlen:20 | caserver connect ca install-chain -dry-run company.crt /dev/stdin || :
        {pss} -sigopt rsa_pss_saltlen:digest | caserver connect ca install-chain -dry-run company.crt /dev/stdin
        caserver connect ca status
        openssl crl2pkcs7 -nocrl -certfile company.crt -certfile mesh.crt -outform DER -out chain.p7b
        caserver connect ca install-chain chain.p7b
        caserver connect ca roots -format=pem | cmp - before.pem
        caserver connect ca leaf -cert-out=web.crt -key-out=web.key web
        openssl verify -CAfile company.crt -untrusted web.crt web.crt
        caserver connect ca doctor
        caserver connect ca forecast
        caserver connect ca rotate
        caserver connect ca undo
        caserver connect ca doctor
    """
    with Cluster(tmp_path / "cluster", ("n1",)).start_ready() as cluster:
        shown = [*CHAIN, *steps("guides/external-root.md#check")]
        first = [f"{COMPANY} -{digest}", *(shown if digest == "sha256" else map(str, CHAIN))]  # SHA-1 gets a warning
        printed = type_each([*first, script], tmp_path, CONSUL_HTTP_ADDR=cluster.nodes[0].url)

    assert "every other CA below the root CN=Company" in printed
    assert printed.count("RSA-PSS signature that Go cannot check") == 1
    assert re.search(r"Intermediate +(364d|1y 0d).* left\nCSR +waits", printed)  # a whole year in its first second
    assert re.search(r"WARN +chains", printed)
    assert "The root stays; its intermediate is renewed" in printed
    assert re.search(r"you +Intermediate below root .+ roots csr", printed)
    if digest == "sha256":
        all_compared("guides/external-root.md")


def test_the_manual_moves_to_an_hsm_and_back(tmp_path):
    softhsm.require()
    hsm = softhsm.SoftHSM(tmp_path / "hsm")
    access = hsm.access("ca1")
    commands = [
        *steps("guides/hsm.md#move-to-the-hsm"),
        *steps("guides/hsm.md#check"),
        "caserver snapshot save hsm.snap",
        "caserver snapshot inspect hsm.snap",
        "caserver init -restore=hsm.snap -secret-file=cluster/ca1-data/cluster_secret -out=new ca1=127.0.0.1",
        *steps("guides/hsm.md#the-way-back"),
        "caserver connect ca get-config",
    ]
    with Cluster(tmp_path / "cluster", ("ca1",), connect={"pkcs11": access.config}) as cluster:
        cluster.nodes[0].prefix = ["env", *map("=".join, access.environ.items())]
        printed = type_each(commands, tmp_path, CONSUL_HTTP_ADDR=cluster.start_ready().nodes[0].url)

    assert re.findall(r"^KeyLabel +(.+)", printed, re.MULTILINE) == hsm.labels() != []
    assert f"the CA signs with the key {hsm.labels()[0]} in an HSM" in printed
    assert '"Provider": "consul"' in printed
    all_compared("guides/hsm.md")


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs Debian's package jq")
@pytest.mark.parametrize(
    ("vault_server", "below_company"),
    [("openbao", True), *((entry, False) for entry in IN_A_CLUSTER)],
    ids=["company", *IN_A_CLUSTER],
    indirect=["vault_server"],
)
def test_the_manual_moves_to_vault_and_back_with_the_same_settings(tmp_path, vault_server, below_company):
    now = """caserver connect ca get-config | jq -r '"now " + .Provider + " " + .Config.LeafCertTTL'"""
    commands = [
        "caserver connect ca update LeafCertTTL=24h",
        *steps("guides/vault.md#move-to-vault"),
        *steps("guides/vault.md#check"),
        now,
        *steps("guides/vault.md#the-way-back"),
        "caserver cleanups",
        now,
    ]
    if below_company:  # the page shows the output for a generated root
        commands = [COMPANY, *map(str, CHAIN), *map(str, commands)]
    (tmp_path / "vault").symlink_to(vault_server.command[0])
    where = {"https://vault.example.com:8200": vault_server.address, "connect-": f"{tmp_path.name}-pki-"}
    with Cluster(tmp_path / "cluster", ("ca1",)).start_ready() as cluster:
        access = {"VAULT_ADDR": vault_server.address, "VAULT_TOKEN": vault_server.token}
        printed = type_each(commands, tmp_path, where, CONSUL_HTTP_ADDR=cluster.nodes[0].url, **access)

    assert re.findall(r"^now (.+)", printed, re.MULTILINE) == ["vault 24h", "consul 24h"]
    assert ("is replaced by a generated root" in printed) == below_company
    if not below_company:
        all_compared("guides/vault.md#move-to-vault")
        all_compared("guides/vault.md#check")
        all_compared("guides/vault.md#the-way-back")
