"""Copies of the chart's example, of which one calls the others during a trial."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from scripts.trials.kube import servers
from scripts.trials.kube.node import Node, require, wait

WEB = "https://web.shop.svc:8443"
_CALLS = 20  # to each program after each change


def apply(node: Node, name: str, manifest: str) -> None:
    """Give a manifest to Kubernetes."""
    (node.files / name).write_text(manifest)
    node.run(f"kubectl apply -f /trial/{name}")


def example(node: Node, name: str, replacements: dict[str, str]) -> str:
    """Return the Deployment in a file of the example, with some texts replaced."""
    documents = (node.clone / "deploy/helm/example" / name).read_text().split("---\n")
    (text,) = (document for document in documents if "kind: Deployment" in document)
    for old, new in replacements.items():
        require(old in text, f"{name} of the example does not contain {old}")
        text = text.replace(old, new)
    return text


class Traffic:
    """A copy of the example's shop, which calls some programs through their Services all the time."""

    def __init__(self, node: Node, urls: Sequence[str] = (WEB,)) -> None:
        self._node = node
        self._urls = urls
        self._judged = 0
        self.total = 0
        replacements = {
            "  name: shop\n": "  name: caller\n",
            "app: shop": "app: caller",
            "sleep 5": "sleep 0.25",
            "web answers %{http_code}": "%{url} %{http_code}",
            WEB: " -o /dev/null ".join(urls),
        }
        apply(node, "caller.yaml", example(node, "shop.yaml", replacements))
        servers.await_rollouts(node, "shop")

    def _lines(self) -> list[str]:
        """Return the results of the calls. If the kubelet updates the Secret during a copy, the example just copies again."""
        lines = self._node.run("kubectl -n shop logs deployment/caller").split("\n")[:-1]
        return [line for line in lines if not line.startswith("cp: cannot stat")]

    def require_unbroken(self, change: str) -> None:
        """Wait for further calls, and require that none has failed since the last check."""
        enough = len(self._lines()) + _CALLS * len(self._urls)
        wait("more calls are made", lambda: len(self._lines()) >= enough)
        lines = self._lines()
        results = Counter(lines[self._judged :])
        self._judged = len(lines)
        self.total += results.total()
        require(results.keys() == {f"{url} 200" for url in self._urls}, f"calls failed during {change}: {results}")
        self._node.say(f"{change}: {results.total()} calls, none failed")
