"""Helm, with the chart of ``deploy/``."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.testkit.processes.cluster import ROOT

CHART = ROOT / "deploy/helm/caserver"
NEEDS_HELM = pytest.mark.skipif(shutil.which("helm") is None, reason="needs helm")


class Refused(Exception):
    """Helm has failed."""


def helm(*words: str | Path, values: dict[str, Any] | None = None, kubeconfig: Path | None = None) -> str:
    """Return the output of Helm. It never reads the user's own kubeconfig. ``values`` get an image unless they have one."""
    with tempfile.TemporaryDirectory() as home:  # for its cache
        done = subprocess.run(
            ["helm", *words, *([] if values is None else ["--values=-"])],
            input=json.dumps({"image": {"repository": "caserver"}} | (values or {})),
            env={"HOME": home, "PATH": os.environ["PATH"], "KUBECONFIG": str(kubeconfig or os.devnull)},
            capture_output=True,
            text=True,
            check=False,
        )
    if done.returncode != 0:
        raise Refused(done.stderr)
    return done.stdout


def render(values: dict[str, Any], namespace: str = "caserver") -> dict[tuple[str, str, str], Any]:
    """Return the objects of the chart by kind, namespace and name."""
    text = helm("template", "caserver", CHART, f"--namespace={namespace}", values=values)
    documents = [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]
    objects = {
        (document["kind"], document["metadata"].get("namespace", ""), document["metadata"]["name"]): document
        for document in documents
    }
    assert len(objects) == len(documents), "two objects have the same name"
    return objects
