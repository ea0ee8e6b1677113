"""Docker Compose on Podman: the guide, a rollout of changed settings, and a lost volume."""

from __future__ import annotations

from scripts.trials.kube.guide import CHANGES, await_answer, commands, type_all, type_section
from scripts.trials.kube.node import Node, require, wait
from scripts.trials.kube.servers import SETTINGS

_GUIDE = "guides/containers.md"
_WITH_SETTINGS = ("caserver-0", "caserver-1", "caserver-2", "workload")


def _compose(node: Node, words: str) -> str:
    return node.run(f"cd deploy; docker compose {words}")


def _with_json_logs(node: Node) -> list[str]:
    return [
        each for each in _WITH_SETTINGS if _compose(node, f"logs --no-log-prefix --tail=1 {each} 2>&1").startswith("{")
    ]


def _type_for_compose(node: Node, link: str) -> None:
    type_all(node, [each for each in commands(link) if each.startswith("docker compose")], "deploy")


def _await_answer(node: Node) -> None:
    (logs,) = commands(f"{_GUIDE}#check")
    calls = len(_compose(node, "logs shop").splitlines())
    wait("shop calls again", lambda: len(_compose(node, "logs shop").splitlines()) > calls)
    await_answer(node, f"cd deploy; {logs}")


def run(node: Node) -> None:
    """Type the guide and the changes."""
    node.start_podman()
    type_section(node, f"{_GUIDE}#docker-compose", directory="deploy")
    _await_answer(node)

    require(_with_json_logs(node) == [*_WITH_SETTINGS[:-1]], "at first, only the servers must log in JSON")
    node.edit(SETTINGS, "join_existing = false", "join_existing = true")
    node.edit(SETTINGS, "log_json = true", "log_json = false")
    node.edit(SETTINGS, 'file = "stdout"', 'file = "/var/lib/caserver/audit.log"')  # the trail is JSON, too
    node.edit("deploy/compose.hcl", "metrics_addr", "log_json = true\nmetrics_addr")
    _type_for_compose(node, f"{CHANGES}#upgrade")
    require(_with_json_logs(node) == ["workload"], "the rollout has not changed the settings of every container")
    node.say("the changed settings took effect in three servers and the agent")
    _await_answer(node)

    _type_for_compose(node, f"{CHANGES}#add-remove-and-replace-servers")  # the lost volume
    # A deployment of the first release lacks this file.
    node.run("rm deploy/secrets/https-ca.pem")
    _type_for_compose(node, "../../deploy/older-releases.md#containers-of-late-010")
    peers = "run --rm admin operator raft list-peers"
    wait("all servers vote again", lambda: _compose(node, peers).count("true") == len(_WITH_SETTINGS) - 1)
    _await_answer(node)


def end(node: Node) -> None:
    """Type the way back."""
    type_section(node, f"{_GUIDE}#the-way-back", directory="deploy")
    require(not node.run("podman volume ls --quiet"), "a volume is left")
