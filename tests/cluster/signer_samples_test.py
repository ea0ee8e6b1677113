"""The signer takes over the Secrets and the Lease of each release, at a real API server of Kubernetes."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from caserver.host.signer.published import ANNOTATION
from tests.releases.make_kubernetes import LEASE, lasting_api_server
from tests.releases.samples import SIGNER, Sample, has_all
from tests.testkit.judges.paths import verify_chain
from tests.testkit.processes.cluster import SLOW_POLL, Cluster, Node, wait_for
from tests.testkit.processes.mixed_cluster import read
from tests.testkit.programs.helm import NEEDS_HELM
from tests.testkit.programs.kubernetes import APIServer, SignerProcess, missing_programs
from tests.testkit.programs.kubernetes_secrets import files_of, grant, secret_path, signer_settings
from tests.testkit.rigs.nodes import split_chain

pytestmark = [
    pytest.mark.story,
    NEEDS_HELM,
    pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}"),
    pytest.mark.parametrize("sample", SIGNER, ids=str),
]


def create(kubernetes: APIServer, path: str, stored: dict[str, Any]) -> None:
    metadata = {key: value for key, value in stored["metadata"].items() if key in ("name", "labels", "annotations")}
    kubernetes.call("POST", path.rpartition("/")[0], stored | {"metadata": metadata})


def memory_of(lease: dict[str, Any]) -> dict[str, Any]:
    memory = json.loads(lease["metadata"]["annotations"][ANNOTATION])
    return memory | {"roots": sorted(memory["roots"])}  # a set, whose order depends on the hash seed


@contextmanager
def taken_over(sample: Sample, directory: Path) -> Iterator[tuple[Node, APIServer]]:
    """Run the server of a sample, and a signer that has found its objects and has valid leaves."""
    blocks = sample.facts["blocks"]
    (directory / "token").write_text(sample.facts["signer"]["SecretID"])
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(directory, sample.names))
        (node,) = cluster
        node.prefix = ["env"]  # a new process, because the clock may be moved
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        kubernetes = stack.enter_context(lasting_api_server(directory / "kubernetes"))
        grant(kubernetes, blocks)
        create(kubernetes, LEASE, sample.json("lease.json"))
        for title, secret in zip(blocks, sample.json("secrets.json"), strict=True):
            create(kubernetes, secret_path(title), secret)
        access = {"servers": [node.url], "token_file": directory / "token", "secret_delay": "1s"}
        signer = SignerProcess(directory / "signer", kubernetes, access | signer_settings(kubernetes, blocks))
        stack.enter_context(signer)

        def has_leaves() -> bool | None:
            valid = re.findall(
                r"^caserver_signer_secret_expiry_seconds\S* [1-9]", signer.page("/metrics") or "", re.MULTILINE
            )
            return len(valid) == len(blocks) or None

        wait_for("valid leaves in the signer", has_leaves, poll=SLOW_POLL)
        yield node, kubernetes


def test_valid_leaves_keep_their_keys(sample: Sample, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in sample.clock(tmp_path).items():
        monkeypatch.setenv(name, value)
    with taken_over(sample, tmp_path) as (_, kubernetes):
        for title, before in zip(sample.facts["blocks"], sample.json("secrets.json"), strict=True):
            # The signer undoes an edit, which shows the identity that it has taken over.
            kubernetes.call("PATCH", secret_path(title), {"data": {"ca.crt": None}})

            def repaired(title: str = title) -> dict[str, str] | None:
                data = kubernetes.call("GET", secret_path(title))["data"]
                return data if "ca.crt" in data else None

            assert wait_for(f"the repair of {title}", repaired) == before["data"]
        assert has_all(memory_of(kubernetes.call("GET", LEASE)), memory_of(sample.json("lease.json")))


def test_expired_leaves_are_renewed_and_the_revocation_stays_on_hold(sample: Sample, tmp_path: Path) -> None:
    roots = sample.facts["roots"]["Roots"]
    active = tuple(root["RootCert"] for root in roots if root["Active"])
    with taken_over(sample, tmp_path) as (node, kubernetes):

        def is_valid(title: str) -> bool:
            files = files_of(kubernetes.call("GET", secret_path(title)))
            assert set(split_chain(files["ca.crt"].decode())) == {root["RootCert"] for root in roots}
            leaf, *chain = split_chain(files["tls.crt"].decode())
            return verify_chain(leaf, chain, active, datetime.now(UTC)) is None

        wait_for("new leaves", lambda: all(map(is_valid, sample.facts["blocks"])) or None, poll=SLOW_POLL)

        revocation = read(node, "/v1/connect/ca/revocation")
        assert (revocation["OnHold"], revocation["Step"], revocation["SettleSeconds"]) == (True, "rotate", 3600)
