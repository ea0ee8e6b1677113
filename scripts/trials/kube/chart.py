"""The Helm chart: the beginning of its guide, and the changes of the servers that its reference shows."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence

from scripts.trials.kube import servers
from scripts.trials.kube.guide import await_answer, await_tunnel, commands, type_all
from scripts.trials.kube.node import Failed, Node, require, wait
from tests.testkit import manual
from tests.testkit.manual import Typed, compare, section, steps

HELM_GUIDE = "guides/kubernetes.md"
CHART = "reference/chart.md"
LOST_SERVER = "runbooks/lost-server.md"
_VARYING = r"\b(?:web|stale)-[a-z0-9]+-[a-z0-9]{5}\b|\b(?:leader|follower)(?= +ok)|(?<=write )\d+|(?<=\()caserver-\d"
_LOGS = "kubectl -n shop logs deployment/shop"


def require_shown(step: Typed, printed: str) -> None:
    """Require that the manual shows the real output of a command."""
    try:
        compare(step, printed, varying=_VARYING)
    except AssertionError as exc:
        raise Failed(str(exc)) from exc


def type_steps(node: Node, typed: Sequence[Typed]) -> None:
    """Type commands, and compare each output that the manual shows."""
    for step in typed:
        require_shown(step, type_all(node, [f"{step} 2>&1" if step.shown else step]))


def await_shown(node: Node, typed: Sequence[Typed], seconds: float = 120) -> None:
    """Repeat commands until they print what the manual shows."""

    def is_shown() -> bool:
        for step in typed:
            require_shown(step, node.run(f"{step} 2>&1"))
        return True

    wait(f"`{typed[-1]}` prints what the manual shows", is_shown, seconds)


def first_steps() -> list[Typed]:
    """Return the commands of the guide that lead from an image to pods with Secrets."""
    headings = "start-the-servers", "open-a-tunnel", "give-pods-certificates"
    return [step for heading in headings for step in steps(f"{HELM_GUIDE}#{heading}")]


def start(node: Node) -> None:
    """Go from the image to pods with Secrets, in a Kubernetes without feature gates."""
    node.start_podman()
    node.run("bash /opt/scripts/images.sh")
    servers.build_image(node)
    servers.start_kubernetes(node, pod_certificates=False)
    began = time.monotonic()
    type_steps(node, first_steps())
    await_answer(node, _LOGS)
    for namespace in ("caserver", "shop"):
        servers.require_restricted(node, namespace)
    require("caserver" not in node.run("kubectl get clusterrolebindings"), "the signer has rights in the whole cluster")
    node.say(f"{time.monotonic() - began:.0f} s from the image to restricted pods with mTLS")


def pod_ids(node: Node, app: str) -> set[str]:
    """Return the UIDs of the pods of the servers or the signers."""
    return set(node.run(f"kubectl -n caserver get pods -l app={app} -o jsonpath='{{.items[*].metadata.uid}}'").split())


def keys(node: Node) -> dict[str, str]:
    """Return the active root, and a hash of the cluster secret and of each key in a Secret."""
    await_tunnel(node)
    listing = (
        'kubectl get secrets -A -o json | jq -r \'.items[] | (.data["tls.key"] // .data.cluster_secret // empty) as $key'
        ' | .metadata.name + " " + $key\' | while read -r name key; do echo $name $(sha256sum <<<$key); done'
    )
    found = {line.split()[0]: line.split()[1] for line in node.run(listing).splitlines()}
    require({"caserver-cluster", "web-tls", "shop-tls"} <= found.keys(), f"a Secret is gone; there are {list(found)}")
    return found | {"root": json.loads(node.run("curl -fsS 127.0.0.1:8500/v1/connect/ca/roots"))["ActiveRootID"]}


def require_same_keys(node: Node, before: dict[str, str], change: str) -> None:
    """Require that a change has replaced neither the root nor a key."""
    changed = sorted({name for name, _ in keys(node).items() ^ before.items()})
    require(not changed, f"{change} has replaced {changed}")
    node.say(f"{change} has kept the root and {len(before) - 1} keys")


def require_voters(node: Node, number: int) -> None:
    """Wait until so many servers vote."""
    peers = (
        'curl -fsS -H "X-Consul-Token: $(cat secrets/management.token)" 127.0.0.1:8500/v1/operator/raft/configuration'
    )
    wait(
        f"{number} servers vote",
        lambda: node.run(f"{peers} | jq '[.Servers[] | select(.Voter)] | length'") == f"{number}\n",
    )


def _require_refused(node: Node, command: str, reason: str) -> None:
    before = pod_ids(node, "caserver")
    done = node.attempt(command)
    said = done.stdout + done.stderr
    require(done.returncode != 0 and reason in said, f"`{command}` was not refused with `{reason}`: {said}")
    replicas = node.run("kubectl -n caserver get statefulset caserver -o jsonpath='{.spec.replicas}'")
    require(
        pod_ids(node, "caserver") == before and int(replicas) == len(before), f"`{command}` has changed the servers"
    )
    node.say(f"`{command}` is refused: {said.strip()}")


def _lose_volume_after_rollback(node: Node) -> None:
    """Return to the first revision, which is older than the CA. `doctor` must warn, and the runbook must still work."""
    type_all(node, ["helm rollback caserver 1 -n caserver --wait"])
    await_tunnel(node)
    require("servers.joinExisting" in node.attempt("caserver doctor").stdout, "doctor does not warn after the rollback")
    allow, replace, _ = manual.blocks(f"{LOST_SERVER}#in-kubernetes")
    type_steps(node, [*allow, *replace])
    require_voters(node, 3)
    type_steps(node, steps(f"{CHART}#upgrade-and-roll-back")[:1])


def _grow_and_shrink(node: Node) -> None:
    upgrade, rollback = steps(f"{CHART}#upgrade-and-roll-back")
    small = "resources: {requests: {cpu: 100m}}"  # so that five servers fit a node with two cores
    node.edit("values.yaml", "servers: {", f"servers: {{replicas: 5, {small}, ")
    *grow, shrink = steps(f"{CHART}#the-number-of-servers")
    type_steps(node, grow)
    require_voters(node, 5)
    _require_refused(node, rollback, "lacks the server caserver-3")
    type_steps(node, [rollback])  # the second one ends the pending first one
    node.edit("values.yaml", "replicas: 5", "replicas: 3")
    _require_refused(node, upgrade, "caserver-3 has a volume")
    await_tunnel(node)
    type_steps(node, [shrink])
    require_voters(node, 3)


def _move_signer_out(node: Node) -> None:
    """Install the signer alone in another namespace, first with a token and then with a login."""
    (values,) = re.findall(r"```yaml\n(.+?)```", section(f"{CHART}#the-signer-alone"), re.DOTALL)
    values = re.sub(r"servers: \[.*", 'servers: ["https://caserver.caserver.svc:8501"]', values)
    node.run("kubectl create namespace alone; kubectl -n alone create service clusterip web --tcp=8443")
    node.run("mkdir ../alone; cp secrets/{https-ca.pem,signer.token} ../alone; ln -s ../clone/deploy ../alone")
    (node.files / "alone" / "values.yaml").write_text(values.replace("shop/", "alone/").replace("web-tls", "alone-tls"))
    type_all(node, commands(f"{CHART}#the-signer-alone"), "../alone")
    wait("the signer alone writes its Secret", lambda: node.run("kubectl -n alone get secret alone-tls"))

    type_all(node, commands("guides/logins.md#create-the-auth-method"))
    selector = 'value.namespace == "caserver-signer" and value.account == "caserver-signer"'
    upgrade = "helm upgrade caserver deploy/helm/caserver -n caserver-signer -f ../alone/values.yaml --wait"
    type_all(
        node,
        [
            f"caserver binding-rules create -method=kubernetes -bind-name=web -selector='{selector}'",
            f"{upgrade} --set signer.login.authMethod=kubernetes",
        ],
    )
    servers.await_rollouts(node, "caserver-signer")
    leaf = "kubectl -n alone get secret alone-tls -o jsonpath='{.data.tls\\.crt}'"
    former = node.run(leaf)
    node.run(
        "kubectl -n caserver-signer delete secret caserver-signer; caserver services set web -dns=web.alone.svc -dns=web.shop.svc"
    )
    wait("the login gets a new leaf", lambda: node.run(leaf) != former)
    node.say("the signer alone keeps its Secret, with a token and with a login")


def run(node: Node) -> None:
    """Type the reference of the chart. The CA and the keys must stay through all its changes."""
    start(node)
    before = keys(node)
    _lose_volume_after_rollback(node)
    require_same_keys(node, before, "a rollback to the first revision with a lost volume")
    _grow_and_shrink(node)
    require_same_keys(node, before, "the way to five servers and back")
    await_tunnel(node)
    _move_signer_out(node)
    await_answer(node, _LOGS)


def end(node: Node) -> None:
    """Type the way back."""
    type_steps(node, steps(f"{HELM_GUIDE}#the-way-back"))
