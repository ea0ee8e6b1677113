"""``helm upgrade`` keeps working with the values of each release."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from caserver.host.signer.settings import read_settings
from tests.releases.samples import FOLDER, has_all
from tests.testkit.doubles.kubernetes_objects import merged
from tests.testkit.programs.helm import NEEDS_HELM, render

VALUES = pytest.mark.parametrize(
    "file", sorted(FOLDER.glob("*/chart/*.json")), ids=lambda file: f"{file.parts[-3]}/{file.stem}"
)
_PLACEMENT = "nodeSelector", "tolerations", "priorityClassName", "imagePullSecrets", "serviceAccountName"
_LISTENERS = "bind_addr", "addresses", "metrics_addr"  # no value sets them
# Kubernetes refuses a change of these members.
_FIXED = {
    "StatefulSet": ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"),
    "Deployment": ("selector",),
    "Service": ("clusterIP",),
}


def released(file: Path) -> dict[tuple[str, str, str], Any]:
    """Return the objects that the chart of the release has made of these values. Hooks belong to no revision."""
    documents = filter(None, yaml.load_all(file.with_suffix(".yaml").read_text(), yaml.CSafeLoader))
    return {
        (document["kind"], document["metadata"].get("namespace", ""), document["metadata"]["name"]): document
        for document in documents
        if "helm.sh/hook" not in document["metadata"].get("annotations", {})
    }


def fixed_part(manifest: dict[str, Any]) -> list[Any]:
    return [manifest.get("roleRef"), *(manifest["spec"].get(member) for member in _FIXED.get(manifest["kind"], ()))]


def chosen_settings(text: str) -> dict[str, Any]:
    return {key: value for key, value in json.loads(text).items() if key not in _LISTENERS}


def chosen_part(manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the members of an object that the values decide."""
    if manifest["kind"] == "ConfigMap":
        return {name: chosen_settings(text) for name, text in manifest["data"].items() if name.endswith(".json")}
    if not (pod := manifest.get("spec", {}).get("template")):
        return {}
    (container,) = pod["spec"]["containers"]
    annotations = pod["metadata"].get("annotations", {}).values()
    return {
        "replicas": manifest["spec"]["replicas"],
        "settings": [chosen_settings(text) for text in annotations if text.startswith("{")],
        "volumes": {volume["name"]: volume for volume in pod["spec"]["volumes"]},
        "affinity": pod["spec"].get("affinity", {}),  # a later chart may add to it
        **{member: pod["spec"].get(member) for member in _PLACEMENT},
        **{member: container[member] for member in ("image", "imagePullPolicy", "resources")},
    }


@pytest.mark.program
@NEEDS_HELM
@pytest.mark.parametrize("reuses_defaults", [False, True], ids=["own values", "--reuse-values"])
@VALUES
def test_the_values_keep_their_objects_and_their_effect(file: Path, reuses_defaults: bool) -> None:
    defaults = yaml.safe_load(file.with_name("values.yaml").read_text()) if reuses_defaults else {}

    present = render(merged(defaults, json.loads(file.read_text())))

    for key, before in released(file).items():
        assert fixed_part(present[key]) == fixed_part(before), key
        assert has_all(chosen_part(present[key]), chosen_part(before)), key


@VALUES
def test_the_signer_reads_the_settings_that_the_former_chart_wrote(file: Path, tmp_path: Path) -> None:
    (tmp_path / "signer.json").write_text(
        released(file)["ConfigMap", "caserver", "caserver-signer"]["data"]["signer.json"]
    )
    (tmp_path / "pod.hcl").write_text('kubernetes { namespace = "caserver" }')  # in a pod, Kubernetes provides it

    settings = read_settings([str(path) for path in sorted(tmp_path.iterdir())], {"KUBERNETES_SERVICE_HOST": "api"})

    assert {block.title for block in settings.secrets} == json.loads(file.read_text())["signer"]["secrets"].keys()
    assert settings.warnings == ()
