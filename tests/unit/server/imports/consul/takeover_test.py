"""The takeover from a snapshot that Consul 1.8.7 saved, with changes for later versions and for faults."""

import gzip
import hashlib
import tracemalloc
from datetime import UTC, datetime

import msgpack
import pytest

from caserver.cli import main
from caserver.common.text.fields import Secret
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe
from caserver.server.acl.gate import TokenHasher
from caserver.server.authority.rotation.barred_roots import require_not_barred
from caserver.server.imports.consul.records import RECORD_MAX, VALUE_MAX
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.token_key import TokenKey
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.expiry import kept_until
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.acl import ANONYMOUS_ID, ServiceIdentity
from tests.testkit.builders.acl_states import check_derived
from tests.testkit.builders.company import Company
from tests.testkit.builders.consul_snapshots import (
    CA_ROOT,
    HOUR,
    KEY,
    KEYRING,
    KV,
    META,
    NODE,
    POLICY,
    REAL,
    ROLE,
    SECRET,
    STATE,
    TOKEN,
    first_state,
    real_records,
    snapshot,
    state_bin,
    taken,
    taken_from,
    token,
)
from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.processes.cluster import ROOT, Cluster, run_cli
from tests.testkit.programs.vault import own_root

OTHER_KEY = (ROOT / "tests/testkit/keys/ec-256.pem").read_text()
VAULT = {"Address": "https://vault.test", "Token": SECRET, "RootPKIPath": "root", "IntermediatePKIPath": "issuer"}


def real(kind):
    return next(value for each, value in real_records() if each == kind)


def go_time(seconds):
    return b"\1" + (seconds + 62_135_596_800).to_bytes(8) + bytes(4) + b"\xff\xff"


def test_every_server_computes_the_same_state_without_a_secret_in_it():
    one, other = (b"".join(encode_state(first_state(taken(token())))) for _ in range(2))
    state = first_state(taken(token()))

    assert one == other
    assert not leaks(one, SECRET, real(KEY)["PrivateKey"], ANY_KEY)
    assert not leaks(b"".join(encode_state(first_state(taken(CONFIG={"Provider": "vault", "Config": VAULT})))), SECRET)
    assert state.acl.token_of(TokenHasher(TokenKey(KEYRING)).hash(state, Secret(SECRET))).accessor_id == "added"
    assert (state.active_root.id, state.active_root.own, state.acl.mode) == (real(CA_ROOT)["ID"], False, None)


def test_every_ca_above_an_intermediate_in_vault_must_be_listed():
    company = Company.root(datetime.fromtimestamp(META.saved_at, UTC))
    issuing = company.below()
    mesh = issuing.below("Mesh")
    chain, vault = (mesh.pem, issuing.pem), {"Provider": "vault", "Config": VAULT}

    def root(*pems):
        return {"ID": describe(mesh.pem).id, "RootCert": "".join(pems)}

    state = first_state(taken(CONFIG=vault, CA_ROOT=root(*chain, company.pem)))  # as from Consul 1.12 on
    assert {each.pem for each in state.roots} == {*chain, company.pem}
    require_not_barred(state, company.pem, META.saved_at, chain=chain)

    with pytest.raises(InvalidConfig, match="lacks a CA between"):
        require_not_barred(
            first_state(taken(CONFIG=vault, CA_ROOT=root(mesh.pem))), company.pem, META.saved_at, chain=chain
        )
    with pytest.raises(InvalidArchive, match="when Consul lists no other root"):
        taken((CA_ROOT, real(CA_ROOT) | {"Active": False}), CONFIG=vault, CA_ROOT=root(mesh.pem))
    with pytest.raises(InvalidArchive, match="rotate to a self-signed root in Consul"):
        taken(CA_ROOT=root(mesh.pem))


def test_no_nonce_repeats_with_another_plaintext():
    vault = taken(CONFIG={"Provider": "vault", "Config": VAULT})
    states = (
        first_state(taken(CONFIG={"Config": {"PrivateKey": real(KEY)["PrivateKey"]}})),
        first_state(vault),
        first_state(vault, provider="vault", ca_config={**VAULT, "Token": "another"}),
    )
    values = {value for state in states for value in sealed_values(state).values()}

    assert len({value[:20] for value in values}) == len(values) == 5
    assert TokenHasher(TokenKey(KEYRING)).origin(states[0]) != TokenHasher(
        TokenKey(ring := Keyring([b"1" * 32]))
    ).origin(first_state(vault, ring))


@pytest.mark.parametrize(("given", "hours"), [("1h", 144), ("100h", 200), ("9000h", 18000)])
def test_a_former_root_outlasts_the_leaves_of_consul(given, hours):
    pem, at = own_root(), META.saved_at - 60
    former = {
        "ID": describe(pem).id,
        "Name": "Consul CA",
        "RootCert": pem,
        "Active": False,
        "RotatedOutAt": go_time(at),
    }

    state = first_state(taken((CA_ROOT, former), CONFIG={"Config": {"LeafCertTTL": given}}))

    assert (kept_until(state.former_root), state.former_root.sealed_key) == (at + hours * HOUR, None)


def test_settings_agree_with_the_root_and_the_rest_is_listed():
    config = {
        "leafcertttl": "5000h",
        "IntermediateCertTTL": 20_000 * HOUR * 1e9,
        "CSRMaxConcurrent": 4.0,
        "PrivateKeyType": "rsa",
        "PrivateKeyBits": 2048.0,
        "PrivateKey": OTHER_KEY,
        "RootCert": "",
        "RotationPeriod": "1m",
        "AutoRotate": True,
        "leaf_cert_ttl": "1h",
    }
    takeover = taken(CONFIG={"Config": config})
    found = takeover.configuration()

    assert (found.effective.leaf_ttl, found.effective.csr_max_concurrent) == (5000 * HOUR, 4)
    assert (found.effective.private_key_type, found.effective.auto_rotate, found.private_key) == ("ec", False, None)
    assert {what.split()[1] for what, _ in takeover.left_out if what.startswith("setting")} == {
        *("AutoRotate", "leaf_cert_ttl", "PrivateKey", "PrivateKeyType", "PrivateKeyBits", "RotationPeriod")
    }


def test_an_own_root_stays_own():
    config = {"PrivateKey": real(KEY)["PrivateKey"], "RootCert": real(CA_ROOT)["RootCert"]}
    state = first_state(taken(CONFIG={"Config": config}, KEY=None))

    assert (state.active_root.own, state.configuration.stored.root_cert) == (True, config["RootCert"])


def test_files_of_vault_need_the_settings_of_the_server():
    takeover = taken(CONFIG={"Provider": "vault", "Config": {**VAULT, "CAFile": "/etc/ca.pem", "LeafCertTTL": "9h"}})

    with pytest.raises(InvalidArchive, match='write ca_provider = "vault"'):
        takeover.configuration()
    assert takeover.configuration("vault", {**VAULT, "leaf_cert_ttl": "5h"}).effective.leaf_ttl == 9 * HOUR


def test_a_chosen_trust_domain_is_refused():
    with pytest.raises(InvalidArchive, match="keeps its trust domain"):
        taken().configuration(None, {"trust_domain": "example.org"})


def test_records_of_later_versions_are_understood_or_skipped():
    peer = {"Datacenter": "west", "PeerName": "other", "Service": {"ID": "consul"}}
    templated = [
        {"TemplateName": f"builtin/{kind}", "TemplateVariables": {"Name": "web"}} for kind in ("service", "node")
    ]
    ends = b"\2" + go_time(META.saved_at + 60)[1:] + b"\0"
    later = token(TemplatedPolicies=templated, AuthMethod="k8s", ExpirationTime=ends, EnterpriseMeta={})

    takeover = taken((NODE, peer), (22, b"\xff"), (42, b"\x0a\x00"), (63, [1]), later)
    acl = first_state(takeover).acl

    check_derived(acl)
    assert (takeover.datacenter, acl.next_expiry) == ("dc1", META.saved_at + 60)
    assert acl.tokens["added"].service_identities == (ServiceIdentity("web"),)
    assert [acl.policies[each].rules.split("{")[0] for each in acl.tokens["added"].policies] == ['node "web" ']


@pytest.mark.parametrize(
    ("members", "said"),
    [
        ({"Rules": 'service "" { policy = "deny" }'}, "legacy"),
        ({"ExpirationTime": go_time(META.saved_at)}, "expired"),
        ({"AuthMethod": "k8s"}, "auth method k8s"),
        ({"Namespace": "team"}, "member Namespace"),
        ({"Roles": [{"ID": "role"}]}, "member Limits"),
        ({"Policies": [{"ID": "old"}]}, "policy old is left out"),
        ({"TemplatedPolicies": [{"TemplateName": "builtin/new"}]}, "builtin/new"),
        ({"ServiceIdentities": [{"ServiceName": "a"}, {"ServiceName": "a", "Datacenters": ["dc2"]}]}, "ambiguous"),
        ({"NodeIdentities": [{"NodeName": 'a" {', "Datacenter": "dc1"}]}, "invalid"),
    ],
)
def test_a_token_with_anything_unclear_is_left_out(members, said):
    old = {"ID": "old", "Name": "old", "Rules": "", "Syntax": 1}
    takeover = taken(token(**members), (ROLE, {"ID": "role", "Limits": [1]}), (POLICY, old))

    assert said in dict(takeover.left_out)["token added"]
    assert {"added", ANONYMOUS_ID} & set(first_state(takeover).acl.tokens) == {ANONYMOUS_ID}


@pytest.mark.parametrize(
    ("added", "changed", "said"),
    [
        ((), {"CONFIG": None}, "contains no CA"),
        ((), {"CONFIG": {"Provider": "aws-pca"}}, "'aws-pca'; change Consul to"),
        ((), {"CONFIG": {"ClusterID": "x"}}, "cluster ID"),
        ((), {"NODE": None}, "names no datacenter"),
        ((), {"KEY": {"PrivateKey": OTHER_KEY}}, "no usable key for the active root"),
        ((), {"KEY": {"IntermediateCert": "PEM"}}, "secondary datacenter"),
        ((), {"CA_ROOT": {"ID": "00"}}, "not the hash"),
        ((), {"CA_ROOT": {"RootCert": OTHER_KEY}}, "not usable"),
        ((token(ExpirationTime=msgpack.Timestamp(1)),), {}, "unknown layout .*ExpirationTime"),
        ((token(Policies=SECRET),), {}, "unknown layout .*Policies"),
        (((TOKEN, SECRET),), {}, "not a map"),
        (((64, {}),), {}, "Consul Enterprise"),
        (((POLICY, {"Rules": "#" * 2 * RECORD_MAX}),), {}, "more than 1 MiB; shorten or delete"),
    ],
)
def test_a_snapshot_that_cannot_be_taken_safely_is_refused(added, changed, said):
    with pytest.raises(InvalidArchive, match=said) as refusal:
        taken(*added, **changed)

    assert not [each for each in (SECRET, OTHER_KEY.splitlines()[1]) if each in refusal.value.detail]


@pytest.mark.slow
def test_damage_is_refused_wherever_it_is():
    tar = gzip.decompress(snapshot(state_bin(token())))
    cases = {
        "do not match SHA256SUMS": gzip.compress(tar.replace(SECRET.encode(), SECRET.upper().encode())),
        "cut short": REAL.read_bytes()[:-600],
        "not valid MessagePack": snapshot(STATE[:-3]),
        "record 0 is not valid": snapshot(STATE[:11]),
        "more than 64 MiB": snapshot(STATE + b"\2\xdb" + (VALUE_MAX + 9).to_bytes(4) + bytes(VALUE_MAX + 9)),
    }
    for said, file in cases.items():
        with pytest.raises(InvalidArchive, match=said):
            taken_from(file)


@pytest.mark.slow
def test_other_records_need_no_memory():
    file = snapshot(state_bin(*[(KV, {"Key": "k", "Value": bytes(50_000)})] * 600))
    tracemalloc.start()
    try:
        takeover, peak = taken_from(file), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 3 << 20
    assert ("keys and values", "600 in all") in takeover.left_out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "said"),
    [
        (snapshot(state_bin(NODE={"Datacenter": "east"})), 'write datacenter = "east"'),
        (REAL.read_bytes()[:-9], "cut short"),
    ],
    ids=["datacenter", "damage"],
)
def test_a_refused_snapshot_leaves_the_directory_empty(tmp_path, file, said):
    (tmp_path / "consul.snap").write_bytes(file)
    with Cluster(tmp_path, ("n1",)) as cluster:
        (node,) = cluster.nodes
        ended = run_cli("agent", f"-config-file={node.config_file}", f"-restore={tmp_path / 'consul.snap'}")

    assert (ended.returncode, said in (ended.stdout + ended.stderr).replace("\\", "")) == (1, True)
    assert not list(node.data_dir.glob("*"))


def test_inspect_lists_what_is_taken_and_left_out_but_no_secret(tmp_path, capsys):
    file = tmp_path / "consul.snap"
    config = {"Provider": "vault", "Config": {**VAULT, "Odd\x1b[2J": SECRET}}
    file.write_bytes(snapshot(state_bin(token(Rules="x", Description=SECRET), CONFIG=config)))

    assert [main(["snapshot", "inspect", f"-format={each}", str(file)], {}) for each in ("table", "json")] == [0, 0]

    out, err = capsys.readouterr()
    for line in (
        "SavedBy      Consul 1.8.7",
        "Datacenter   dc1",
        "Tokens       8",
        "Left out     token added: it is a legacy",
    ):
        assert f"\n{line}" in out
    assert (SECRET in out, "\x1b" in out, err) == (False, False, "")


def test_inspect_says_why_a_whole_snapshot_cannot_be_restored(tmp_path, capsys):
    (tmp_path / "consul.snap").write_bytes(snapshot(state_bin(CONFIG=None)))

    assert main(["snapshot", "inspect", str(tmp_path / "consul.snap")], {}) == 0
    assert "refuses this snapshot: the snapshot of Consul contains no CA" in capsys.readouterr().err


def test_damage_is_not_taken_for_an_unknown_record():
    packed = gzip.decompress(snapshot(state_bin((KV, {"Key": "marked"}))))
    record = bytes([KV]) + msgpack.packb({"Key": "marked"})
    for damaged in (bytes([KV | 64]) + record[1:], record[:1] + b"\xc1" + record[2:]):
        with pytest.raises(InvalidArchive, match="damaged"):
            taken_from(gzip.compress(packed.replace(record, damaged)))


def test_a_login_at_vault_from_the_file_of_consul_comes_along():
    login = {"auth_method": {"type": "approle", "params": {"role_id": "a", "secret_id": SECRET}}, "Token": ""}

    assert "AuthMethod" in taken(CONFIG={"Provider": "vault", "Config": VAULT | login}).configuration().given


def test_roles_cannot_multiply_the_state():
    role = ROLE, {"ID": "big", "Policies": [{"ID": "gone"}] * 10_000}

    with pytest.raises(InvalidArchive, match="more than 500000 policies and identities"):
        taken(role, token(Roles=[{"ID": "big"}] * 51))


def test_the_first_state_has_the_bytes_of_the_former_release():
    """Servers of two releases may begin the same cluster, and each of them computes its first state."""
    state = b"".join(encode_state(first_state(taken(token()))))

    assert hashlib.sha256(state).hexdigest()[:16] == "44f7e4375ad7248f"
