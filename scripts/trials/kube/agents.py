"""Clusters without pod certificates: the agent on each node, the agent in the pod, and the upgrade from 0.2.0."""

from __future__ import annotations

import re
import time
from pathlib import Path

from scripts.trials.kube import servers
from scripts.trials.kube.guide import (
    ANSWER,
    CHANGES,
    GUIDE,
    await_answer,
    await_tunnel,
    blocks,
    commands,
    type_all,
    type_section,
)
from scripts.trials.kube.node import Node, copy_commit, require, wait
from tests.testkit import manual
from tests.testkit.manual import page, section

_LOGS = "kubectl logs deployment/shop"
_AGENT = "kubectl -n caserver-workload logs daemonset/caserver-workload -c workload"
_ON_EACH_NODE = f"{GUIDE}#an-agent-on-each-node"
_AUTH_METHOD = "guides/logins.md#create-the-auth-method"


def _bind_late(node: Node) -> None:
    """Give the agent a service before its binding rule exists."""
    node.run("""echo 'workload "pay" { directory = "/run/caserver/pay" }' >> deploy/kubernetes/workload/workload.hcl""")
    type_all(node, commands(f"{CHANGES}#upgrade", 1)[1:])
    wait("the agent is refused", lambda: "lacks permission" in node.run(_AGENT))
    began = time.monotonic()
    type_all(node, [commands(_ON_EACH_NODE)[0].replace("web shop", "pay")])
    wait("the late rule takes effect", lambda: node.run("cat /run/caserver/pay/cert.pem"), 180)
    node.say(f"a binding rule took effect in a running agent after {time.monotonic() - began:.0f} s")
    servers.await_rollouts(node, "caserver-workload")


def run(node: Node) -> None:
    """Type both ways, replace their pods, and rotate: no former pod may stay behind as a holder."""
    node.start_podman()
    servers.build_image(node)
    servers.start_kubernetes(node, pod_certificates=False)
    for link in (f"{GUIDE}#start-the-servers", f"{GUIDE}#prepare-for-production", _AUTH_METHOD, _ON_EACH_NODE):
        type_section(node, link)
    servers.require_restricted(node, "caserver")
    await_answer(node, _LOGS)
    _bind_late(node)
    servers.replace_pods(node, "caserver-workload", "daemonset/caserver-workload")
    servers.await_no_holder(node, servers.rotate(node), 90)
    await_answer(node, _LOGS)

    node.run("kubectl delete -k deploy/kubernetes/workload-example --cascade=foreground")
    node.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    type_section(node, f"{GUIDE}#an-agent-in-the-pod")
    await_answer(node, _LOGS)
    servers.replace_pods(node, "default", "deployment/web", "deployment/shop")
    await_answer(node, _LOGS)
    servers.await_no_holder(node, servers.rotate(node), 90)
    await_answer(node, _LOGS)


def _start_former_release(node: Node, former: Path) -> None:
    """Type the guide of release 0.2.0, with its files and its image."""
    found = blocks((former / "caserver/docs/containers.md").read_text())
    image, start, tunnel, example = (
        next(block for block in found if word in "".join(block))
        for word in ("docker push", "create namespace", "port-forward", "example.yaml")
    )
    # That release left it to its users to name their registry in these files.
    node.run(
        "cd ../former/deploy/kubernetes; sed -i 's|image: caserver:|image: registry.example.com/caserver:|' example.yaml\n"
        "sed -i 's|^  - name: caserver$|&\\n    newName: registry.example.com/caserver|' kustomization.yaml"
    )
    type_all(node, [*image, *start, *tunnel], "../former")
    type_section(node, _AUTH_METHOD)
    type_all(node, example[:-1], "../former")
    await_answer(node, _LOGS)
    node.run("cp -a ../former/secrets .")


def _restore(node: Node) -> None:
    """Type the restore in Kubernetes, with its edit for kustomize in place of Helm."""
    roots = "curl -fsS 127.0.0.1:8500/v1/connect/ca/roots | jq -e .ActiveRootID"
    before = node.run(f"caserver backup backup.snap >&2; {roots}")
    check, _, replace, *_ = manual.blocks("guides/restore.md#in-kubernetes")
    (flag,) = re.findall(r"add `(-restore=\S+)`", section("guides/restore.md#in-kubernetes"))
    node.edit("deploy/kubernetes/servers.yaml", "args: [agent, ", f"args: [agent, {flag}, ")
    type_all(node, [*check, "kubectl apply -k deploy/kubernetes", *replace])
    await_tunnel(node)
    require(node.run(roots) == before, "the restore has not kept the root")


def upgrade(node: Node) -> None:
    """Upgrade a deployment of release 0.2.0, and move its DaemonSet, while its services talk."""
    (commit,) = re.findall(r"\| 0\.2\.0, commit (\w+) \|", page("reference/releases.md"))
    former = node.files / "former"
    copy_commit(commit, former)
    node.start_podman(former)
    servers.build_image(node)
    servers.start_kubernetes(node, pod_certificates=False)
    _start_former_release(node, former)
    pods = "kubectl get pods -o jsonpath='{..uid} {..restartCount}'"
    before = node.run(pods)

    type_all(node, commands(f"{GUIDE}#start-the-servers")[:1])  # the name of the image
    servers.roll_out(node)
    type_section(node, "../../deploy/older-releases.md#kubernetes-files-of-020")
    type_section(node, "guides/upgrading.md#upgrade")
    servers.require_restricted(node, "caserver")

    leaf = node.run("cat /run/caserver/web/cert.pem")
    servers.rotate(node)
    wait("the new agent replaces the leaves", lambda: node.run("cat /run/caserver/web/cert.pem") != leaf)
    calls = len(node.run(_LOGS).splitlines())
    wait("shop calls again", lambda: len(node.run(_LOGS).splitlines()) > calls + 1)
    lines = node.run(_LOGS).splitlines()
    failed = [each for each in lines if "Error" in each]  # the example of that release ends at a failed call
    require(node.run(pods) == before and not failed and lines[-1] == ANSWER, f"the services were disturbed: {lines}")
    node.say(f"{lines.count(ANSWER)} calls during the upgrade, the move and a rotation, none failed")
    _restore(node)
