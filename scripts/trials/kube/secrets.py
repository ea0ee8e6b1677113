"""Secrets: nginx and Traefik go through a rotation, an upgrade and a revocation, and no honest call may fail."""

from __future__ import annotations

import json
import re
import time
from datetime import datetime

from scripts.trials.kube import chart, servers
from scripts.trials.kube.chart import CHART, HELM_GUIDE, require_shown, type_steps
from scripts.trials.kube.guide import await_tunnel, type_all
from scripts.trials.kube.node import Failed, Node, require, wait
from scripts.trials.kube.traffic import WEB, Traffic, apply, example
from tests.testkit.manual import Typed, all_compared, steps

_CHANGE_SECONDS = 1200
_STEPS = 3  # of a revocation: new leaves, new chains, and the withdrawal
_WORK_SECONDS = 15
_URLS = (WEB, "https://traefik.ingress.svc")
_TRAEFIK_KINDS = (
    *("IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP"),
    *("ServersTransport", "ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService"),
)


def _definition(kind: str) -> dict[str, object]:
    """Return a custom resource of Traefik, without a schema."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.traefik.io"},
        "spec": {
            "group": "traefik.io",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}],
        },
    }


def _add_traefik(node: Node) -> None:
    apply(node, "definitions.json", "\n".join(json.dumps(_definition(kind)) for kind in _TRAEFIK_KINDS))
    node.run("kubectl wait --for=condition=Established crd --all; kubectl apply -f /opt/scripts/traefik.yaml")
    tokens = json.loads(node.run("caserver tokens -format=json"))
    (accessor,) = (token["AccessorID"] for token in tokens if token["Description"] == "signer")
    entry = 'ingress/edge-tls: {service: edge, check: ["traefik:websecure"]}'
    node.edit("values.yaml", "shop/shop-tls:", f"{entry}\n    shop/shop-tls:")
    grant = "caserver services set edge -dns=traefik.ingress.svc"
    type_all(node, [grant, f"caserver tokens update {accessor} -append-service-identity=edge"])
    type_steps(node, steps(f"{CHART}#upgrade-and-roll-back")[:1])
    servers.await_rollouts(node, "ingress")
    curl = f"cd /tls; curl -fsS --cacert ca.crt --cert tls.crt --key tls.key {_URLS[1]}"
    wait("Traefik answers", lambda: node.run(f"kubectl -n shop exec deployment/shop -- sh -c '{curl}'"))


def _lease(node: Node) -> dict[str, str]:
    return dict(json.loads(node.run("kubectl -n caserver get lease caserver-signer -o json"))["spec"])


def _kill_active_signer(node: Node) -> None:
    """Kill the replica that holds the Lease, and wait until another process has taken over."""
    former = _lease(node)["holderIdentity"]
    # The node has its own processes, so this finds no other signer of the machine.
    pids = node.run("pgrep -f 'bin/[c]aserver signer'").split()
    active = [pid for pid in pids if node.run(f"nsenter --uts --target {pid} hostname").strip() in former]
    require(len(pids) > 1 and len(active) == 1, f"expected two signers, one of them {former}; found {pids}")
    killed = datetime.now().astimezone()
    node.run(f"kill -KILL {active[0]}")

    def is_taken_over() -> bool:
        lease = _lease(node)
        return lease.get("holderIdentity") not in (None, "", former)

    wait("a signer holds the Lease again", is_taken_over, 60)
    seconds = (datetime.now().astimezone() - killed).total_seconds()
    node.say(f"killed the signer {former}; {_lease(node)['holderIdentity']} holds the Lease after {seconds:.0f} s")


class Change:
    """A command of the guide that runs in the background."""

    def __init__(self, node: Node, name: str, step: Typed) -> None:
        self._node = node
        self._name = name
        self._step = step
        self._began = time.monotonic()
        node.say(f"$ {step}")
        node.start(name, f'{step}; echo "exit code $?"')

    @property
    def output(self) -> str:
        """All that the command has printed until now."""
        return self._node.log(self._name)

    def wait(self) -> int:
        """Wait for the end, and return the exit code."""
        ending = re.compile(r"(?<=exit code )\d+(?=\n$)")
        (code,) = wait(f"`{self._step}` ends", lambda: ending.findall(self.output), _CHANGE_SECONDS)
        print(self.output, flush=True)
        self._node.say(f"`{self._step}` took {time.monotonic() - self._began:.0f} s")
        return int(code)

    def require_as_shown(self, code: int) -> None:
        """Require this exit code, and the output that the guide shows. Call ``wait`` first."""
        ending = f"exit code {code}\n"
        require(self.output.endswith(ending), f"`{self._step}` must end with the exit code {code}")
        require_shown(self._step, self.output.removesuffix(ending))


def _rotate(node: Node, step: Typed) -> None:
    before = chart.keys(node)
    rotation = Change(node, "rotate", step)
    wait("the root is rotated", lambda: "Root rotated" in rotation.output)
    _kill_active_signer(node)
    rotation.wait()
    rotation.require_as_shown(0)
    kept = [name for name, value in chart.keys(node).items() if before[name] == value]
    require(kept == ["caserver-cluster"], f"the rotation has kept {kept}")


def _replace_all_pods(node: Node, step: Typed, change: str) -> None:
    """Type an upgrade or a rollback, which must replace every server and signer, and no key."""
    before = chart.keys(node)
    former = chart.pod_ids(node, "caserver") | chart.pod_ids(node, "caserver-signer")
    type_steps(node, [step])
    node.run("kubectl -n caserver rollout status statefulset/caserver")
    servers.await_rollouts(node, "caserver")
    require(not former & (chart.pod_ids(node, "caserver") | chart.pod_ids(node, "caserver-signer")), "a pod has stayed")
    _await_signer(node)
    chart.require_same_keys(node, before, change)


def _await_signer(node: Node) -> None:
    """Wait until a signer has held the Lease for long enough to replace a key by mistake."""
    began = datetime.now().astimezone()
    wait(
        "a signer works",
        lambda: (datetime.fromisoformat(_lease(node)["renewTime"]) - began).total_seconds() > _WORK_SECONDS,
    )


def _answers_to_thief(node: Node) -> dict[str, str]:
    """Call each pod of nginx and Traefik with the copied key. Return the status by pod; 000 if TLS has refused."""
    answers = {}
    for namespace, app, name in (("shop", "web", "web.shop.svc"), ("ingress", "traefik", "traefik.ingress.svc")):
        for pod in json.loads(node.run(f"kubectl -n {namespace} get pods -l app={app} -o json"))["items"]:
            if "deletionTimestamp" in pod["metadata"]:
                continue
            done = node.attempt(
                "curl -sk -m 10 -o /dev/null -w '%{http_code}' --cert /trial/stolen.crt --key /trial/stolen.key "
                f"--resolve {name}:8443:{pod['status']['podIP']} https://{name}:8443"
            )
            require(
                done.returncode in (0, 35, 55, 56), f"the thief has not reached {app}: curl exits {done.returncode}"
            )
            answers[pod["metadata"]["name"]] = done.stdout
    return answers


def _add_stale_pod(node: Node) -> None:
    """Start a third nginx behind the Service web, whose files never change."""
    files = ("tls.crt", "tls.key", "ca.crt")
    mounts = "".join(f"            - {{name: tls, mountPath: /tls/{file}, subPath: {file}}}\n" for file in files)
    replacements = {
        "metadata:\n  name: web\n": "metadata:\n  name: stale\n",
        "replicas: 2": "replicas: 1",
        "matchLabels:\n": "matchLabels:\n      variant: stale\n",
        "labels:\n": "labels:\n        variant: stale\n",
        "            - name: tls\n              mountPath: /tls\n": mounts,
    }
    apply(node, "stale.yaml", example(node, "web.yaml", replacements))
    servers.await_rollouts(node, "shop")


def _restart_until_revoked(node: Node, blocked: Change, restart: Typed, resume: Typed) -> None:
    """Type the restart that a blocked revocation prints, and go on. The new pod has frozen files, too."""
    for number in range(1, _STEPS + 1):
        pod = node.run("kubectl -n shop get pods -l variant=stale -o jsonpath='{.items[0].metadata.name}'")
        advice = set(re.findall(r"the pod shop/(\S+) has not loaded .*`(kubectl [^`]+)`", blocked.output))
        require(advice == {(pod, restart)}, f"revoke must name {pod} and its restart, but names {advice}")
        require(_answers_to_thief(node)[pod] == "200", f"revoke waits for {pod}, which already refuses the thief")
        type_all(node, [restart])
        servers.await_rollouts(node, "shop")
        blocked = Change(node, f"continue-{number}", resume)
        if blocked.wait() == 0:
            blocked.require_as_shown(0)
            node.say(f"the revocation has finished after {number} restarts of the pod with subPath")
            return
    raise Failed(f"the revocation is not finished after {_STEPS} restarts")


def _revoke(node: Node, step: Typed, restart: Typed, resume: Typed) -> None:
    _add_stale_pod(node)
    for part in ("crt", "key"):
        read = f"kubectl -n shop get secret shop-tls -o jsonpath='{{.data.tls\\.{part}}}'"
        node.run(f"{read} | base64 -d > /trial/stolen.{part}")
    answers = _answers_to_thief(node)
    require(list(answers.values()) == ["200"] * 4, f"the copied key must work before the revocation: {answers}")

    revocation = Change(node, "revoke", step)
    wait("the root is replaced", lambda: "Replaced the root" in revocation.output)
    _kill_active_signer(node)
    revocation.wait()
    revocation.require_as_shown(1)
    _restart_until_revoked(node, revocation, restart, resume)
    answers = _answers_to_thief(node)
    require(sorted(answers.values()) == ["000", "400", "400", "400"], f"the thief is not refused everywhere: {answers}")
    node.say(f"the thief is refused: {answers}")


def _reinstall(node: Node) -> None:
    before = chart.keys(node)
    type_steps(node, steps(f"{HELM_GUIDE}#the-way-back")[:1])
    wait("all pods of the chart are gone", lambda: not node.run("kubectl -n caserver get pods -o name"))
    type_all(node, [step for step in steps(f"{HELM_GUIDE}#start-the-servers") if step.startswith("helm install")])
    _await_signer(node)
    chart.require_same_keys(node, before, "an uninstall and a new install")


def run(node: Node) -> None:
    """Type the guide, while a pod calls nginx and Traefik."""
    chart.start(node)
    chart.await_shown(node, steps(f"{HELM_GUIDE}#check"), 180)
    type_steps(node, steps(f"{HELM_GUIDE}#prepare-for-production"))
    _add_traefik(node)
    traffic = Traffic(node, _URLS)
    traffic.require_unbroken("the start")

    rotate, *revoke = steps(f"{HELM_GUIDE}#rotate-and-revoke")
    upgrade, rollback = steps(f"{CHART}#upgrade-and-roll-back")
    _rotate(node, rotate)
    traffic.require_unbroken("the rotation")
    node.edit("values.yaml", "servers: {", "servers: {settings: {snapshot: {retain: 24}}, ")
    node.edit("values.yaml", "signer:\n", "signer:\n  settings: {log_level: DEBUG}\n")
    _replace_all_pods(node, upgrade, "the upgrade")
    traffic.require_unbroken("the upgrade")
    await_tunnel(node)
    _revoke(node, *revoke)
    traffic.require_unbroken("the revocation")
    _replace_all_pods(node, rollback, "the rollback")
    _reinstall(node)
    traffic.require_unbroken("the rollback and the new install")
    node.say(f"{traffic.total} calls in all, none failed")
    all_compared("guides/kubernetes.md")
