"""Type the guides for Kubernetes and Compose, each part on a node of its own.

A node has its own network without a route out, and is removed afterwards. Only downloads stay, in the cache.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable
from typing import NamedTuple

from scripts.trials.kube import agents, chart, compose, machine, pods, recovery, secrets
from scripts.trials.kube.node import INTERRUPTS, Failed, Node, running


class Part(NamedTuple):
    """A story on a fresh node."""

    summary: str
    run: Callable[[Node], None]
    end: Callable[[Node], None]  # the way back of its guide


PARTS = {
    "secrets": Part("the chart and Secrets, with nginx and Traefik, through a revocation", secrets.run, chart.end),
    "chart": Part(
        "the chart through a lost volume, more and fewer servers, and the signer alone", chart.run, chart.end
    ),
    "recovery": Part(
        "the chart of 0.5.0 through its upgrade and each recovery, with Helm", recovery.with_helm, chart.end
    ),
    "template": Part("the same with only `helm template`, as in Argo CD", recovery.with_template, chart.end),
    "pods": Part("pod certificates and a joined host, through all changes", pods.run, pods.end),
    "agents": Part("the agent on each node, and in the pod", agents.run, pods.end),
    "upgrade": Part("from the files of release 0.2.0", agents.upgrade, pods.end),
    "compose": Part("Docker Compose on Podman", compose.run, compose.end),
    "start": Part("only the beginning of `pods`, for use with --keep", pods.start, pods.end),
    "helm": Part("only the beginning of `secrets`, for use with --keep", chart.start, chart.end),
}
_DEFAULT = [name for name in PARTS if name not in ("start", "helm")]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/kube",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:9}{each.summary}" for name, each in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"the default is {' '.join(_DEFAULT)}")
    parser.add_argument(
        "--keep", action="store_true", help="after one part, or its failure, keep the node until Ctrl-C"
    )
    parser.add_argument("--commit", help="take image and deployment files from this commit, not from the working tree")
    arguments = parser.parse_args()
    if unknown := [each for each in arguments.parts if each not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; choose from {', '.join(PARTS)}")
    if arguments.keep and len(arguments.parts) != 1:
        parser.error("--keep needs exactly one part, such as start")
    return arguments


def _passes(node: Node, part: Part, *, keep: bool) -> bool:
    try:
        part.run(node)
        if not keep:
            part.end(node)
    except Failed as exc:
        node.say(f"FAILED: {exc}")
        print(node.attempt("[ ! -e $KUBECONFIG ] || kubectl get pods -A; podman ps -a").stdout, flush=True)
        return False
    node.say("passed")
    return True


def _keep(node: Node) -> None:
    print(
        f"\nThe node runs until Ctrl-C. For a shell in it, or for one command:\n    {node.enter} [COMMAND...]",
        flush=True,
    )
    try:
        signal.pause()
    except KeyboardInterrupt:
        print("Removing the node")


def main() -> int:
    """Run the parts. The exit code is 1 after a failure, and 2 if the machine does not allow the trial."""
    arguments, failed = _arguments(), []
    for each in INTERRUPTS:
        signal.signal(each, signal.default_int_handler)
    try:
        machine.require_suitable()
        downloads = machine.download()
        for name in arguments.parts or _DEFAULT:
            print(f"== {name}: {PARTS[name].summary}", flush=True)
            with running(downloads, arguments.commit) as node:
                if not _passes(node, PARTS[name], keep=arguments.keep):
                    failed.append(name)
                if arguments.keep:
                    _keep(node)
    except machine.Unsuitable as exc:
        print(f"The trial cannot run here: {exc}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("Interrupted; the node is removed", file=sys.stderr)
        return 130
    print(f"Failed: {', '.join(failed)}." if failed else "All passed.", f"Only the downloads stay, in {machine.CACHE}.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
