"""Tokens on a real cluster: they work and end on all servers, and no file contains their secrets."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.host_proof import make_proof
from tests.testkit.builders import jwts
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, run_cli, wait_for

LEAF = "/v1/agent/connect/ca/leaf/web"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("acl"), settings={"acl": ACL_SETTINGS}).start_ready() as found:
        yield found


def written(node: Node, path: str, document: object, method: str = "PUT") -> Any:
    return node.request(method, path, document, token=MANAGEMENT).json()


def token_for(node: Node, service: str) -> dict[str, Any]:
    token: dict[str, Any] = written(node, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": service}]})
    return token


def test_a_new_token_works_on_all_servers_immediately(cluster: Cluster) -> None:
    for maker in cluster:
        token = token_for(maker, "web")
        for node in cluster:
            leaf = node.get(LEAF, token=token["SecretID"])
            assert leaf.status == 200, (maker.name, node.name, leaf.text)
            assert node.get(LEAF).status == 403
            assert node.get("/v1/operator/raft/configuration", token=token["SecretID"]).status == 403
            assert node.get("/v1/operator/raft/configuration", token=MANAGEMENT).status == 200


def test_a_deleted_token_is_rejected_immediately_here_and_soon_everywhere(cluster: Cluster) -> None:
    first, *others = cluster
    token = token_for(first, "web")
    for node in cluster:
        assert node.get(LEAF, token=token["SecretID"]).status == 200

    written(first, f"/v1/acl/token/{token['AccessorID']}", None, "DELETE")

    assert first.get(LEAF, token=token["SecretID"]).text == "ACL not found"
    for node in others:
        wait_for(f"{node.name} to refuse", lambda: node.get(LEAF, token=token["SecretID"]).status == 403 or None)  # noqa: B023 - called at once


def test_tokens_survive_a_restart_and_no_file_contains_a_secret(cluster: Cluster) -> None:
    token = token_for(cluster.leader(), "web")
    for node in cluster:
        assert cluster.stop(node) == 0
    cluster.start()
    cluster.wait_ready()

    for node in cluster:
        assert node.get(LEAF, token=token["SecretID"]).status == 200
        assert node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200
        assert node.get(f"{LEAF}?token={token['SecretID']}").status == 200
        assert node.get("/v1/acl/tokens", token=token["SecretID"]).status == 403
        assert f"?token={token['SecretID']}" not in node.log
    for node in cluster:
        assert not leaks(files_in(node.data_dir, node.log_file), token["SecretID"], MANAGEMENT)
    assert any("access denied" in node.log and token["AccessorID"] in node.log for node in cluster)


def test_a_login_works_on_all_servers_and_a_join_token_only_once_whoever_leads(cluster: Cluster) -> None:
    first, *_ = cluster
    written(first, "/v1/acl/auth-method", {"Name": "m1", "Type": "jwt", "Config": jwts.config()})
    written(first, "/v1/acl/binding-rule", {"AuthMethod": "m1", "BindType": "service", "BindName": "${value.service}"})
    jwt = jwts.sign(jwts.claims_at(time.time()))
    join_token = written(first, "/v1/acl/join-token", {"Services": ["web"]})["JoinToken"]
    made = []
    for node in cluster:
        login = node.request("POST", "/v1/acl/login", {"AuthMethod": "m1", "BearerToken": jwt})
        assert login.status == 200, login.text
        made.append(login.json()["SecretID"])
        assert [each.get(LEAF, token=made[-1]).status for each in cluster] == [200, 200, 200]

    def join(node: Node, key: str, *, later: int = 0) -> int:
        proof = make_proof(cast("ec.EllipticCurvePrivateKey", private_key(key)), int(time.time()) + later)
        return node.request("POST", "/v1/acl/join", {"Proof": proof, "JoinToken": join_token}).status

    leader = cluster.leader()
    assert join(leader, "ec-256") == 200
    cluster.stop(leader)
    others = [node for node in cluster if node is not leader]
    assert [join(node, "ec-256-b") for node in others] == [403, 403]
    assert join(others[0], "ec-256", later=9) == 200
    cluster.restart(leader)
    cluster.wait_ready()
    for node in cluster:
        assert not leaks(files_in(node.data_dir, node.log_file), *made, join_token, jwt.rpartition(".")[2])


def test_the_reset_file_allows_another_bootstrap(cluster: Cluster) -> None:
    leader = cluster.leader()
    refused = run_cli("acl", "bootstrap", f"-http-addr={leader.url}")
    assert refused.returncode == 1
    index = int(refused.stderr.partition("reset index: ")[2].partition(")")[0])

    (leader.data_dir / "acl-bootstrap-reset").write_text(f"{index}\n")
    rejected = run_cli("acl", "bootstrap", f"-http-addr={leader.url}")
    assert "acl-bootstrap-secret in the data_dir of every server" in rejected.stderr
    secret = cluster.followers()[0].data_dir / "acl-bootstrap-secret"
    done = run_cli("acl", "bootstrap", f"-http-addr={leader.url}", f"-token-file={secret}", "-format=json")

    assert done.returncode == 0, done.stderr
    assert leader.get("/v1/acl/tokens", token=json.loads(done.stdout)["SecretID"]).status == 200
    assert not (leader.data_dir / "acl-bootstrap-reset").exists()
    assert run_cli("acl", "bootstrap", f"-http-addr={leader.url}").returncode == 1


def test_the_command_line_creates_a_token_for_a_service(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.followers()[0]
    environ = {**os.environ, "CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    rules = tmp_path / "db.hcl"
    rules.write_text('service "db" { policy = "write" }\n')

    policy = run_cli("acl", "policy", "create", "-name=db", f"-rules=@{rules}", environ=environ)
    token = run_cli("acl", "token", "create", "-policy-name=db", "-format=json", environ=environ)
    assert (policy.returncode, token.returncode) == (0, 0), policy.stderr + token.stderr
    secret = tmp_path / "secret"
    secret.write_text(json.loads(token.stdout)["SecretID"])
    leaf = run_cli("connect", "ca", "leaf", f"-token-file={secret}", "db", environ={"CONSUL_HTTP_ADDR": node.url})
    other = run_cli("connect", "ca", "leaf", f"-token-file={secret}", "web", environ={"CONSUL_HTTP_ADDR": node.url})

    assert leaf.returncode == 0, leaf.stderr
    assert other.returncode == 1
    assert "lacks permission 'service:write' on \"web\"" in other.stderr
