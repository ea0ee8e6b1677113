"""The narrow objects do their one task, give no key away, and follow a change of the cluster secret."""

import copy
import pickle

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec.structs import replace

from caserver.common.text.fields import REDACTED, Secret
from caserver.errors import Corrupt, InvalidConfig
from caserver.pki.keys import pkcs8_pem, sec1_pem
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.bundles import LeaderKeys, OfflineKeys, TakeoverKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.private_keys import KeySetting, OperatorKey, SignOnlyKey
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.keys.sealed_values import SecretComparer, SnapshotKeys
from caserver.server.state.stored.model import CAState, Effective, PendingKey, StoredConfiguration
from caserver.server.state.stored.sealed import sealed_key_id
from tests.testkit.doubles.fakes import SeededEntropy
from tests.testkit.keys import key_pem, private_key

OLD, NEW = b"o" * 32, b"n" * 32
KEYRING, NONCE = Keyring([OLD]), bytes(12)
KEYS = LeaderKeys(KEYRING)
KEY = SignOnlyKey(private_key("ec-256"))


def configuration(*secrets, provider="vault"):
    return StoredConfiguration(provider=provider, given="{}", secrets=secrets, effective=Effective())


@pytest.mark.parametrize("kind", ["ec-256", "rsa-2048"])
def test_a_key_signs_with_its_own_method_and_cannot_be_exported(kind):
    raw = private_key(kind)
    key = SignOnlyKey(raw)

    assert key.signer.sign == raw.sign, "a wrapper would slow down every leaf"
    assert key.signer.public_key() == key.public_key() == raw.public_key()
    for export in (pkcs8_pem, sec1_pem, lambda each: each.private_numbers()):
        for form in (key, key.signer):
            with pytest.raises(AttributeError):
                export(form)


@pytest.mark.parametrize("key", [KEY, KEY.signer, KEY.as_operator_key(), KeySetting(Secret(key_pem("ec-256")))])
def test_a_key_is_not_shown_copied_or_pickled(key):
    assert f"{key} {key!r}" == f"{REDACTED} {REDACTED}"
    for leak in (pickle.dumps, copy.deepcopy):
        with pytest.raises(TypeError, match="private key"):
            leak(key)


def test_each_key_is_sealed_in_its_stored_form():
    der = private_key("ec-256").private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    text = pkcs8_pem(private_key("ec-256")).reveal().encode()

    assert KEYRING.open(KEYS.ca.seal_root_key(KEY, root_id="r", nonce=NONCE), purpose="ca-root/r") == der
    assert KEYRING.open(KEYS.ca.seal_pending_key(KEY, nonce=NONCE), purpose="ca-csr-key") == text
    assert KEYRING.open(KEYS.jwt.seal_key(KEY, key_id="k", nonce=NONCE), purpose="jwt-key/k") == text
    name, sealed = KEYS.configuration.seal_operator_key(KEY.as_operator_key(), nonce=NONCE)
    assert (name, KEYRING.open(sealed, purpose="ca-configuration/PrivateKey")) == ("PrivateKey", text)


def test_operator_keys_are_equal_in_any_spelling_and_are_checked_only_when_loaded():
    text = key_pem("ec-256")

    assert len({OperatorKey(Secret(text)), OperatorKey(Secret(text.replace("\n", "\r\n")))}) == 1
    assert OperatorKey(Secret(text)) != OperatorKey(Secret(key_pem("ec-384")))
    with pytest.raises(InvalidConfig, match="error parsing private key"):
        KeySetting(Secret("no key")).key().load()


def test_the_secrets_of_a_provider_open_as_text():
    entry = KEYS.configuration.seal_provider_secrets("vault", {"Token": "t"}, nonce=NONCE)

    assert KEYS.configuration.open_provider_secrets(configuration(entry)) == {"Token": "t"}
    assert KEYS.configuration.open_operator_key(configuration(entry)) is None


def test_a_key_does_not_open_as_the_secrets_of_a_provider():
    entry = name, sealed = KEYS.configuration.seal_operator_key(KEY.as_operator_key(), nonce=NONCE)

    assert KEYS.configuration.open_provider_secrets(configuration(entry, provider=name)) == {}
    with pytest.raises(Corrupt, match="another purpose"):
        KEYS.configuration.open_provider_secrets(configuration(("VaultSecrets", sealed)))


def test_a_secret_of_a_later_release_is_not_ignored():
    with pytest.raises(Corrupt, match="does not know"):
        KEYS.configuration.open_operator_key(configuration(("Later", b"")))


def test_the_key_of_a_root_does_not_open_as_that_of_the_csr():
    with pytest.raises(Corrupt, match="another purpose"):
        KEYS.ca.open_pending_key(PendingKey(KEYS.ca.seal_root_key(KEY, root_id="r", nonce=NONCE), b"", ""))


def test_secrets_are_compared_by_their_content():
    def sealed(token, nonce):
        return KEYS.configuration.seal_provider_secrets("vault", {"Token": token}, nonce=nonce * 12)[1]

    is_same = SecretComparer(KEYRING).is_same

    assert is_same("VaultSecrets", sealed("a", b"1"), sealed("a", b"2"))
    assert not is_same("VaultSecrets", sealed("a", b"1"), sealed("b", b"2"))
    assert SecretComparer(Keyring([NEW])).is_same("VaultSecrets", sealed("a", b"1"), sealed("a", b"1")), "it opened one"


def test_a_change_of_the_secret_reaches_every_object():
    keyring = Keyring([OLD])
    leader, raft, audit, snapshots = LeaderKeys(keyring), RaftKeys(keyring), AuditKeys(keyring), SnapshotKeys(keyring)
    state = CAState(sealed_hmac_key=leader.tokens.generate(SeededEntropy()))
    origin = leader.tokens.origin(state)

    keyring.adopt(Keyring([NEW, OLD]))

    resealed = leader.resealer.reseal("hmac", state.sealed_hmac_key, nonce=NONCE)
    sealed = (
        resealed,
        leader.ca.seal_pending_key(KEY, nonce=NONCE),
        leader.jwt.seal_key(KEY, key_id="k", nonce=NONCE),
        leader.configuration.seal_operator_key(KEY.as_operator_key(), nonce=NONCE)[1],
        leader.tokens.generate(SeededEntropy()),
        snapshots.seal_hash(b"hash", nonce=NONCE),
        raft.storage.for_file("raft.log").tag(b""),
    )
    assert {*map(sealed_key_id, sealed), audit.current().key_id, leader.ids.key_ids[0]} == set(Keyring([NEW]).key_ids)
    assert snapshots.origin(replace(state, sealed_hmac_key=resealed)) == origin


@pytest.mark.parametrize(
    "kind", [LeaderKeys, OfflineKeys, TakeoverKeys, RaftKeys, AuditKeys, SnapshotKeys, SecretComparer]
)
def test_no_object_is_a_keyring_or_offers_one(kind):
    found = [kind(KEYRING)]
    for each in found:
        assert not isinstance(each, Keyring)
        assert not hasattr(each, "open")
        found += [member for name, member in vars(each).items() if not name.startswith("_")]


def test_an_operator_key_with_wrong_rsa_numbers_is_refused():
    good = private_key("rsa-2048").private_numbers()
    wrong = rsa.RSAPrivateNumbers(good.p, good.q, good.d + 2, good.dmp1, good.dmq1, good.iqmp, good.public_numbers)

    with pytest.raises(InvalidConfig):
        OperatorKey(pkcs8_pem(wrong.private_key(unsafe_skip_rsa_key_validation=True))).load()


def test_the_attributes_of_a_setting_do_not_show_its_key():
    assert "PRIVATE KEY" not in repr(vars(KeySetting(pkcs8_pem(private_key("ec-256")))))


def test_raft_gets_another_identity_after_a_change_of_the_secret():
    keyring = Keyring([b"o" * 32])
    keys = RaftKeys(keyring)
    before = keys.identity("n1")

    keyring.adopt(Keyring([b"n" * 32]))

    assert keys.identity("n1")._chain_pem != before._chain_pem
