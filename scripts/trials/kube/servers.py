"""Steps that all parts with Kubernetes share: the image, the cluster, and changes of the servers and their CA."""

from __future__ import annotations

import json
import re
import time
from datetime import datetime

from scripts.trials.kube.guide import CHANGES, GUIDE, await_tunnel, commands, type_all, type_section
from scripts.trials.kube.node import Node, require, wait
from tests.testkit.manual import section

SETTINGS = "deploy/kubernetes/servers.hcl"
_LOSS = re.compile(r"services that|holders|leaves that end|kubectl|it is unknown")  # in the plan of a withdrawal


def build_image(node: Node) -> None:
    """Build and push the image, and give the node its command `caserver`."""
    typed = commands("guides/containers.md#build-the-image-for-a-registry")
    type_all(node, typed)
    node.run(
        f"podman create --name=files {typed[-1].split()[-1]}; podman cp files:/opt/caserver /opt/; podman rm files"
    )
    node.run("ln -s /opt/caserver/bin/caserver /usr/local/bin/")


def start_kubernetes(node: Node, *, pod_certificates: bool) -> None:
    """Start Kubernetes with the flags of the guide, or without them."""
    flags = re.findall(r"^--(?:feature-gates|runtime-config)=(\S+)$", section(f"{GUIDE}#what-you-need"), re.MULTILINE)
    node.run(
        f"bash /opt/scripts/kubernetes.sh {' '.join(flags if pod_certificates else ['AllAlpha=false', 'api/ga=true'])}"
    )
    version = json.loads(node.run("kubectl version -o json"))["serverVersion"]["gitVersion"]
    node.say(f"Kubernetes {version} runs, {'with' if pod_certificates else 'without'} pod certificates")


def require_restricted(node: Node, namespace: str) -> None:
    """Require that the namespace enforces the standard `restricted`."""
    labels = json.loads(node.run(f"kubectl get namespace {namespace} -o json"))["metadata"]["labels"]
    require(labels.get("pod-security.kubernetes.io/enforce") == "restricted", f"{namespace} is not restricted")


def roll_out(node: Node) -> None:
    """Type the rollout of the servers, require that it replaces each one, and say how long they were out."""
    listing = "kubectl -n caserver get pods -l app=caserver -o json"
    former = {each["metadata"]["uid"] for each in json.loads(node.run(listing))["items"]}
    began = time.monotonic()
    type_section(node, f"{CHANGES}#upgrade", 0)
    out = []
    for pod in json.loads(node.run(listing))["items"]:
        require(pod["metadata"]["uid"] not in former, f"the rollout has not replaced {pod['metadata']['name']}")
        (ready,) = (each for each in pod["status"]["conditions"] if each["type"] == "Ready")
        times = ready["lastTransitionTime"], pod["metadata"]["creationTimestamp"]
        out.append(f"{(datetime.fromisoformat(times[0]) - datetime.fromisoformat(times[1])).total_seconds():.0f} s")
    node.say(
        f"the rollout took {time.monotonic() - began:.0f} s; with a DNS cache of 30 s, the replaced servers were ready "
        f"after {', '.join(out)}"
    )
    await_tunnel(node)


def replace_pods(node: Node, namespace: str, *workloads: str) -> None:
    """Restart workloads such as ``deployment/web``, and wait until their former pods are gone."""
    type_all(node, [f"kubectl -n {namespace} rollout restart {' '.join(workloads)}"])
    await_rollouts(node, namespace)


def await_rollouts(node: Node, namespace: str) -> None:
    """Wait until the namespace has only current pods, and all of them are ready."""
    node.run(f"kubectl -n {namespace} rollout status deployment,daemonset --timeout=3m")
    ending = f"kubectl -n {namespace} get pods -o jsonpath='{{..deletionTimestamp}}'"
    wait("the former pods are gone", lambda: not node.run(ending))


def rotate(node: Node) -> str:
    """Rotate the root, and return the ID of the former one."""
    former = json.loads(node.run("curl -fsS 127.0.0.1:8500/v1/connect/ca/roots"))["ActiveRootID"]
    # Without -wait, as the guide says for pods. It would also wait for the deleted agents of an upgrade.
    type_all(node, [each.removesuffix(" -wait") for each in commands("guides/rotate.md#rotate")])
    return str(former)


def await_no_holder(node: Node, root: str, seconds: float) -> None:
    """Wait until the plan of a withdrawal names nobody who would break."""

    def is_harmless() -> bool:
        plan = node.run(f"caserver connect ca withdraw -dry-run {root}")
        require(not _LOSS.search(plan), plan)
        return True

    began = time.monotonic()
    wait("a withdrawal would break nothing", is_harmless, seconds)
    node.say(f"the plan of the withdrawal names no holder, after {time.monotonic() - began:.0f} s")
