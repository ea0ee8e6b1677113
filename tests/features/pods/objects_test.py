"""The workload of a pod, as plans name it."""

import msgspec
import pytest

from caserver.host.signer.objects import Pod


@pytest.mark.parametrize(
    ("kind", "name", "is_controller", "workload"),
    [
        ("ReplicaSet", "web-5d8f", True, "deployment/web"),
        ("ReplicaSet", "web", True, "replicaset/web"),
        ("StatefulSet", "db", True, "statefulset/db"),
        ("StatefulSet", "db", False, ""),
        ("Deployment", "x; reboot", True, ""),
    ],
)
def test_the_controller_names_the_workload(kind, name, is_controller, workload):
    owners = [{"kind": kind, "name": name, "controller": is_controller}]
    metadata = {"ownerReferences": owners, "labels": {"pod-template-hash": "5d8f"}}

    assert msgspec.convert({"metadata": metadata, "spec": {}}, Pod).workload == workload


def test_only_projections_of_this_signer_count():
    sources = [{"podCertificate": {"signerName": each}} for each in ("a.b/c", "a.b/d", "a.b/c")]
    volumes = [
        {"projected": {"sources": [*sources, {"secret": {}}]}},
        {"projected": {"sources": None}},
        {"emptyDir": {}},
    ]

    assert msgspec.convert({"metadata": {}, "spec": {"volumes": volumes}}, Pod).projections("a.b/c") == 2
