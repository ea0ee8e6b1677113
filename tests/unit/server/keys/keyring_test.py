import base64
import json

import pytest

from caserver.errors import Corrupt
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.state.stored.sealed import Sealed, sealed_key_id

OLD, NEW = bytes(32), bytes([1]) * 32
NONCE = bytes(12)


class TestDecodeSecret:
    def test_a_secret_is_32_bytes_in_base64(self) -> None:
        assert decode_secret(base64.b64encode(NEW).decode()) == NEW

    @pytest.mark.parametrize(
        ("text", "words"),
        [
            ("", "holds 0 bytes"),
            (base64.b64encode(bytes(16)).decode(), "holds 16 bytes"),
            (base64.b64encode(bytes(33)).decode(), "holds 33 bytes"),
            ("hunter2 hunter2!", "not base64"),
            ("!" + base64.b64encode(NEW).decode(), "not base64"),
            ("ä" * 44, "not base64"),
        ],
    )
    def test_other_texts_are_refused_without_showing_them(self, text: str, words: str) -> None:
        with pytest.raises(ValueError, match=words) as caught:
            decode_secret(text)

        assert "caserver keygen" in str(caught.value)
        assert "hunter2" not in str(caught.value)


class TestSealing:
    def test_a_sealed_value_opens_for_its_purpose(self) -> None:
        ring = Keyring([OLD])
        sealed = ring.seal(b"a private key", purpose="root key", nonce=NONCE)

        assert ring.open(sealed, purpose="root key") == b"a private key"
        assert bytes(sealed).find(b"private") == -1
        assert sealed_key_id(sealed) == ring.key_ids[0]

    def test_another_purpose_is_refused(self) -> None:
        ring = Keyring([OLD])
        sealed = ring.seal(b"a private key", purpose="root key", nonce=NONCE)

        with pytest.raises(Corrupt, match=r"\(token\) does not open"):
            ring.open(sealed, purpose="token")

    def test_a_changed_value_is_refused(self) -> None:
        ring = Keyring([OLD])
        sealed = ring.seal(b"key", purpose="root key", nonce=NONCE)
        for at in range(len(sealed)):
            altered = Sealed(sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :])
            with pytest.raises(Corrupt):
                ring.open(altered, purpose="root key")

    @pytest.mark.parametrize("length", [0, 7, 8, 19, 20, 35])
    def test_a_truncated_value_is_refused(self, length: int) -> None:
        ring = Keyring([OLD])
        sealed = ring.seal(b"key", purpose="root key", nonce=NONCE)

        with pytest.raises(Corrupt):
            ring.open(Sealed(sealed[:length]), purpose="root key")

    def test_a_nonce_has_12_bytes(self) -> None:
        with pytest.raises(ValueError, match="12 bytes"):
            Keyring([OLD]).seal(b"", purpose="x", nonce=b"short")


class TestChangingTheSecret:
    def test_the_first_secret_seals_and_all_secrets_open(self) -> None:
        former = Keyring([OLD]).seal(b"key", purpose="p", nonce=NONCE)
        ring = Keyring([NEW, OLD])

        assert ring.open(former, purpose="p") == b"key"
        assert sealed_key_id(ring.seal(b"key", purpose="p", nonce=NONCE)) == Keyring([NEW]).key_ids[0]
        assert ring.key_ids == Keyring([NEW]).key_ids + Keyring([OLD]).key_ids

    def test_an_unknown_key_is_reported_with_the_configured_ones(self) -> None:
        former = Keyring([OLD])
        ring = Keyring([NEW])

        with pytest.raises(Corrupt, match="cluster_secret list") as caught:
            ring.open(former.seal(b"key", purpose="p", nonce=NONCE), purpose="p")
        assert former.key_ids[0] in str(caught.value)
        assert ring.key_ids[0] in str(caught.value)

    def test_a_keyring_needs_a_secret(self) -> None:
        with pytest.raises(ValueError, match="at least one"):
            Keyring([])


class TestDerivedKeys:
    def test_keys_are_equal_on_all_servers_and_differ_by_purpose(self) -> None:
        first, second = Keyring([OLD]), Keyring([OLD])
        keys = [first.ca_keys[0], first.node_key("n1"), first.node_key("n2"), Keyring([NEW]).node_key("n1")]
        scalars = [key.private_numbers().private_value for key in keys]

        assert len(set(scalars)) == len(keys)
        assert second.node_key("n1").private_numbers() == keys[1].private_numbers()
        assert second.ca_keys[0].private_numbers() == keys[0].private_numbers()
        assert [key.key_size for key in keys] == [256] * len(keys)

    def test_derived_keys_never_change(self) -> None:
        """With other keys, a cluster could not read its own data."""
        ring = Keyring([OLD])

        assert ring.key_ids == ("9c2e72cd2121dd7b",)
        assert ring.ca_keys[0].public_key().public_numbers().x >> 192 == 0x857233629B34613
        assert ring.node_key("n1").public_key().public_numbers().x >> 192 == 0xB62D849A1D661C03
        assert (
            ring.seal(b"key", purpose="p", nonce=NONCE).hex()
            == "9c2e72cd2121dd7b0000000000000000000000006ff47112d567b30dd5b2de7554ad48f6560544"
        )

    def test_keys_of_files_trails_and_clients_are_those_of_release_0_2_0(self) -> None:
        ring = Keyring([OLD])
        mac = "9c2e72cd2121dd7b61e14ae233d7fedbe0a5dd393966dc7c6f8afcabc63b29e5e3501da85d4f8a3a"
        file = json.dumps({"format": 2, "a": 1, "mac": mac}).encode()

        assert ring.file_keys("f").decode(file, version=2) == {"format": 2, "a": 1}
        assert HttpsCA(ring).fingerprints[0].startswith("b763a1ad7df00a45")
        assert [each.hex() for each in ring.audit_keys.values()] == [
            "da352541ab066c2e2aa41bf73c094e29639bf29d07cc6df68533bc28c50895f1"
        ]
        assert ring.bootstrap_secrets("b") == ("2dea22bed586c60cd6888131dcd295cd0ff3d40a7e86e0616b10f263ff8e5bb3",)
        assert ring.derive(b"c", 8).hex() == "5f8a97d5e5ddf358"

    def test_repr_shows_no_key(self) -> None:
        assert "node_seed" not in repr(Keyring([OLD])._all[0])
