"""Real servers on the stored samples. Their active root is valid from 2020 for a hundred years."""

import shutil
from datetime import UTC, datetime

import pytest

from caserver.cli import main
from tests.releases.samples import FIRST_CLUSTER, SAMPLES
from tests.testkit.cluster import Cluster
from tests.testkit.nodes import split_chain
from tests.testkit.paths import verify_chain

LEAF = "/v1/agent/connect/ca/leaf/api"


def assert_signs_with_acls(node, sample):
    tokens = sample.facts["tokens"]
    (root,) = (each["RootCert"] for each in sample.facts["roots"]["Roots"] if each["Active"])
    leaf, *_ = split_chain(node.get(LEAF, token=tokens["api"]["SecretID"]).json()["CertPEM"])

    assert verify_chain(leaf, [], (root,), datetime.now(UTC)) is None
    assert node.get(LEAF).status == node.get(LEAF, token=tokens["web"]["SecretID"]).status == 403


@pytest.mark.parametrize("sample", [each for each in SAMPLES if len(each.names) > 1], ids=str)
def test_servers_that_stopped_at_different_entries_continue(sample, tmp_path):
    acl = tmp_path / "acl.hcl"  # the servers start without it
    acl.write_text('acl { enabled = true default_policy = "deny" }')
    with Cluster(tmp_path, secret=sample.secret) as cluster:
        for node in cluster:
            shutil.copytree(sample.path / node.name, node.data_dir).chmod(0o700)
            assert main(["operator", "migrate", f"-config-file={node.config_file}", f"-config-file={acl}"], {}) == 0

        for node in cluster.start_ready():
            assert_signs_with_acls(node, sample)


def test_a_backup_of_the_first_release_brings_its_acls(tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"cluster_secret": FIRST_CLUSTER.secret}) as cluster:
        (node,) = cluster.start_ready()

        assert main(["snapshot", "restore", f"-http-addr={node.url}", str(FIRST_CLUSTER.path / "backup.snap")], {}) == 0

        assert_signs_with_acls(node, FIRST_CLUSTER)


@pytest.mark.parametrize("sample", [each for each in SAMPLES if len(each.names) > 1], ids=str)
def test_a_backup_of_each_release_founds_a_cluster(sample, tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"cluster_secret": sample.secret}) as cluster:
        (node,) = cluster.nodes
        node.extra = (f"-restore={sample.path / 'backup.snap'}",)
        cluster.start_ready()

        assert_signs_with_acls(node, sample)
