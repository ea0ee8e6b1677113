"""The story of Consul's manual on three real servers, also with the leader killed between any two steps.

docs: "Connect Certificate Management", from the generated root to the rotation to an operator's own.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.judges.leaks import leaks
from tests.testkit.processes.cluster import Cluster, Node, run_cli
from tests.testkit.programs import openssl
from tests.testkit.programs.openssl import OwnRoot
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.traffic.handshake import Proxy, refuses, shake
from tests.testkit.waiting import HANG_LIMIT

ROTATED = 'CA rotated to new root under provider "consul"'
DEFAULTS = {"IntermediateCertTTL": "8760h", "LeafCertTTL": "72h", "RotationPeriod": "2160h"}
UUID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


@dataclass(slots=True)
class Story:
    """The results of earlier steps."""

    cluster: Cluster
    directory: Path
    witness: Witness = field(default_factory=Witness)
    old_root: dict[str, Any] = field(default_factory=dict)
    old_leaves: list[dict[str, Any]] = field(default_factory=list)
    new_leaves: list[dict[str, Any]] = field(default_factory=list)
    trust_domain: str = ""
    own: OwnRoot = field(default_factory=lambda: OwnRoot("", ""))

    def verify(self, leaf: dict[str, Any], *roots: str) -> bool:
        return openssl.accepts(self.directory, leaf["CertPEM"], *roots)


def active_of(roots: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = next(root for root in roots["Roots"] if root["Active"])
    return found


def proxy(leaf: dict[str, Any], *roots: str) -> Proxy:
    return Proxy(chain=leaf["CertPEM"], key=leaf["PrivateKeyPEM"], bundle="".join(roots))


def a_root_was_generated(story: Story) -> None:
    answers = [story.witness.roots(node) for node in story.cluster]

    assert all(each == answers[0] for each in answers)
    assert re.fullmatch(UUID + r"\.consul", answers[0]["TrustDomain"])
    assert [root["Name"] for root in answers[0]["Roots"]] == ["Consul CA Root Cert"]
    story.old_root, story.trust_domain = active_of(answers[0]), answers[0]["TrustDomain"]
    assert story.old_root["IntermediateCerts"] is None
    assert openssl.accepts(story.directory, story.old_root["RootCert"], story.old_root["RootCert"])


def the_default_configuration_is_shown(story: Story) -> None:
    answers = [node.get("/v1/connect/ca/configuration").json() for node in story.cluster]

    assert all(each == answers[0] for each in answers)
    assert (answers[0]["Provider"], answers[0]["Config"], answers[0]["State"]) == ("consul", DEFAULTS, None)
    story.witness.saw_configuration(answers[0]["ModifyIndex"])


def each_server_issues_a_leaf(story: Story) -> None:
    story.old_leaves = [story.witness.leaf(node, f"before-{node.name}") for node in story.cluster]

    for leaf in story.old_leaves:
        assert leaf["ServiceURI"] == f"spiffe://{story.trust_domain}/ns/default/dc/dc1/svc/{leaf['Service']}"
        assert story.verify(leaf, story.old_root["RootCert"])


def a_follower_accepts_the_root_of_the_operator(story: Story) -> None:
    story.own = openssl.make_root(story.directory / "own", story.trust_domain)
    follower = story.cluster.followers()[0]

    reply = follower.put("/v1/connect/ca/configuration", story.own.configuration())

    assert (reply.status, reply.json()["Effect"]) == (http.client.OK, "rotate")
    story.cluster.wait_for_log(ROTATED)


def the_configuration_shows_no_key(story: Story) -> None:
    answers = [node.get("/v1/connect/ca/configuration").json() for node in story.cluster]

    for each in answers:
        assert each["Config"] == {
            "PrivateKey": "<redacted>",
            "RootCert": story.own.certificate,
            "RotationPeriod": "2160h",
        }
    story.witness.saw_configuration(answers[0]["ModifyIndex"])


def both_roots_are_listed(story: Story) -> None:
    for node in story.cluster:
        roots = story.witness.roots(node)
        active = active_of(roots)

        assert len(roots["Roots"]) == 2
        assert roots["TrustDomain"] == story.trust_domain
        assert active["RootCert"] == story.own.certificate
        assert active["ID"] != story.old_root["ID"] == next(r for r in roots["Roots"] if not r["Active"])["ID"]
        (intermediate,) = active["IntermediateCerts"]
        assert openssl.accepts(story.directory, intermediate, story.old_root["RootCert"])


def new_leaves_verify_under_either_root_alone(story: Story) -> None:
    story.new_leaves = [story.witness.leaf(node, f"after-{node.name}") for node in story.cluster]

    for leaf in story.new_leaves:
        first, *rest = split_chain(leaf["CertPEM"])
        assert len(rest) == 1
        assert openssl.accepts(story.directory, first, story.own.certificate)  # without its intermediate
        assert story.verify(leaf, story.old_root["RootCert"])
        assert not openssl.accepts(story.directory, first, story.old_root["RootCert"])
    for leaf in story.old_leaves:
        assert story.verify(leaf, story.old_root["RootCert"])
        assert not story.verify(leaf, story.own.certificate)


def old_and_new_proxies_connect_in_both_directions(story: Story) -> None:
    old, new = story.old_root["RootCert"], story.own.certificate
    late = proxy(story.old_leaves[0], old)  # has only old data
    listening = proxy(story.old_leaves[1], old, new)  # knows both roots, still shows its old leaf
    moved = proxy(story.new_leaves[0], old, new)
    newcomer = proxy(story.new_leaves[1], new)

    for one, other in ((late, moved), (listening, moved), (moved, moved), (late, listening), (newcomer, moved)):
        assert shake(one, other)[0]
        assert shake(other, one)[0]
    seen = shake(late, moved)
    assert seen == ([story.new_leaves[0]["ServiceURI"]], [story.old_leaves[0]["ServiceURI"]])
    assert refuses(late, newcomer), "the new root alone does not verify old leaves"


def the_shown_configuration_can_be_set_again(story: Story) -> None:
    node = story.cluster.followers()[-1]
    before = (node.get("/v1/connect/ca/configuration").json(), node.get("/v1/connect/ca/roots").json())
    file = story.directory / "ca_config.json"

    shown = run_cli("connect", "ca", "get-config", f"-http-addr={node.url}")
    file.write_text(shown.stdout)
    done = run_cli("connect", "ca", "set-config", f"-config-file={file}", f"-http-addr={node.url}")

    assert shown.returncode == 0, shown.stderr
    assert done.returncode == 0, done.stderr
    assert done.stdout == "Configuration updated!\n\nNothing changes: the configuration is already in force.\n"
    assert not leaks(shown.stdout, story.own.key)
    assert (node.get("/v1/connect/ca/configuration").json(), node.get("/v1/connect/ca/roots").json()) == before


STEPS: tuple[Callable[[Story], None], ...] = (
    a_root_was_generated,
    the_default_configuration_is_shown,
    each_server_issues_a_leaf,
    a_follower_accepts_the_root_of_the_operator,
    the_configuration_shows_no_key,
    both_roots_are_listed,
    new_leaves_verify_under_either_root_alone,
    old_and_new_proxies_connect_in_both_directions,
    the_shown_configuration_can_be_set_again,
)


@contextlib.contextmanager
def story_cluster(directory: Path) -> Iterator[Story]:
    with Cluster(directory / "nodes").start_ready() as cluster:
        yield Story(cluster, directory)


def kill_the_leader(story: Story) -> None:
    """Kill the leader, use a survivor immediately, and start the killed server again."""
    cluster = story.cluster
    leader = cluster.leader()
    cluster.kill(leader)
    survivor = cluster.answering[0]
    if story.trust_domain:
        # Requests wait for the next leader.
        story.witness.leaf(survivor, "during-the-fail-over")
        story.witness.roots(survivor)
    cluster.restart(leader)
    cluster.wait_ready(leader)


@pytest.mark.quick
def test_the_documented_story(tmp_path: Path) -> None:
    with story_cluster(tmp_path) as story:
        for step in STEPS:
            step(story)

        leader = story.cluster.leader()
        assert ROTATED in leader.log
        assert not leaks(story.cluster.logs(), story.own.key)
        check_invariants(story.cluster, story.witness)


def test_the_story_continues_when_every_leader_is_killed(tmp_path: Path) -> None:
    with story_cluster(tmp_path) as story:
        for step in STEPS:
            kill_the_leader(story)
            step(story)
        kill_the_leader(story)

        check_invariants(story.cluster, story.witness)


def test_the_error_for_an_invalid_root_contains_commands_that_create_a_valid_one(tmp_path: Path) -> None:
    """The example root in Consul's manual has no BasicConstraints."""
    with Cluster(tmp_path / "nodes", names=("alone",)).start_ready() as cluster:
        (node,) = cluster
        trust_domain = node.get("/v1/connect/ca/roots").json()["TrustDomain"]
        incomplete = openssl.make_root_without_constraints(tmp_path / "incomplete", trust_domain)

        refusal = node.put("/v1/connect/ca/configuration", incomplete.configuration())

        assert refusal.status == http.client.BAD_REQUEST
        assert incomplete.key.splitlines()[1] not in refusal.text
        made = run_as_printed(refusal.text, tmp_path / "made")
        accepted = node.put("/v1/connect/ca/configuration", made.configuration())
        assert (accepted.status, accepted.json()["Effect"]) == (http.client.OK, "rotate")
        assert active_of(node.get("/v1/connect/ca/roots").json())["RootCert"] == made.certificate


def run_as_printed(refusal: str, directory: Path) -> OwnRoot:
    """Run the openssl commands of a refusal in an empty directory; they write one key and one certificate."""
    commands = [line.strip() for line in refusal.splitlines() if line.strip().startswith("openssl ")]
    assert commands, refusal
    directory.mkdir()
    script = "\n".join(commands)
    done = subprocess.run(
        ["bash", "-euc", script], cwd=directory, capture_output=True, text=True, check=False, timeout=HANG_LIMIT
    )
    assert done.returncode == 0, f"{script}\n{done.stderr}"
    texts = [file.read_text() for file in sorted(directory.iterdir())]
    key = next(text for text in texts if "PRIVATE KEY" in text)
    return OwnRoot(key, next(text for text in texts if "BEGIN CERTIFICATE-" in text))


def bootstrap_file(directory: Path, own: OwnRoot) -> Path:
    """The connect section of the documentation with the PEMs as heredocs."""
    file = directory / "connect.hcl"
    file.write_text(
        'connect {\n  enabled = true\n  ca_provider = "consul"\n  ca_config {\n'
        f"    private_key = <<EOF\n{own.key}EOF\n    root_cert = <<EOF\n{own.certificate}EOF\n  }}\n}}\n"
    )
    return file


def own_trust_domain() -> str:
    return "36cb52cd-4058-f811-0432-6798a240c5d3.consul"


def check_bootstrapped(nodes: list[Node], own: OwnRoot, directory: Path) -> None:
    for node in nodes:
        roots = node.get("/v1/connect/ca/roots").json()
        leaf = node.get(f"/v1/agent/connect/ca/leaf/{node.name}").json()
        shown = node.get("/v1/connect/ca/configuration").json()

        assert roots["TrustDomain"] == own_trust_domain()
        assert [root["RootCert"] for root in roots["Roots"]] == [own.certificate]
        assert openssl.accepts(directory, leaf["CertPEM"], own.certificate)
        assert not leaks(json.dumps(shown), own.key)
        assert shown["Config"]["PrivateKey"] == "<redacted>"


def test_a_cluster_is_bootstrapped_with_an_own_root(tmp_path: Path) -> None:
    own = openssl.make_root(tmp_path / "own", own_trust_domain())
    file = bootstrap_file(tmp_path, own)

    with Cluster(tmp_path / "nodes", connect={}, extra_files=[file]).start_ready() as cluster:
        check_bootstrapped(cluster.nodes, own, tmp_path)
        survivor = cluster.followers()[0]
        cluster.kill(cluster.leader())
        check_bootstrapped([survivor], own, tmp_path)


def test_dev_mode_accepts_a_root_of_the_operator(tmp_path: Path) -> None:
    own = openssl.make_root(tmp_path / "own", own_trust_domain())
    file = bootstrap_file(tmp_path, own)

    with Cluster(tmp_path / "nodes", names=("dev",), extra_files=[file], dev=True).start_ready() as cluster:
        check_bootstrapped(cluster.nodes, own, tmp_path)
        assert not cluster.nodes[0].data_dir.exists()


def test_dev_mode_rotates(tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes", names=("dev",), dev=True).start_ready() as cluster:
        (node,) = cluster
        before = active_of(node.get("/v1/connect/ca/roots").json())
        own = openssl.make_root(tmp_path / "own", node.get("/v1/connect/ca/roots").json()["TrustDomain"])

        reply = node.put("/v1/connect/ca/configuration", own.configuration())

        assert (reply.status, reply.json()["Effect"]) == (http.client.OK, "rotate")
        cluster.wait_for_log(ROTATED)
        roots = node.get("/v1/connect/ca/roots").json()
        assert active_of(roots)["RootCert"] == own.certificate
        leaf = node.get("/v1/agent/connect/ca/leaf/web").json()
        assert openssl.accepts(tmp_path, leaf["CertPEM"], own.certificate)
        assert openssl.accepts(tmp_path, leaf["CertPEM"], before["RootCert"])
