"""Pods with pod certificates: the guide, then traffic with a joined host through every change."""

from __future__ import annotations

import json
import re
import shlex
import time

from scripts.trials.kube import servers
from scripts.trials.kube.guide import (
    CHANGES,
    COMMANDS_MAX,
    GUIDE,
    TO_TWO_PODS,
    await_answer,
    commands,
    count,
    type_all,
    type_section,
)
from scripts.trials.kube.node import Node, require, wait

_CALLS = 20  # in each direction after each change
_WRONG_SERVER = """
import http.client
from caserver.client import Identity
tls = Identity("pay", directory="/run/caserver").context(peers=["web"])
http.client.HTTPSConnection("10.17.0.1", 9443, context=tls).request("GET", "/")
"""


def _curl(service: str) -> str:
    """Return the command with which a service of the host calls the pod of web."""
    return (
        f"files=$(realpath /run/host/{service}/current); curl -sS -m 10 -o /dev/null -w '%{{http_code}}\\n' "
        "--cacert $files/roots.pem --cert $files/combined.pem https://web.mesh.internal:8443"
    )


class Traffic:
    """Calls in both directions: curl on the host calls web, and the pod of pay calls nginx on the host."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.start("curl", f"while :; do {_curl('shop')}; sleep 0.25; done")
        self.begin()

    def _results(self) -> list[list[str]]:
        logs = self._node.log("curl"), self._node.run("kubectl -n shop logs deployment/pay")
        return [each.split("\n")[:-1] for each in logs]

    def begin(self) -> None:
        """Count from now on."""
        self._judged = [len(each) for each in self._results()]

    def require_unbroken(self, change: str) -> None:
        """Wait for further calls, and require that none has failed since the last check."""
        now = [len(each) for each in self._results()]
        wait(
            "more calls are made", lambda: all(len(a) >= b + _CALLS for a, b in zip(self._results(), now, strict=True))
        )
        results = self._results()
        to_pod, to_host = (each[judged:] for each, judged in zip(results, self._judged, strict=True))
        self._judged = [len(each) for each in results]
        failed = [each for each in (*to_pod, *to_host) if each != "200"]
        require(not failed, f"calls failed during {change}: {failed[:10]}")
        self._node.say(f"{change}: {len(to_pod)} calls from the host and {len(to_host)} from the pod, none failed")


def start(node: Node) -> None:
    """Go from the image to two pods with mutual TLS, and open the tunnel."""
    node.start_podman()
    servers.build_image(node)
    servers.start_kubernetes(node, pod_certificates=True)
    typed = [each for link in TO_TWO_PODS for each in commands(link)]
    number, began = sum(map(count, typed)), time.monotonic()
    require(number <= COMMANDS_MAX, f"the guide needs {number} commands")
    type_all(node, typed)
    await_answer(node, *commands(f"{GUIDE}#check"))
    for namespace in ("caserver", "shop"):
        servers.require_restricted(node, namespace)
    for pod in json.loads(node.run("kubectl -n shop get pods -o json"))["items"]:
        spec = pod["spec"]
        is_plain = len(spec["containers"]) == 1 and "initContainers" not in spec
        require(is_plain and all("projected" in each for each in spec["volumes"]), f"a pod needs more: {spec}")
    node.say(f"{number} commands and {time.monotonic() - began:.0f} s from the image to two restricted pods with mTLS")
    type_section(node, f"{GUIDE}#prepare-for-production")


def _apply_like_shop(node: Node, namespace: str, name: str, patch: str = "") -> None:
    """Apply a copy of the example's shop, with another name for its account, Deployment and service."""
    directory = node.clone / "deploy" / "kubernetes" / f"{namespace}-{name}"
    directory.mkdir()
    (directory / "pod.yaml").write_text((directory.parent / "example" / "shop.yaml").read_text().replace("shop", name))
    kustomization = {"namespace": namespace, "resources": ["pod.yaml"], "components": ["../image"]}
    patches = {"patches": [{"patch": patch}]} if patch else {}
    (directory / "kustomization.yaml").write_text(json.dumps(kustomization | patches))
    node.run(f"kubectl apply -k deploy/kubernetes/{directory.name}")


def _signer_token(node: Node) -> str:
    tokens = json.loads(node.run("caserver acl token list -format=json"))
    (accessor,) = (str(each["AccessorID"]) for each in tokens if each["Description"] == "signer")
    return accessor


def _replace_token(node: Node) -> None:
    former = _signer_token(node)
    type_section(node, f"{CHANGES}#replace-the-token-of-the-signer")
    type_all(node, [f"caserver acl token delete -id={former}"])


def _add_pay(node: Node) -> None:
    accessor = _signer_token(node)
    rule = 'service "web" {'
    node.edit("deploy/kubernetes/signer/signer.hcl", rule, f'service "pay" {{ accounts = ["shop/pay"] }}\n{rule}')
    type_all(node, [each.replace(" ID ", f" {accessor} ") for each in commands(f"{GUIDE}#add-a-service")])
    servers.await_rollouts(node, "caserver")
    _apply_like_shop(node, "shop", "pay", node.run("cat /opt/scripts/caller.yaml"))


def _join_host(node: Node) -> None:
    # curl and nginx check names, which the pods get with their next leaves.
    names = "{service}.mesh.internal"
    type_all(node, [f"caserver connect ca update LeafDNSNames={names} LeafCommonName={names}"])
    for namespace, service, name in (("caserver", "caserver", "caserver"), ("shop", "web", "web.mesh.internal")):
        address = node.run(f"kubectl -n {namespace} get service {service} -o jsonpath='{{.spec.clusterIP}}'")
        node.run(f"echo {address} {name} >> /etc/hosts")
    join = "-service=db -service=shop -host-name=host-1 -server=caserver:8501 -out=/trial/host.join"
    type_all(node, [f"caserver acl join-token create {join}"])
    node.start("host", "env -u CONSUL_HTTP_TOKEN_FILE caserver workload -config-file=/opt/scripts/host.hcl")
    wait("nginx runs", lambda: node.run("cat /run/nginx.pid"))
    _add_pay(node)
    servers.replace_pods(node, "shop", "deployment/web")
    wait("the host reaches web", lambda: node.run(_curl("shop")) == "200\n")


def _refuse_wrong_peers(node: Node) -> None:
    client = node.attempt(_curl("db"))
    require(client.returncode in (35, 52, 55, 56), f"web has not refused db: {client.stdout}{client.stderr}")
    server = node.attempt(f"kubectl -n shop exec deployment/pay -- python -c {shlex.quote(_WRONG_SERVER)}")
    require(server.returncode != 0 and "svc/db" in server.stderr, f"pay has taken db for web: {server.stderr}")
    node.say("web refuses a wrong client, and pay a wrong server")


def _refuse_other_namespace(node: Node) -> None:
    node.run("kubectl create namespace other")
    _apply_like_shop(node, "other", "shop")

    def said() -> list[str]:
        events = json.loads(node.run("kubectl -n other get events -o json"))["items"]
        return [each["message"] for each in events if "caserver" in f"{each['source']}{each['reportingComponent']}"]

    message = wait("the signer explains itself in an Event", said)[0]
    time.sleep(10)  # a wrong answer would arrive in this time
    requests = json.loads(node.run("kubectl -n other get podcertificaterequests -o json"))["items"]
    require(requests and not any(each.get("status") for each in requests), f"a request is not open: {requests}")
    require("ContainerCreating" in node.run("kubectl -n other get pods"), "the pod of another namespace has started")
    node.say(f"the account shop of another namespace gets nothing: {message}")
    node.run("kubectl delete namespace other")  # an open first request crashes the kubelet 1.34 after 15 minutes


def _kill_signers(node: Node) -> None:
    # The node has its own processes, so this finds no other signer of the machine.
    pids = node.run("pgrep -f 'bin/[c]aserver signer'").split()
    require(len(pids) > 1, f"expected both signers, found {pids}")
    began = time.monotonic()
    node.run(f"kill -KILL {' '.join(pids)}")
    servers.replace_pods(node, "shop", "deployment/shop")
    node.say(f"a new pod runs {time.monotonic() - began:.0f} s after both signers were killed")
    await_answer(node, *commands(f"{GUIDE}#check"))


def _await_roots(node: Node, number: int) -> None:
    began = time.monotonic()
    for name in ("web", "shop", "pay"):
        counting = f"kubectl -n shop exec deployment/{name} -- grep -c BEGIN /run/caserver/roots/roots.pem"
        wait(f"{name} has {number} roots", lambda: int(node.run(counting)) == number, 300)  # noqa: B023 - called at once
    node.say(f"the changed roots reached all pods within {time.monotonic() - began:.0f} s")


def _restart_holders(node: Node, root: str) -> None:
    """Type the restarts that the plan of the withdrawal names."""
    # Until the root is distrusted, new pods get chains that end at it, and the plan would name them again.
    plan = type_all(node, [f"caserver connect ca distrust {root}", f"caserver connect ca withdraw -dry-run {root}"])
    print(plan)
    pods = node.run("kubectl -n shop get pods -o jsonpath='{.items[*].metadata.name}'").split()
    behind = [each for each in pods if not each.startswith("shop-")]  # that pod is newer than the rotation
    require([each for each in pods if each in plan] == behind, f"the plan must name exactly {behind}")
    for command in re.findall(r"kubectl .*rollout restart.*", plan):
        type_all(node, [command])
        time.sleep(1)  # kubectl refuses two restarts of one workload within a second
    servers.await_no_holder(node, root, 60)
    servers.await_rollouts(node, "shop")


def run(node: Node) -> None:
    """Type the guide, then keep pods and a host talking through all changes."""
    start(node)
    _replace_token(node)
    _join_host(node)
    traffic = Traffic(node)
    _refuse_wrong_peers(node)
    _refuse_other_namespace(node)
    traffic.require_unbroken("the start")

    node.edit(servers.SETTINGS, "join_existing = false", "join_existing = true")
    servers.roll_out(node)
    type_all(node, commands(f"{CHANGES}#upgrade", 1)[:1])
    traffic.require_unbroken("the rollout of the servers")

    leaf = node.run("cat /run/host/db/cert.pem")
    root = servers.rotate(node)
    _await_roots(node, 2)
    wait("the host has a new leaf", lambda: node.run("cat /run/host/db/cert.pem") != leaf)
    traffic.require_unbroken("the rotation")

    _kill_signers(node)
    traffic.require_unbroken("the kill of the signers")

    before = len(node.log("curl"))
    _restart_holders(node, root)
    failed = set(node.log("curl")[before:].split("\n")[:-1]) - {"200"}
    require(not failed, f"calls failed during the restarts: {failed}")
    wait("the host reaches the new web", lambda: node.run(_curl("shop")) == "200\n")
    traffic.begin()  # the log of pay has begun anew
    type_all(node, [f"caserver connect ca withdraw {root}"])
    _await_roots(node, 1)
    traffic.require_unbroken("the withdrawal")
    await_answer(node, *commands(f"{GUIDE}#check"))
    _refuse_wrong_peers(node)


def end(node: Node) -> None:
    """Type the way back."""
    type_section(node, f"{GUIDE}#the-way-back")
