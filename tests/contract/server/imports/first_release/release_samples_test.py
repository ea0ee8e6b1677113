"""Everything that a release stored opens with its content."""

import json
import shutil
import ssl
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from cryptography import x509

from caserver.cli import main
from caserver.client.host_keys import read_key
from caserver.client.model.answer import fingerprint
from caserver.client.model.trust import Trust
from caserver.client.state_file import read_state
from caserver.common.text.fields import Secret
from caserver.host.signer.published import ANNOTATION
from caserver.host.signer.tls_secrets import content
from caserver.host.signer.tls_secrets.objects import SecretObject
from caserver.host.workload.files import is_applied, is_unchanged, read_files, read_foreign, roots_change
from caserver.host.workload.given import given_files, read_given
from caserver.host.workload.settings import Workload
from caserver.pki.host_proof import checked_proof, make_proof
from caserver.pki.keys import load_private_key, public_key_der
from caserver.server.acl.gate import TokenHasher
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.imports.first_release.migration import any_export, migrate
from caserver.server.keys.bundles import OfflineKeys
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.keys.seals import CASeals, JWTSeals
from caserver.server.keys.token_key import TokenKey
from caserver.server.node.record_file import RecordFile
from caserver.server.node.snapshot_checks import verify
from caserver.server.raft.storage.recovery import export
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.acl import ACLMode, Grant
from caserver.server.state.stored.jwt_issuer import key_purpose
from caserver.server.state.stored.model import CAState, HeldBatch
from tests.features.post_quantum.rig import key_of
from tests.releases.samples import (
    BUILTIN,
    DEVICE,
    FEDERATED,
    HOLDERS,
    MACHINES,
    POST_QUANTUM,
    REMOVALS,
    SAMPLES,
    SIGNER,
    VAULT,
    WITHDRAWN,
    Sample,
)
from tests.testkit.builders.formats import open_stored
from tests.testkit.builders.opened_keys import open_root_key, stored_text
from tests.testkit.judges.invariants import verifies
from tests.testkit.keys import key_pem
from tests.testkit.programs.openbao import ROOT_TOKEN

DENY = ACLSettings(enabled=True, default_allow=False)
VERSIONS = {"f4e6f40e": "0.3.0", "5eabc7d1": "0.4.0", "badd11bf": "0.5.0"}

Read = Callable[[Sample], CAState]


def from_directory(sample):
    node = sample.names[-1]
    disk, machine = sample.disk(node), CAStateMachine()
    migrate(disk, OfflineKeys(sample.keyring), node=node, acl=DENY)
    disk.close()
    export(disk, machine, StorageKeys(sample.keyring))
    return machine.state


def from_export(sample):
    return decode_state(any_export(sample.export(sample.names[-1]), OfflineKeys(sample.keyring), DENY).snapshot.state)


def from_backup(sample):
    return verify((sample.path / "backup.snap").read_bytes(), SnapshotKeys(sample.keyring), keep=None).state


def samples_with(file):
    return pytest.mark.parametrize("sample", [each for each in SAMPLES if (each.path / file).exists()], ids=str)


from_each_file = pytest.mark.parametrize("read", [from_directory, from_export, from_backup])


@pytest.mark.parametrize("sample", [*BUILTIN, *VAULT], ids=str)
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
                assert CASeals(sample.keyring).open_root_key(root).public_key() == certificate.public_key()

    def test_configuration_and_cleanups_keep_their_secrets(self, sample, read):
        state, answer = read(sample), sample.facts["configuration"]
        opened = open_stored(state.configuration.stored, sample.keyring)

        assert (opened.given, state.configuration_index) == (answer["Config"], answer["ModifyIndex"])
        if opened.provider == "consul":
            assert (stored_text(opened.private_key), opened.effective.leaf_ttl) == (
                Secret(key_pem("ec-256")),
                48 * 3600,
            )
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
        state, hasher = read(sample), TokenHasher(TokenKey(sample.keyring))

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


@pytest.mark.parametrize("sample", FEDERATED, ids=str)
@from_each_file
class TestFederated:
    def test_grants_and_named_hosts_stay(self, sample, read):
        state = read(sample)
        grant, host = state.grants.services["web"], state.acl.host(sample.facts["hosts"]["host"])
        group = state.acl.host(host.joined_with)

        assert (state.trust_domain, state.configuration.stored.effective.subject_domain) == ("us.example", "mesh")
        assert ([each.name for each in grant.claims], grant.ttl) == (["web.example"], 12 * 3600)
        assert (list(state.grants.freed), list(state.grants.renewals)) == ([("former.example", "web")], ["web"])
        assert (group.name, group.uses, host.name.partition("-")[0]) == ("web", 1, "web")
        assert [each.name for each in host.claims] == ["192.0.2.1"]
        assert {each.release for each in host.contacts} == {VERSIONS[sample.path.parent.name]}

    def test_the_revocation_stays_unfinished(self, sample, read):
        state, token, host = read(sample), sample.facts["tokens"]["db"]["AccessorID"], sample.facts["hosts"]["stolen"]
        removals, former = state.removals, {each.id for each in state.roots if not each.active}

        assert [(each.kind, each.id) for each in state.revocation.stolen] == [
            ("token", token),
            ("service", "api"),
            ("host", host),
        ]
        assert (set(state.revocation.root_ids), len(former)) == (former, 3)
        assert (state.active_root.intermediates, len(state.active_root.dropped)) == ((), 3)
        assert (removals.revoked_tokens, list(removals.hosts)) == ((token,), [host])
        assert len(removals.host_keys) == len(removals.leaf_keys) == 1

    def test_partners_keep_their_bundles(self, sample, read):
        state, roots = read(sample), sample.facts["partners"]
        partners = state.federation.partners

        assert {name: (each.services, each.bundle.roots) for name, each in partners.items()} == {
            name: (("web",), (ssl.PEM_cert_to_DER_cert(roots[name]),)) for name in ("eu.example", "file.example")
        }
        assert len(partners["eu.example"].remote.confirmed.roots) == len(state.roots)
        assert list(state.federation.removed) == ["removed.example"]

    def test_jwt_keys_keep_their_private_parts(self, sample, read):
        issuer, shown = read(sample).jwt, sample.facts["issuer"]

        assert (issuer.settings.url, issuer.settings.ttl) == (shown["URL"], 600)
        assert [each.public.id for each in (*issuer.keys, *issuer.retired)] == [each["ID"] for each in shown["Keys"]]
        for each in issuer.keys:
            pem = Secret(sample.keyring.open(each.sealed, purpose=key_purpose(each.public.id)).decode())
            assert public_key_der(load_private_key(pem).public_key()) == each.public.der
            assert public_key_der(JWTSeals(sample.keyring).open_key(each).public_key()) == each.public.der


@pytest.mark.parametrize("sample", FEDERATED, ids=str)
def test_a_host_keeps_its_partners_and_needs_no_command(sample, tmp_path):
    files = sample.path / "files"
    workload = Workload(service="web", directory=files)

    saved = read_state(Path(shutil.copy(sample.path / "host/state", tmp_path)))

    assert [each.trust_domain for each in saved.foreign("web")] == ["eu.example", "file.example"]
    assert list(saved.bundles.removed) == ["removed.example"]
    assert {each.id for each in saved.bundles.jwt_keys} == {each["kid"] for each in sample.facts["jwt_keys"]}
    assert (read_files(workload), read_foreign(workload)) == ((saved.leaves["web"], saved.bundle), saved.foreign("web"))
    assert is_unchanged(workload, saved.leaves["web"], saved.bundle, saved.foreign("web"))
    assert (is_applied(files, (files / "current").readlink().name), roots_change(files)) == (True, "")


@pytest.mark.parametrize("sample", DEVICE, ids=str)
@from_each_file
def test_the_names_of_keys_in_a_device_stay(sample, read):
    state, facts = read(sample), sample.facts

    assert sorted(each.key_name.label for each in (state.active_root, state.pending_key)) == facts["labels"]
    assert state.removals.destroyed_keys == (facts["destroyed"],)
    assert state.pending_key.csr.strip() == facts["csr"].strip()


@pytest.mark.parametrize("sample", MACHINES, ids=str)
@from_each_file
class TestMachines:
    def test_machines_and_logins_keep_their_claims(self, sample: Sample, read: Read) -> None:
        acl = read(sample).acl
        machines = {host.principal.value: host for host in acl.hosts.values() if host.principal}
        login = acl.tokens[sample.facts["login"]]

        assert {name: host.id for name, host in machines.items()} == {
            name: sample.facts["hosts"][name] for name in ("host", "silent", "left")
        }
        assert [name for name, host in machines.items() if host.kept_until] == ["left"]
        if read(sample).level >= 5:
            assert [name for name, host in machines.items() if host.ephemeral_until] == ["left"]
        assert (login.subject_claim, login.subject) == ("machine", "honest")

    def test_bars_and_the_times_of_edits_stay(self, sample: Sample, read: Read) -> None:
        state = read(sample)
        bars = state.removals.bars

        assert {(principal.claim, principal.value): bar.readmitted_at is None for principal, bar in bars.items()} == {
            ("sub", "thief"): True,
            ("machine", "stolen"): True,
            ("machine", "barred"): True,
            ("machine", "readmitted"): False,
        }
        assert 0 < sample.facts["at"] - state.edits.latest["auth-method/cloud"] < 60

    def test_the_open_revocation_keeps_its_holders(self, sample: Sample, read: Read) -> None:
        state = read(sample)
        hosts = sample.facts["hosts"]
        login, machine = state.revocation.stolen
        batches = [leaf.batch for leaf in leaves(state.ledger) if isinstance(leaf.batch, HeldBatch)]

        def roots_of(name: str) -> set[str]:
            return {batch.root_id for batch in batches if f"host {hosts[name]} " in batch.holders[0]}

        assert (state.revocation.is_open, login.login.value, machine.id) == (True, "thief", hosts["stolen"])
        (old_root,) = roots_of("silent")
        assert old_root in state.revocation.root_ids
        assert roots_of("host") == {old_root, state.active_root.id}


@pytest.mark.parametrize("sample", MACHINES, ids=str)
def test_a_check_keeps_the_leaves_that_its_program_was_given(sample: Sample, tmp_path: Path) -> None:
    state_file = shutil.copytree(sample.path / "host", tmp_path / "host") / "state"

    first, *_ = read_given(given_files(Workload(service="web"), state_file))

    assert verifies(first.leaf.chain_pem, {root["RootCert"] for root in sample.facts["roots"]["Roots"]})


@pytest.mark.parametrize("sample", WITHDRAWN, ids=str)
@from_each_file
def test_an_inheritance_and_a_revocation_that_is_open_after_its_withdrawal_stay(sample: Sample, read: Read) -> None:
    state = read(sample)

    assert (state.revocation.is_open, state.revocation.root_ids) == (True, (sample.facts["first"]["ID"],))
    assert [root.id for root in state.roots] == [sample.facts["roots"]["ActiveRootID"]]
    assert state.inheritance.index == state.restored_index > 0


@pytest.mark.parametrize("sample", POST_QUANTUM, ids=str)
@from_each_file
def test_an_mldsa_root_keeps_its_key_and_leaves_keep_their_key_types(sample: Sample, read: Read) -> None:
    state = read(sample)
    certificate = x509.load_pem_x509_certificate(state.active_root.pem.encode())

    assert state.active_root.key_type == "mldsa"
    assert CASeals(sample.keyring).open_root_key(state.active_root).public_key() == certificate.public_key()
    assert state.configuration.stored.effective.leaf_key_type == "mldsa-65"
    assert dict(state.grants.key_types) == {"api": "mldsa-44"}


@pytest.mark.parametrize("sample", POST_QUANTUM, ids=str)
def test_the_state_file_of_a_host_keeps_its_mldsa_leaf(sample: Sample, tmp_path: Path) -> None:
    saved = read_state(Path(shutil.copy(sample.path / "host/state", tmp_path)))

    assert key_of(saved.leaves["web"].chain_pem) == ("mldsa", 65)


@pytest.mark.parametrize("sample", HOLDERS, ids=str)
@from_each_file
class TestHolders:
    def test_the_revocation_keeps_its_orders(self, sample: Sample, read: Read) -> None:
        revocation = read(sample).revocation
        job = revocation.job

        assert [stolen.id for stolen in revocation.stolen] == [sample.facts["hosts"]["stolen"]]
        assert list(revocation.root_ids) == sample.facts["revocation"]["RootIDs"]
        assert (job.is_held, job.settle, job.ended_index, len(job.skipped)) == (False, 2, 0, 4)

    def test_dismissed_failing_and_stranded_holders_stay(self, sample: Sample, read: Read) -> None:
        state, hosts = read(sample), sample.facts["hosts"]
        (dismissal,), (failure,), (stranded,) = state.dismissed.values(), state.failures.values(), state.stranded

        assert dismissal.at < sample.facts["at"] + 1 < dismissal.until
        assert (failure.obstacle, hosts["failing"] in failure.holder) == ("CommandFailed", True)
        assert (stranded.service, hosts["stranded"] in stranded.holder) == ("web", True)

    def test_bars_of_names_and_a_repeatable_invitation_stay(self, sample: Sample, read: Read) -> None:
        state = read(sample)
        (invited,) = state.acl.hosts_named("invited")

        assert {name: (bar.host_id, bar.readmitted_at is None) for name, bar in state.removals.name_bars.items()} == {
            name: (sample.facts["hosts"][name], name == "stolen") for name in ("stolen", "readmitted")
        }
        assert invited.expires_at > sample.facts["at"]


@samples_with("n1/holders.log")
def test_the_records_of_holders_lose_no_member(sample: Sample) -> None:
    pages = RecordFile(sample.disk("n1"), StorageKeys(sample.keyring)).read()
    stored = sample.files("n1")["holders.log"]

    assert len(pages) == stored.count(b'"process":') > 0
    assert [page for page in pages if msgspec.json.encode(page) not in stored] == []


@samples_with("n1/holders.log")
def test_the_state_loses_no_member(sample: Sample) -> None:
    stored = any_export(sample.export(sample.names[-1]), OfflineKeys(sample.keyring), DENY).snapshot.state

    assert b"".join(encode_state(decode_state(stored))) == stored


@pytest.mark.parametrize("sample", SIGNER, ids=str)
def test_a_secret_keeps_its_mark_its_identity_and_the_former_ones(sample: Sample) -> None:
    roots = {root["Active"]: root["RootCert"] for root in sample.facts["roots"]["Roots"]}
    for (title, block), document in zip(sample.facts["blocks"].items(), sample.json("secrets.json"), strict=True):
        stored = msgspec.json.decode(json.dumps(document), type=SecretObject)

        mark = content.mark_of(stored, "caserver")
        given, former = content.read_identity(stored.data, block["service"]), content.read_former(stored.data)

        assert mark.secret == title
        assert (
            json.loads(msgspec.json.encode(mark)).items() >= json.loads(stored.metadata.annotations[ANNOTATION]).items()
        )
        assert content.files_of(given).items() <= stored.data.items()
        assert verifies(given.leaf.chain_pem, {roots[True]})
        assert len(former) == len(json.loads(stored.data.get("former.json", "[]")))
        assert any(verifies(earlier.leaf.chain_pem, {roots[False]}) for earlier in former) == ("check" in block)


@pytest.mark.parametrize("sample", SIGNER, ids=str)
def test_the_lease_keeps_the_roots_and_the_withdrawal(sample: Sample) -> None:
    def name_of(root: dict[str, str]) -> str:
        return fingerprint(ssl.PEM_cert_to_DER_cert(root["RootCert"]))

    trust = msgspec.json.decode(sample.json("lease.json")["metadata"]["annotations"][ANNOTATION], type=Trust)

    assert trust.roots == set(map(name_of, sample.facts["roots"]["Roots"]))
    assert name_of(sample.facts["first"]).startswith(trust.withdrawn)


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
