"""Snapshot files can be read back, also by Consul's rules. Other files are refused."""

from __future__ import annotations

import base64
import gzip
import io
import json
import random
import re
import tarfile
import tracemalloc
import zlib

import pytest

from caserver.errors import InvalidArchive
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node import archive
from caserver.server.node.archive import read_meta
from caserver.server.node.snapshot_checks import verify
from tests.testkit.builders.archives import (
    CONSULS,
    SEAL,
    SERVERS,
    SLICES,
    content,
    made,
    members,
    packed,
    refusal,
    resummed,
)
from tests.testkit.seeds import seeded


def with_meta(**changes: object) -> bytes:
    found = members(made())
    document = json.loads(found["meta.json"]) | changes
    return packed(resummed(json.dumps(document).encode(), found["state.bin"]))


def test_a_snapshot_can_be_read_back():
    meta, state = content(made())

    assert state == b"".join(SLICES)
    assert (meta.index, meta.term, meta.version) == (31, 2, 1)
    assert meta.configuration.servers == SERVERS
    assert meta.seal == SEAL
    assert meta == read_meta(io.BytesIO(made()))


def test_the_format_is_consuls():
    files = members(made())
    meta = json.loads(files["meta.json"])

    assert list(files) == ["meta.json", "state.bin", "SHA256SUMS"]
    assert list(meta) == [*json.loads(members(CONSULS.read_bytes())["meta.json"]), "Seal"]
    assert meta["ID"] == "2-31-1795435200250"
    assert meta["Size"] == len(files["state.bin"])
    assert re.fullmatch(rb"([0-9a-f]{64}  [a-zA-Z0-9.]+\n){2}", files["SHA256SUMS"])
    assert base64.b64decode(meta["Peers"]) == b"\xdc\x00\x02\xda\x00\x0d10.0.0.1:8300\xda\x00\x0a[::1]:8300"
    # Consul's reader wants the compressed stream to end with the two empty blocks that end a tar.
    assert len(gzip.decompress(made())) == sum(512 + len(body) + -len(body) % 512 for body in files.values()) + 1024


def test_only_the_owner_can_read_the_unpacked_files():
    with tarfile.open(fileobj=io.BytesIO(made()), mode="r:gz") as tar:
        assert {entry.mode for entry in tar} == {0o600}


def test_the_records_have_a_type_that_consul_does_not_have():
    state = members(made())["state.bin"]

    assert state.startswith(b"\x81\xa9LastIndex\xcf" + (31).to_bytes(8, "big"))
    assert state[20:].startswith(bytes((100, 0xDB)) + len(SLICES[0]).to_bytes(4, "big") + SLICES[0])


@pytest.mark.slow
def test_a_large_state_is_read_in_pieces():
    chance = random.Random(seeded(5))
    slices = [chance.randbytes(chance.randrange(200_000)) for _ in range(30)]

    assert content(made(slices))[1] == b"".join(slices)


def test_a_snapshot_of_consul_can_be_inspected_but_not_restored():
    data = CONSULS.read_bytes()

    assert (read_meta(io.BytesIO(data)).index, read_meta(io.BytesIO(data)).seal) == (31, b"")
    assert "a snapshot of Consul itself" in refusal(data)
    assert "`caserver server -restore`" in refusal(data)


@pytest.mark.slow
def test_a_flipped_bit_is_noticed_or_harmless():
    data = made()
    expected = content(data)
    for place in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[place // 8] ^= 1 << place % 8
        try:
            found = content(bytes(damaged))
        except InvalidArchive:
            continue
        assert found == expected  # such as the time in a gzip header


def test_a_truncated_file_is_refused():
    data = made()
    for length in range(len(data)):
        with pytest.raises(InvalidArchive):
            content(data[:length])


@pytest.mark.parametrize("more", [b"x", b"\x1f\x8b", gzip.compress(b"more", mtime=0)])
def test_data_after_the_end_is_refused(more: bytes):
    assert refusal(made() + more)


@pytest.mark.parametrize(
    "data", [b"", b"hello", b"\x1f\x8b", gzip.compress(b"hello", mtime=0), b"PK\x03\x04" + bytes(100)]
)
def test_other_files_are_refused(data: bytes):
    assert refusal(data)


def test_a_recompressed_snapshot_is_the_same():
    assert content(gzip.compress(gzip.decompress(made()))) == content(made())


@pytest.mark.parametrize("name", ["../meta.json", "/etc/passwd", "meta.json/", "state.bin\n", "a" * 99])
def test_other_names_are_refused(name: str):
    files = members(made())
    assert "plain files" in refusal(packed([(name, b"x"), *files.items()]))


@pytest.mark.parametrize(
    "kind",
    [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE, tarfile.GNUTYPE_SPARSE],
)
def test_other_kinds_of_files_are_refused(kind: bytes):
    assert "plain files" in refusal(packed([("meta.json", b"")], type=kind, linkname="/etc/passwd"))


def test_every_file_must_be_there_exactly_once():
    files = list(members(made()).items())

    assert "meta.json twice" in refusal(packed([files[0], *files]))
    for name, _ in files:
        assert f"no {name}" in refusal(packed([each for each in files if each[0] != name]))


def test_a_decompression_bomb_is_refused_before_it_is_read():
    head = tarfile.TarInfo("state.bin")
    head.size = archive.STATE_MAX + 1

    assert "at most" in refusal(gzip.compress(head.tobuf(tarfile.USTAR_FORMAT) + bytes(10 << 20)))


@pytest.mark.parametrize("name", ["meta.json", "SHA256SUMS"])
def test_the_small_files_have_a_limit(name: str):
    assert f"{name} has 100000 bytes" in refusal(packed([(name, bytes(100_000))]))


def test_the_checksums_must_match():
    files = members(made())
    for sums in (
        b"",
        files["SHA256SUMS"].splitlines(keepends=True)[0],
        files["SHA256SUMS"] + files["SHA256SUMS"],
        files["SHA256SUMS"] + b"0" * 64 + b"  other\n",
        files["SHA256SUMS"].upper(),
        b"\xff\n",
    ):
        assert "damaged" in refusal(packed([*list(files.items())[:2], ("SHA256SUMS", sums)]))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"Version": 2}, "version 2, this release reads 1"),
        ({"Version": "1"}, "meta.json is invalid"),
        ({"ID": 5}, "meta.json is invalid"),
        ({"Index": None}, "meta.json is invalid"),
        ({"Term": 1.5}, "meta.json is invalid"),
        ({"Size": 5}, "has 5 bytes, but"),
        ({"Seal": "?"}, "meta.json is invalid"),
        ({"Configuration": None}, "meta.json is invalid"),
    ],
)
def test_the_description_must_match_the_state(changes: dict[str, object], reason: str):
    assert reason in refusal(with_meta(**changes))


@pytest.mark.parametrize("name", ["Version", "ID", "Index", "Term", "Size", "Configuration"])
def test_the_description_must_be_complete(name: str):
    files = members(made())
    meta = json.loads(files["meta.json"])
    del meta[name]
    assert "meta.json is invalid" in refusal(packed(resummed(json.dumps(meta).encode(), files["state.bin"])))


@pytest.mark.parametrize("text", [b"", b"[]", b"null", b"{}", b"[" * 20_000, b"\xff"])
def test_the_description_must_be_json(text: bytes):
    state = members(made())["state.bin"]
    assert refusal(packed(resummed(text, state)))


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (b"", "neither caserver's nor Consul's"),
        (b"x" * 50, "neither caserver's nor Consul's"),
        (b"\x81\xa9LastIndex\xcf" + bytes(8) + b"\x00", "of Consul itself"),
        (b"\x81\xa9LastIndex\x1a\x00\x8d", "of Consul itself"),
        (b"\x81\xa9LastIndex\xcf" + bytes(8) + b"\x64\xdb\x00\x00\x00\x09short", "ends within a record"),
        (b"\x81\xa9LastIndex\xcf" + bytes(8) + b"\x64\xdb\x00\x00\x00\x01x\x05rest", "unknown type"),
        (b"\x81\xa9LastIndex\xcf" + bytes(8) + b"\x64\xdb\x00", "unknown type"),
    ],
)
def test_foreign_states_are_refused(state: bytes, reason: str):
    meta = json.dumps(json.loads(members(made())["meta.json"]) | {"Size": len(state)}).encode()
    assert reason in refusal(packed(resummed(meta, state)))


def test_random_bytes_are_refused():
    chance = random.Random(seeded(11))
    for _ in range(200):
        with pytest.raises(InvalidArchive):
            content(gzip.compress(b"")[:10] + chance.randbytes(chance.randrange(2000)))


def test_every_gzip_member_has_the_only_head_that_the_commands_of_8dec811_accept() -> None:
    rest, heads = made(), []
    while rest:
        heads.append(rest[:10].hex())
        member = zlib.decompressobj(wbits=31)
        member.decompress(rest)
        rest = member.unused_data

    assert heads == ["1f8b08000000000000ff"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("records", [1, 32])
def test_a_state_is_in_memory_once_until_its_seal_is_checked(records: int) -> None:
    size = 32 << 20
    data = made([bytes(size // records)] * records)
    tracemalloc.start()
    try:
        read_meta(io.BytesIO(data))
        assert tracemalloc.get_traced_memory()[1] < size / 2
        with pytest.raises(InvalidArchive, match="sealed with key"):
            verify(data, SnapshotKeys(Keyring([bytes(32)])))
        assert tracemalloc.get_traced_memory()[1] < 1.5 * size
    finally:
        tracemalloc.stop()
