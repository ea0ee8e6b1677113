"""A running cluster changes from a stored Vault token to a file on each server, as the guide says."""

from __future__ import annotations

import re
import shlex
import textwrap
from pathlib import Path

from tests.testkit.manual import all_compared, compare, section, steps
from tests.testkit.processes.cluster import ROOT, Cluster, Node, run_cli
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.trials.vault_cluster import failed_leaves

GUIDE = "guides/vault.md#use-a-token-file"


def test_the_guide_changes_to_a_token_file(tmp_path: Path, openbao: Server) -> None:
    prefix = unique("filed")
    paths = {"RootPKIPath": f"{prefix}-root", "IntermediatePKIPath": f"{prefix}-intermediate"}
    policy = (ROOT / "deploy/vault/policy-managed.hcl").read_text()
    policy = policy.replace("ROOT", paths["RootPKIPath"]).replace("INTER", paths["IntermediatePKIPath"])
    (example,) = re.findall(r"(?s)```hcl\n(.+?) *```", section(GUIDE))
    example = example.replace("https://vault.example.com:8200", openbao.address).replace("connect-", f"{prefix}-")
    (change,) = steps(GUIDE)

    def restart_with_settings(node: Node) -> None:
        files = tmp_path / node.name
        files.mkdir()
        for name in ("token", "other"):
            (files / name).write_text(openbao.restricted_token(policy, period="72h", no_parent=True))
        settings = tmp_path / f"{node.name}.hcl"
        settings.write_text(textwrap.dedent(example).replace("/etc/caserver/vault", str(files)))
        node.extra.append(f"-config-file={settings}")
        cluster.stop(node)
        cluster.restart(node)
        cluster.wait_ready()

    def typed(command: str) -> str:
        done = run_cli(*shlex.split(command)[1:], environ={"CONSUL_HTTP_ADDR": cluster.followers()[0].url})
        return done.stdout + done.stderr

    with Cluster(tmp_path / "cluster").start_ready() as cluster:
        stored = openbao.restricted_token(policy)
        forgotten = cluster.leader()
        forgotten.configure("vault", Address=openbao.address, Token=stored, **paths).json()
        for follower in cluster.followers():
            restart_with_settings(follower)
        if cluster.leader() is forgotten:
            assert "name the file in ca_config of every server" in typed(change)

        cluster.stop(forgotten)
        assert "not taken over HTTP" in typed(change.replace("=token", "=other"))
        compare(change, typed(change))
        openbao.ask("POST", "auth/token/revoke", {"token": stored})
        assert failed_leaves(cluster.leader()) == []

        cluster.restart(forgotten)
        cluster.wait_for_log("TokenFile: names a file, but this server has no file_dir", forgotten)
        restart_with_settings(forgotten)
        cluster.stop(cluster.leader())
        assert failed_leaves(cluster.leader()) == []
    all_compared("guides/vault.md#use-a-token-file")
