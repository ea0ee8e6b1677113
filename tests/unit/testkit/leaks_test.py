"""The search for secrets sees through every encoding, and raises no false alarm."""

import base64
import gzip
import json

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.keys import key_pem, private_key

TOKEN, OTHER = "7b3f0c1e-5f0a-4c57-9d3e-6a1d2c3b4a59", "0b0e7f0e-5f0a-4c57-9d3e-6a1d2c3b4a50"
RAW = bytes(range(224, 256))
ENCODINGS = {
    "plain": lambda data: data,
    "JSON": msgspec.json.encode,
    "JSON in JSON": lambda data: msgspec.json.encode(msgspec.json.encode(msgspec.json.encode(data))),
    "base64 after a word": lambda data: b"key" + base64.b64encode(data),
    "base64 for URLs": lambda data: base64.urlsafe_b64encode(data).rstrip(b"="),
    "base64 in lines": lambda data: json.dumps(base64.encodebytes(bytes(40) + data).decode()),
    "hex after a digit": lambda data: f"0{data.hex().upper()}",
    "hex with colons": lambda data: data.hex(":"),
    "repr": lambda data: repr({"value": data}),
    "gzip": lambda data: gzip.compress(msgspec.json.encode(data)),
}


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_secret_is_found_at_every_position(encoding):
    for before in range(3):
        content = ENCODINGS[encoding](bytes(before) + TOKEN.encode() + RAW + key_pem("ec-256").encode() + b"1234")

        found = leaks(content, TOKEN, OTHER, RAW, "1234", key_pem("ec-256"), key_pem("ec-256-b"), ANY_KEY)

        assert found == [TOKEN, RAW, "1234", key_pem("ec-256"), ANY_KEY]


def test_the_bytes_of_a_token_or_a_cluster_secret_are_found():
    texts = [TOKEN, base64.b64encode(RAW).decode()]

    assert leaks(bytes.fromhex(TOKEN.replace("-", "")) + RAW, *texts) == texts


@pytest.mark.parametrize("name", ["ec-224", "ec-256", "ec-384", "ec-521", "rsa-2048"])
def test_a_key_is_found_in_every_format_but_not_in_its_public_key(name):
    key, pem = private_key(name), key_pem(name)
    number = key.private_numbers().d if name.startswith("rsa") else key.private_numbers().private_value
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)

    for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL):
        der = key.private_bytes(Encoding.DER, form, NoEncryption())
        assert leaks(msgspec.json.encode(der), pem, ANY_KEY) == [pem, ANY_KEY]
    for content in (str(number), f"0{number:x}", number.to_bytes(256), pem.splitlines()[1]):
        assert leaks(content, pem) == [pem]
    assert not leaks(public, pem, ANY_KEY)


def test_a_search_in_nothing_is_a_mistake_of_the_test():
    with pytest.raises(AssertionError, match="nothing to search"):
        leaks(b"", TOKEN)


def test_a_secret_is_found_in_any_member_of_a_gzip_file_behind_other_files():
    secret = "the secret " * 9

    assert leaks(b"other file\0" + gzip.compress(b"first") + gzip.compress(secret.encode()), secret) == [secret]
