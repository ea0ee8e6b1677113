"""Everything that a release stored opens with its content."""

import json
import shutil
import ssl

import pytest
from cryptography import x509

from caserver.acl.gate import TokenHasher
from caserver.authority.ca_keys import open_root_key
from caserver.cli import main
from caserver.client.host_keys import read_key
from caserver.client.state_file import read_state
from caserver.config.acl_settings import ACLSettings
from caserver.legacy.migration import any_export, migrate
from caserver.node.snapshots import verify
from caserver.pki.host_proof import checked_proof, make_proof
from caserver.pki.keys import load_private_key, public_key_der
from caserver.raft.storage.recovery import export
from caserver.state.acl import ACLMode, Grant
from caserver.state.codec import decode_state
from caserver.state.ledger import leaves
from caserver.state.machine import CAStateMachine
from caserver.text.fields import Secret
from caserver.workload.files import read_files
from caserver.workload.settings import Workload
from tests.releases.samples import REMOVALS, SAMPLES
from tests.testkit.builders.formats import open_stored
from tests.testkit.judges.invariants import verifies
from tests.testkit.keys import key_pem
from tests.testkit.programs.openbao import ROOT_TOKEN

DENY = ACLSettings(enabled=True, default_allow=False)


def from_directory(sample):
    node = sample.names[-1]
    disk, machine = sample.disk(node), CAStateMachine()
    migrate(disk, sample.keyring, node=node, acl=DENY)
    disk.close()
    export(disk, machine, sample.keyring)
    return machine.state


def from_export(sample):
    return decode_state(any_export(sample.export(sample.names[-1]), sample.keyring, DENY).snapshot.state)


def from_backup(sample):
    return verify((sample.path / "backup.snap").read_bytes(), sample.keyring, keep=None).state


def samples_with(file):
    return pytest.mark.parametrize("sample", [each for each in SAMPLES if (each.path / file).exists()], ids=str)


from_each_file = pytest.mark.parametrize("read", [from_directory, from_export, from_backup])


@pytest.mark.parametrize("sample", [each for each in SAMPLES if each not in REMOVALS], ids=str)
@from_each_file
class TestState:
    def test_roots_keep_their_keys(self, sample, read):
        state, answer = read(sample), sample.facts["roots"]

        assert (state.trust_domain, state.active_root.id) == (answer["TrustDomain"], answer["ActiveRootID"])
        assert len(state.roots) == 3
        for root, shown in zip(state.roots, answer["Roots"], strict=True):
            assert (root.pem, root.modify_index) == (shown["RootCert"], shown["ModifyIndex"])
            assert list(root.intermediates) == (shown["IntermediateCerts"] or [])
            assert root.own == (root.active and root.provider == "consul")
            assert 0 <= sample.facts["at"] - root.activated_at < 60
            certificate, key = x509.load_pem_x509_certificate(root.pem.encode()), open_root_key(root, sample.keyring)
            assert root.serial == certificate.serial_number
            if key is None:
                assert {"root_issuer", "issuer", "key", "role"} <= dict(root.backend).keys()
            else:
                assert load_private_key(key).public_key() == certificate.public_key()

    def test_configuration_and_cleanups_keep_their_secrets(self, sample, read):
        state, answer = read(sample), sample.facts["configuration"]
        opened = open_stored(state.configuration.stored, sample.keyring)

        assert (opened.given, state.configuration_index) == (answer["Config"], answer["ModifyIndex"])
        if opened.provider == "consul":
            assert (opened.private_key, opened.effective.leaf_ttl) == (Secret(key_pem("ec-256")), 48 * 3600)
            return
        assert all(root.backend for root in state.roots if root.provider == "vault")
        (cleanup,) = (each for each in state.cleanups if each.backend)
        former = open_stored(cleanup.configuration, sample.keyring).settings
        assert opened.settings.token == former.token == Secret(ROOT_TOKEN)
        assert former.intermediate_pki_path == dict(cleanup.backend)["path"] == "db-intermediate"

    def test_the_ledger_lists_every_leaf(self, sample, read):
        state = read(sample)
        issued = {(name, int(serial.replace(":", ""), 16)) for name, serial in sample.facts["leaves"].items()}

        assert issued <= {(leaf.service, leaf.serial) for leaf in leaves(state.ledger)}
        assert state.ledger.leaf_count == sum(root.live_leaves for root in state.roots)

    def test_tokens_keep_their_secrets_and_policies(self, sample, read):
        state, hasher = read(sample), TokenHasher(sample.keyring)

        assert state.acl.mode == ACLMode(enabled=True, default_allow=False)
        assert state.acl.token_of(hasher.hash(state, Secret(sample.facts["deleted"]))) is None
        for service, shown in sample.facts["tokens"].items():
            token = state.acl.token_of(hasher.hash(state, Secret(shown["SecretID"])))
            assert (token.accessor_id, token.description) == (shown["AccessorID"], shown["Description"])
            assert [state.acl.policies[each].grants for each in token.policies] == [
                (Grant("service", "write", service),)
            ]


@pytest.mark.parametrize("sample", REMOVALS, ids=str)
@from_each_file
def test_removals_and_the_pending_csr_stay(sample, read):
    state, facts = read(sample), sample.facts
    barred = {each.pem: each.distrusted for each in state.removals.roots}
    discarded = x509.load_pem_x509_csr(facts["discarded"].encode()).public_key()

    assert barred == {facts["first"]["RootCert"]: False, facts["stolen"]["RootCert"]: True}
    assert list(state.removals.hosts) == [facts["hosts"]["deleted"]]
    assert state.removals.discarded_keys == (public_key_der(discarded),)
    assert state.pending_key.csr == facts["csr"]


@pytest.mark.parametrize("sample", REMOVALS, ids=str)
@pytest.mark.parametrize("host", ["host", "handover"])
def test_the_state_file_of_a_host_keeps_its_leaf_and_roots(sample, host, tmp_path):
    roots = [*sample.facts["roots"]["Roots"], *([sample.facts["lost"]] if host == "handover" else [])]
    shutil.copy(sample.path / host / "state", tmp_path)  # only its owner may read it

    saved = read_state(tmp_path / "state")

    assert saved.bundle is not None
    assert set(saved.bundle.roots) == {ssl.PEM_cert_to_DER_cert(each["RootCert"]) for each in roots}
    assert verifies(saved.leaves["web"].chain_pem, {roots[-1]["RootCert"]})


@samples_with("backup.snap")
def test_a_backup_can_be_inspected(sample, capsys):
    assert main(["snapshot", "inspect", "-format=json", str(sample.path / "backup.snap")], {}) == 0
    assert json.loads(capsys.readouterr().out)["Index"] == from_backup(sample).index


@samples_with("audit.log")
def test_an_audit_trail_verifies(sample, capsys):
    trail = sample.path / "audit.log"

    assert main(["audit", "verify", str(trail)], {"CASERVER_CLUSTER_SECRET": sample.secret}) == 0
    assert f"sequence number {len(trail.read_text().splitlines())} " in capsys.readouterr().out


@samples_with("workload")
def test_the_files_of_a_workload_agent_are_an_identity(sample):
    found = read_files(Workload(service="web", directory=sample.path / "workload"))

    assert found is not None
    leaf, bundle = found
    assert leaf.spiffe_id == f"spiffe://{sample.facts['roots']['TrustDomain']}/ns/default/dc/dc1/svc/web"
    assert all(root["RootCert"].strip() in bundle.pem for root in sample.facts["roots"]["Roots"])


@samples_with("host.key")
def test_a_host_key_still_proves_its_host(sample, tmp_path):
    shutil.copy(sample.path / "host.key", tmp_path)
    proof = make_proof(read_key(tmp_path / "host.key").key, sample.facts["at"])

    credential, *_ = checked_proof(proof, now=sample.facts["at"])

    assert from_directory(sample).acl.hosts[credential].services == ("web",)
