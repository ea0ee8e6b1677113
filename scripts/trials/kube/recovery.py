"""A bad day: the chart of 0.5.0 is upgraded, and then goes through each runbook. No call between its pods may fail."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial

from scripts.trials.kube import chart, servers
from scripts.trials.kube.chart import CHART, HELM_GUIDE, LOST_SERVER, require_shown, type_steps
from scripts.trials.kube.guide import CHANGES, await_answer, await_tunnel, commands, type_all
from scripts.trials.kube.node import Node, copy_commit, require, wait
from scripts.trials.kube.traffic import Traffic
from tests.testkit.manual import all_compared, blocks, page, steps

_KUBECTL = "kubectl -n caserver"
_REVOCATION_SECONDS = 1200
_UNSAFE = "servers.joinExisting"  # in the remedy of the warning


def with_helm(node: Node) -> None:
    """The second upgrade of 0.5.0 has created its ConfigMap, which must still count."""
    traffic = _start_and_upgrade(node)
    require(_UNSAFE not in _doctor(node), "doctor warns despite the ConfigMap")
    _lose_one_volume(node)
    _recover(node, traffic)


def with_template(node: Node) -> None:
    """Nothing looks into the cluster, so it loses a volume while it is still unsafe."""
    node.run("install /opt/scripts/template.sh /usr/local/bin/helm")
    traffic = _start_and_upgrade(node)
    require(_UNSAFE in _doctor(node), "doctor does not warn that the cluster could begin anew")
    _empty_volumes(node, 1)
    wait("the log names the runbook", lambda: "help lost-server" in node.run(f"{_KUBECTL} logs caserver-1"))
    _await_next(node, "help server-down")
    allow, replace, _ = blocks(f"{LOST_SERVER}#in-kubernetes")
    type_steps(node, [*allow, *replace])
    _await_healed(node)
    _recover(node, traffic)


def _start_and_upgrade(node: Node) -> Traffic:
    """Type the guide with the chart and the image of 0.5.0, and upgrade with the same values."""
    (commit,) = re.findall(r"\| 0\.5\.0, commit (\w+) \|", page("reference/releases.md"))
    former = node.files / "former"
    copy_commit(commit, former)
    node.start_podman(former)
    node.run("bash /opt/scripts/images.sh")
    servers.build_image(node)
    build = commands("guides/containers.md#build-the-image-for-a-registry")
    type_all(node, [_of_former_release(command) for command in build], "../former")
    servers.start_kubernetes(node, pod_certificates=False)
    type_all(node, [_of_former_release(step) for step in chart.first_steps() if "joinExisting" not in step])
    await_answer(node, "kubectl -n shop logs deployment/shop")
    _require_release(node, "0.5.0")
    traffic, before = Traffic(node), chart.keys(node)
    type_steps(node, steps(f"{CHART}#upgrade-and-roll-back")[:1])
    chart.require_same_keys(node, before, "the upgrade from 0.5.0")
    _require_release(node, "0.6.0")
    traffic.require_unbroken("the upgrade from 0.5.0")
    return traffic


def _of_former_release(command: str) -> str:
    return command.replace(":0.6.0", ":0.5.0").replace("deploy/helm/", "../former/deploy/helm/")


def _require_release(node: Node, release: str) -> None:
    listed = node.run("caserver cluster")
    require(listed.count(release) == len(chart.pod_ids(node, "caserver")), f"not all servers run {release}:\n{listed}")


def _recover(node: Node, traffic: Traffic) -> None:
    """Rely on the value alone, and type each runbook."""
    node.run(f"{_KUBECTL} delete configmap caserver-initialized; cp secrets/management.token ../first.token")
    type_steps(node, blocks(f"{HELM_GUIDE}#start-the-servers")[-1])
    before = chart.keys(node)
    type_steps(node, steps(f"{HELM_GUIDE}#prepare-for-production"))
    losses: dict[str, Callable[[Node], None]] = {
        "the loss of one volume": _lose_one_volume,
        "the loss of the majority": _lose_majority,
        "the loss of all volumes": _lose_all_volumes,
        "the loss of the token": _lose_token,
    }
    for name, lose in losses.items():
        lose(node)
        _await_all_passed(node)
        chart.require_same_keys(node, before, name)
        _require_refused(node, "../first.token")
        traffic.require_unbroken(name)
    _steal_server(node)
    _await_all_passed(node)
    traffic.require_unbroken("the recovery from the theft")
    node.say(f"{traffic.total} calls in all, none failed")
    all_compared("runbooks/lost-server.md#in-kubernetes")
    all_compared("runbooks/lost-majority.md#in-kubernetes")
    all_compared("runbooks/lost-token.md#in-kubernetes")
    all_compared("runbooks/stolen-server.md#in-kubernetes")
    all_compared("guides/restore.md#in-kubernetes")
    all_compared("guides/change-secret.md#in-kubernetes")


def _doctor(node: Node) -> str:
    return node.attempt("caserver doctor 2>&1").stdout


def _await_all_passed(node: Node) -> None:
    def has_passed() -> bool:
        said = _doctor(node)
        require("All checks have passed" in said, said)
        return True

    wait("doctor finds nothing", has_passed, 240)


def _await_next(node: Node, advice: str) -> None:
    """Wait until `status` gives this advice as the next step."""

    def is_given() -> bool:
        said = node.attempt("caserver status 2>&1").stdout
        require(advice in " ".join(said.partition("\nNext:")[2].split()), said)
        return True

    wait(f"status says `{advice}`", is_given)
    node.say(f"status says `{advice}`")


def _require_refused(node: Node, token_file: str) -> None:
    said = node.attempt(f"caserver tokens -token-file={token_file} 2>&1").stdout
    require("do not know your token" in said, f"{token_file} is not refused: {said}")


def _empty_volumes(node: Node, *numbers: int) -> None:
    pods = " ".join(f"caserver-{number}" for number in numbers)
    node.say(f"the volumes of {pods} are lost")
    node.run(f"{_KUBECTL} delete pvc {pods.replace('caserver', 'data-caserver')} --wait=false")
    # With several pods, kubectl can miss a deletion, and then waits for the end of the new pod with that name.
    node.run(f"{_KUBECTL} delete pod {pods} --wait={str(len(numbers) == 1).lower()}")


def _await_healed(node: Node) -> None:
    chart.require_voters(node, 3)
    chart.await_shown(node, blocks(f"{LOST_SERVER}#in-kubernetes")[-1])


def _lose_one_volume(node: Node) -> None:
    """Nobody helps this server."""
    _empty_volumes(node, 1)
    node.run(f"{_KUBECTL} rollout status statefulset/caserver --timeout=3m")
    _await_healed(node)


def _restore(node: Node) -> None:
    check, give, replace, end_tokens, remove = blocks("guides/restore.md#in-kubernetes")
    type_steps(node, [*check, *give, *replace])
    await_tunnel(node)
    require("servers.restoreFrom" in _doctor(node), "doctor does not warn that the backup could return")
    type_steps(node, [*end_tokens, remove[-1]])
    _lose_one_volume(node)  # while the value is still set
    type_steps(node, remove)
    await_tunnel(node)


def _lose_majority(node: Node) -> None:
    """The last change is in no backup yet, and the survivor restarts, too."""
    node.run("caserver policies create -name=last -rules='operator = \"read\"'")
    _empty_volumes(node, 1, 2)
    node.run(f"{_KUBECTL} delete pod caserver-0")
    _await_next(node, "help lost-majority")
    type_steps(node, steps("runbooks/lost-majority.md#in-kubernetes"))
    node.run("mv caserver-0.snap backup.snap")
    _restore(node)
    node.run("caserver policies read -name=last")


def _lose_all_volumes(node: Node) -> None:
    """Restore an automatic backup that has left the cluster."""
    index = int(node.run("caserver backup now.snap -format=json | jq .Index"))
    (copy,) = steps(f"{HELM_GUIDE}#copy-the-backups")
    newest = (
        'cp "$(ls backups/* | tail -n 1)" backup.snap; caserver backup inspect -format=json backup.snap | jq .Index'
    )
    wait("an automatic backup has the last change", lambda: int(node.run(f"{copy} >&2; {newest}")) >= index)
    _empty_volumes(node, 0, 1, 2)
    _await_next(node, "help restore")
    roots = node.run("curl -sS '127.0.0.1:8500/v1/connect/ca/roots?stale'")
    require("CERTIFICATE" not in roots, f"the empty servers have begun a CA: {roots}")
    require(node.attempt("caserver tokens -token-file=../first.token").returncode, "the first token is valid again")
    _restore(node)


def _lose_token(node: Node) -> None:
    node.run("mv secrets/management.token ../lost.token; cp ../first.token secrets/management.token")
    _await_next(node, "help lost-token")
    (ask,), reset, finish = blocks("runbooks/lost-token.md#in-kubernetes")
    refusal = node.attempt(f"{ask} 2>&1").stdout
    require_shown(ask, refusal)
    ((index, leader),) = re.findall(r"write (\d+) into .* leader \((caserver-\d)", refusal)
    type_all(node, [step.replace("INDEX", index).replace("LEADER", leader) for step in reset])
    type_steps(node, finish)
    _require_refused(node, "../lost.token")


def _change_secret(node: Node) -> None:
    prepare, learn, (use, look), drop = blocks("guides/change-secret.md#in-kubernetes")
    type_steps(node, [*prepare, *learn, use])
    chart.await_shown(node, [look])
    type_steps(node, drop)
    await_tunnel(node)


def _replace_token_of_signer(node: Node) -> None:
    tokens = json.loads(node.run("caserver tokens -format=json"))
    (former,) = (token["AccessorID"] for token in tokens if token["Description"] == "signer")
    type_all(node, [*commands(f"{CHANGES}#replace-the-token-of-the-signer"), f"caserver tokens delete {former}"])


def _answer(node: Node, target: str, options: str) -> str:
    """Return the status that a call from the node gets; 000 if TLS has refused."""
    namespace, service, port = re.split("[/:]", target)
    address = node.run(f"kubectl -n {namespace} get service {service} -o jsonpath='{{.spec.clusterIP}}'")
    resolve = f"--resolve {service}:{port}:{address} https://{service}:{port}/v1/status/live"
    return node.attempt(f"curl -s -m 10 -o /dev/null -w '%{{http_code}}' {options} {resolve}").stdout


def _steal_server(node: Node) -> None:
    """The thief has the directory `secrets`, and the key of shop."""
    node.run("cp -a secrets ../stolen")
    for part in ("crt", "key"):
        read = f"kubectl -n shop get secret shop-tls -o jsonpath='{{.data.tls\\.{part}}}'"
        node.run(f"{read} | base64 -d > ../stolen/tls.{part}")
    as_shop = partial(_answer, node, "shop/web:8443", "-k --cert ../stolen/tls.crt --key ../stolen/tls.key")
    with_old_ca = partial(_answer, node, "caserver/caserver:8501", "--cacert ../stolen/https-ca.pem")
    require((as_shop(), with_old_ca()) == ("200", "200"), "the stolen files must work before the recovery")

    protect, review, (logins, revoke), save = blocks("runbooks/stolen-server.md#in-kubernetes")
    _lose_one_volume(node)
    type_steps(node, protect)
    _change_secret(node)
    type_steps(node, review)
    _replace_token_of_signer(node)
    type_steps(node, [logins])
    node.say(f"$ {revoke}")
    said = node.run(f"{revoke} 2>&1", _REVOCATION_SECONDS)
    print(said, flush=True)
    require_shown(revoke, said)
    require("keep valid leaves" not in said, "revoke warns of a token that was deleted before it began")
    type_steps(node, save)

    require((as_shop(), with_old_ca()) == ("400", "000"), "the stolen leaf or the former HTTPS CA still works")
    require(_answer(node, "caserver/caserver:8501", "--cacert secrets/https-ca.pem") == "200", "secrets is outdated")
    for name in ("management", "signer"):
        _require_refused(node, f"../stolen/{name}.token")
