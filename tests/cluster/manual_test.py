"""Run the commands of the manual as printed."""

from __future__ import annotations

import os
import random
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.testkit.manual import blocks, page, section
from tests.testkit.processes.cluster import ENDS_WITHIN, ROOT, Cluster, run_cli, wait_for
from tests.testkit.programs import softhsm

README = (ROOT / "README.md").read_text()
CONSOLE = re.compile(r"^```console\n(.+?)^```", re.MULTILINE | re.DOTALL)
FILE = re.compile(r"Save this as `(\S+?)`.*?^```\w+\n(.+?)^```", re.MULTILINE | re.DOTALL)
_, RUN, TEST = CONSOLE.findall(README)  # contract/project/package_test.py installs the package
BOOTSTRAP, ENABLE = CONSOLE.findall(section("reference/access-control.md#turn-acls-on"))
TOKEN = "".join(CONSOLE.findall(page("guides/tokens.md")))
LEAF = "/v1/agent/connect/ca/leaf/web"
# A script is faster than a reader: it must wait for processes that it started or stopped.
AFTER = {
    "caserver agent": "until caserver connect ca leaf -http-addr=127.0.0.1:8500 web >/dev/null; do :; done",
    "openssl s_server": "until (exec 3<>/dev/tcp/localhost/8443); do :; done",
    "kill ": "wait || :",
}


def commands(block: str) -> str:
    """Return the commands of a block without prompts and output."""
    lines = []
    for command in re.findall(r"^\$ (.+(?:\n .+)*)", block, re.MULTILINE):
        lines += [command, *(wait for name, wait in AFTER.items() if name in command)]
    return "\n".join(lines) + "\n"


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
        timeout=ENDS_WITHIN,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("block", "acl"),
    [(BOOTSTRAP + TOKEN, {"enabled": True, "default_policy": "deny"}), (BOOTSTRAP + ENABLE + TOKEN, {})],
    ids=["new", "running"],
)
def test_the_manual_turns_acls_on(tmp_path: Path, block: str, acl: dict[str, object]) -> None:
    with Cluster(tmp_path / "cluster", ("n1",), settings={"acl": acl}).start_ready() as cluster:
        (node,) = cluster
        wait_for("the bootstrap secret", lambda: (node.data_dir / "acl-bootstrap-secret").exists() or None)
        run(commands(block).replace("/var/lib/caserver", str(node.data_dir)), tmp_path, CONSUL_HTTP_ADDR=node.url)
        token = (tmp_path / "management.token").read_text().strip()
        own = node.get("/v1/agent/self", token=token).json()

        assert node.get(LEAF).status == 403
        assert (own["DebugConfig"]["ACLsEnabled"], own["DebugConfig"]["ACLDefaultPolicy"]) == (True, "deny")


def follow(text: str, typed: list[str], directory: Path) -> str:
    """Save the files of ``text`` and type console blocks. Return the output."""
    # A network of this test alone, so the usual ports are free.
    network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}."

    def moved(part: str) -> str:
        return part.replace("127.0.0.", network).replace("localhost", f"{network}1")

    for name, content in FILE.findall(text):
        (directory / name).write_text(moved(content))
    script = "trap 'jobs -p | xargs -r kill' EXIT\n" + "".join(map(commands, typed))
    address = f"{network}1"
    return run(moved(script), directory, CASERVER_CLIENT_ADDR=address, CONSUL_HTTP_ADDR=f"{address}:8500")


def test_the_readme_leads_to_a_leaf(tmp_path: Path) -> None:
    assert "/svc/web" in follow(README, [RUN], tmp_path)
    assert "PRIVATE KEY" in (tmp_path / "web.key").read_text()


def test_the_readme_names_scripts_that_exist() -> None:
    assert all(os.access(ROOT / line.split()[0], os.X_OK) for line in commands(TEST).splitlines())


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs Debian's package jq")
def test_the_query_of_the_audit_trail_finds_the_leaves_of_a_workload_agent(tmp_path: Path) -> None:
    ((query, _),), trail = blocks("reference/security.md#audit-trail"), tmp_path / "audit.log"
    settings = {"audit": {"file": str(trail), "required": True}}
    with Cluster(tmp_path / "cluster", ("n1",), settings=settings).start_ready() as cluster:
        address = f"-http-addr={cluster.nodes[0].url}"
        assert run_cli("workload", address, "-once", "-service=web", f"-out={tmp_path / 'web'}").returncode == 0

    assert "leaf issued" in run(query.replace("/var/log/caserver", str(tmp_path)), tmp_path)


def test_getting_started_leads_from_one_server_to_a_rotation(tmp_path: Path) -> None:
    walk = page("guides/getting-started.md")
    printed = follow(walk, CONSOLE.findall(walk), tmp_path)

    assert "connected to spiffe://" in printed
    assert re.findall(r"(true|false) +ec (\d+) .+ (\d)$", printed, re.MULTILINE) == [
        ("true", "384", "1"),
        ("false", "256", "0"),
    ]


@pytest.mark.parametrize("digest", ["sha256", "sha1"])
def test_the_manual_leads_below_a_root_of_openssl(tmp_path: Path, digest: str) -> None:
    steps = "".join(f"{line}\n" for block in blocks("guides/external-root.md#install-a-chain") for line in block)
    pss = "openssl x509 -req -in mesh.csr -CA company.crt -CAkey company.key -extfile mesh.ext -sigopt rsa_padding_mode:pss"
    script = f"""
        openssl req -x509 -newkey rsa:2048 -nodes -{digest} -keyout company.key -out company.crt -days 900 -subj /CN=Company
        {steps}
        caserver connect ca roots -format=pem > before.pem
        {steps[: steps.index("caserver connect ca install-chain")]}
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
        printed = run(script, tmp_path, CONSUL_HTTP_ADDR=cluster.nodes[0].url)

    assert "every other CA below the root CN=Company" in printed
    assert printed.count("RSA-PSS signature that Go cannot check") == 1
    assert re.search(r"Intermediate +364d.* left\nCSR +waits", printed)
    assert re.search(r"WARN +chains", printed)
    assert "The root stays; its intermediate is renewed" in printed
    assert re.search(r"you +Intermediate below root .+ connect ca csr", printed)


def test_the_manual_moves_to_an_hsm_and_back(tmp_path):
    def typed(heading):
        return "\n".join(line for block in blocks(heading) for line in block)

    softhsm.require()
    hsm = softhsm.SoftHSM(tmp_path / "hsm")
    access = hsm.access("n1")
    script = f"""
        {typed("guides/hsm.md#move-to-the-hsm")}
        {typed("guides/hsm.md#check")}
        caserver snapshot save hsm.snap
        caserver snapshot inspect hsm.snap
        caserver init -restore=hsm.snap -secret-file=cluster/n1-data/cluster_secret -out=new n1=127.0.0.1 2>&1
        {typed("guides/hsm.md#the-way-back")}
        caserver connect ca get-config
    """
    with Cluster(tmp_path / "cluster", ("n1",), connect={"pkcs11": access.config}) as cluster:
        cluster.nodes[0].prefix = ["env", *map("=".join, access.environ.items())]
        printed = run(script, tmp_path, CONSUL_HTTP_ADDR=cluster.start_ready().nodes[0].url)

    assert re.findall(r"^KeyLabel +(.+)", printed, re.MULTILINE) == hsm.labels() != []
    assert f"the CA signs with the key {hsm.labels()[0]} in an HSM" in printed
    assert '"Provider": "consul"' in printed


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs Debian's package jq")
@pytest.mark.parametrize("below_company", [False, True], ids=["generated", "company"])
def test_the_manual_moves_to_vault_and_back_with_the_same_settings(tmp_path, vault_server, below_company):
    def typed(heading):
        found = re.findall(
            r"^ *```console\n(.+?)^ *```", section(f"guides/vault.md#{heading}"), re.MULTILINE | re.DOTALL
        )
        text = "".join(commands(textwrap.dedent(block)) for block in found)
        return text.replace("https://vault.example.com:8200", vault_server.address).replace(
            "connect-", f"{tmp_path.name}-"
        )

    chain = "\n".join(line for block in blocks("guides/external-root.md#install-a-chain") for line in block)
    script = f"""
        vault() {{ {vault_server.command[0]} "$@"; }}
        openssl req -x509 -newkey rsa:2048 -nodes -keyout company.key -out company.crt -days 900 -subj /CN=Company
        {chain if below_company else ""}
        caserver connect ca update LeafCertTTL=24h
        {typed("move-to-vault")}
        {typed("check")}
        caserver connect ca get-config | jq -r '"now " + .Provider + " " + .Config.LeafCertTTL'
        {typed("the-way-back")}
        caserver connect ca get-config | jq -r '"now " + .Provider + " " + .Config.LeafCertTTL'
    """
    with Cluster(tmp_path / "cluster", ("n1",)).start_ready() as cluster:
        access = {"VAULT_ADDR": vault_server.address, "VAULT_TOKEN": vault_server.token}
        printed = run(script, tmp_path, CONSUL_HTTP_ADDR=cluster.nodes[0].url, **access)

    assert re.findall(r"^now (.+)", printed, re.MULTILINE) == ["vault 24h", "consul 24h"]
    assert ("is replaced by a generated root" in printed) == below_company
