"""Each directory of ``deploy/kubernetes`` can be applied by itself, and its pods are admitted to their namespace."""

import re
from pathlib import Path

import pytest
import yaml

from tests.testkit.manual import DOCS

ROOT = Path(__file__).resolve().parents[3]
KUBERNETES = ROOT / "deploy" / "kubernetes"
FILES = {each: list(yaml.safe_load_all(each.read_text())) for each in sorted(KUBERNETES.rglob("*.yaml"))}
KUSTOMIZATIONS = {path.parent: each[0] for path, each in FILES.items() if path.name == "kustomization.yaml"}
PODS = [
    pytest.param(path, each["spec"]["template"]["spec"], id=f"{path.parent.name}-{each['metadata']['name']}")
    for path, documents in FILES.items()
    for each in documents
    if "template" in each.get("spec", {})
]
STANDARDS = {
    each["metadata"]["name"]: each["metadata"]["labels"]["pod-security.kubernetes.io/enforce"]
    for documents in FILES.values()
    for each in documents
    if each.get("kind") == "Namespace"
}


def containers(pod):
    return [*pod.get("initContainers", ()), *pod["containers"]]


def is_restricted(pod):
    contexts = [pod["securityContext"] | each["securityContext"] for each in containers(pod)]
    kinds = {kind for each in pod["volumes"] for kind in each} - {"name"}
    return kinds <= {"configMap", "emptyDir", "projected", "secret"} and all(
        each["runAsNonRoot"]
        and each["allowPrivilegeEscalation"] is False
        and each["capabilities"] == {"drop": ["ALL"]}
        and each["seccompProfile"] == {"type": "RuntimeDefault"}
        for each in contexts
    )


@pytest.mark.parametrize(("path", "pod"), PODS)
def test_every_pod_takes_its_image_from_one_place(path, pod):
    kustomization = KUSTOMIZATIONS[path.parent]

    assert {each["image"] for each in containers(pod)} == {"caserver"}
    assert [(path.parent / each).resolve() for each in kustomization.get("components", ())] == [KUBERNETES / "image"]
    assert "images" not in kustomization
    assert KUSTOMIZATIONS[KUBERNETES / "image"]["images"][0].keys() == {"name", "newName", "newTag"}


def test_every_manifest_belongs_to_the_kustomization_beside_it():
    listed = {path / name for path, each in KUSTOMIZATIONS.items() for name in each.get("resources", ())}

    assert listed == {path for path in FILES if path.name != "kustomization.yaml"}


def test_the_manual_applies_every_directory_and_no_pod_without_its_kustomization():
    text = "".join(each.read_text() for each in DOCS.rglob("*.md"))
    directories, files = (
        {ROOT / each for each in re.findall(rf"apply -{flag} (deploy/kubernetes[\w/.-]*(?<!\.))", text)}
        for flag in "kf"
    )

    assert directories == KUSTOMIZATIONS.keys() - {KUBERNETES / "image"}
    assert files <= FILES.keys() - {each.values[0] for each in PODS}


@pytest.mark.parametrize(("path", "pod"), PODS)
def test_only_the_agent_on_each_node_and_its_example_need_privileges(path, pod):
    namespace = KUSTOMIZATIONS[path.parent].get("namespace")

    assert is_restricted(pod) == (path.parent.name not in ("workload", "workload-example"))
    assert is_restricted(pod) or namespace is None or STANDARDS[namespace] == "privileged"


def test_no_manifest_changes_the_namespace_of_the_servers():
    # In a deployment of 0.2.0, a stricter standard would keep the pods of its DaemonSet from being replaced.
    assert "caserver" not in STANDARDS
