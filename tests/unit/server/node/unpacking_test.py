"""A snapshot that was unpacked or packed again is read, or its form is named. A whole one is never called damaged."""

from __future__ import annotations

import base64
import bz2
import gzip
import io
import lzma
import re
import subprocess
import tarfile
import zipfile
from pathlib import Path

import pytest

from caserver.errors import InvalidArchive
from caserver.server.node.archive import unpack
from caserver.server.node.unpacking import open_snapshot
from tests.testkit.builders.archives import CONSULS, made, members, packed, refusal, resummed

OURS = made()
FILES = list(members(OURS).items())
THREE = "meta.json state.bin SHA256SUMS"
LONG = "d" * 120
COMMANDS = [  # in a directory with the unpacked files; the snapshot is ../saved
    "gunzip < ../saved",
    "gzip < ../saved",
    f"tar -cz {THREE}",
    f"tar -c {THREE}",
    f"tar -cz {THREE} | gzip",
    "tar -cz SHA256SUMS state.bin meta.json",
    "tar -cz -b 2048 .",
    'tar -czP "$PWD"',
    "tar -cz -C .. backup",
    *(f"tar -cz --format={each} ." for each in ("v7", "oldgnu", "ustar", "pax")),
    "tar -cz --format=pax --pax-option=comment=backup .",
    *(f"mkdir {LONG} && mv {THREE} {LONG} && tar -cz --format={each} {LONG}" for each in ("gnu", "pax")),
    "echo x | tee ._. ._meta.json ._state.bin > .DS_Store && tar -cz --format=pax .",
    "sha256sum -b ./state.bin ./meta.json | sed 's/$/\\r/' > SHA256SUMS && tar -cz .",
]


def shell(command: str, directory: Path) -> bytes:
    return subprocess.run(["sh", "-ec", command], cwd=directory, check=True, capture_output=True).stdout


def unpacked(tmp_path: Path, saved: bytes = OURS) -> Path:
    (tmp_path / "saved").write_bytes(saved)
    shell("mkdir backup; tar -xzf saved -C backup", tmp_path)
    return tmp_path / "backup"


def zipped(data: bytes) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("backup.snap", data)
    return file.getvalue()


def with_pax(headers: dict[str, str]) -> bytes:
    entry = tarfile.TarInfo("._x")
    entry.pax_headers = headers
    return entry.tobuf(tarfile.PAX_FORMAT) + gzip.decompress(OURS)


@pytest.mark.quick(cases=11)
@pytest.mark.parametrize("saved", [OURS, CONSULS.read_bytes()], ids=["caserver", "consul"])
@pytest.mark.parametrize("command", COMMANDS, ids=lambda each: each.replace(LONG, "long"))
def test_a_repacked_snapshot_is_the_same(tmp_path: Path, command: str, saved: bytes) -> None:
    assert unpack(io.BytesIO(shell(command, unpacked(tmp_path, saved)))) == unpack(io.BytesIO(saved))


def test_the_command_for_an_unpacked_snapshot_packs_it(tmp_path: Path) -> None:
    with pytest.raises(InvalidArchive, match="unpacked snapshot") as caught:
        open_snapshot(unpacked(tmp_path))
    shell(re.findall("`(.*)`", caught.value.detail)[0], tmp_path)

    with open_snapshot(tmp_path / "backup.snap") as file:
        assert unpack(file) == unpack(io.BytesIO(OURS))


FORMS = {
    "UTF-16": (OURS.decode("cp437").encode("utf-16"), "saved as text.*`caserver backup"),
    "UTF-8": (OURS.decode(errors="replace").encode(), "saved as text"),
    "UTF-8 with a mark": (OURS.decode("cp437").encode("utf-8-sig"), "saved as text"),
    "ASCII": (OURS.decode("cp437").encode("ascii", "replace"), "saved as text"),
    "xz": (lzma.compress(gzip.decompress(OURS)), "`xz -dc"),
    "bzip2": (bz2.compress(OURS), "`bzip2 -dc"),
    "zip": (zipped(OURS), "`unzip"),
    "base64": (base64.encodebytes(OURS), "`base64 -d"),
    "gzip three times": (gzip.compress(gzip.compress(OURS)), "`gunzip"),
    "headers": (b"HTTP/1.1 200 OK\r\n\r\n" + OURS, "HTTP headers"),
    "output of save": (b"Saved and verified snapshot to index 7\n", "not a snapshot but text"),
    "encrypted": (b"age-encryption.org/v1\n", "decrypt it"),
    "appended": (OURS + OURS, "begins with a whole snapshot"),
    "line break": (OURS + b"\n", "begins with a whole snapshot"),
    "status of curl": (OURS + b"200", "begins with a whole snapshot"),
    "archive of backups": (packed([("backups/one.snap", OURS)]), "one.snap.*give that file"),
    "further file": (packed([*FILES, ("notes.txt", b"x")]), "notes.txt.*pack only these"),
    "two folders": (packed([*FILES, ("old/meta.json", b"x")]), "meta.json twice"),
    **{name: (body, "one part of an unpacked snapshot") for name, body in FILES},
}


@pytest.mark.parametrize("form", FORMS)
def test_another_form_is_named_and_not_called_damaged(form: str) -> None:
    data, expected = FORMS[form]

    assert re.search(expected, refusal(data))
    assert "damaged" not in refusal(data)


def test_the_content_of_another_file_is_not_quoted() -> None:
    assert "zq" not in refusal(b"zq-secret")


def test_damage_in_a_plain_tar_is_noticed() -> None:
    plain = gzip.decompress(OURS)

    assert "damaged" in refusal(plain.replace(b'{"head":1}', b'{"head":2}'))
    assert "damaged" in refusal(b"x" + plain[1:])
    assert "cut short" in refusal(plain[:600])


def test_consuls_state_does_not_pass_before_a_sealed_description() -> None:
    files = resummed(dict(FILES)["meta.json"], b"\x81\xa9LastIndex\x01".ljust(len(dict(FILES)["state.bin"])))

    with pytest.raises(InvalidArchive, match="the files of one snapshot"):
        unpack(io.BytesIO(packed(files[::-1])), lambda _: None)


LIMITS = {
    "entries": (packed([("._x", b"")] * 64 + FILES), "more than 64 entries"),
    "ignored file": (packed([("._x", bytes(100_000)), *FILES]), "plain files"),
    "extended header": (with_pax({"comment": "x" * 100_000}), "plain files"),
    "other size": (with_pax({"size": "512"}), "plain files"),
    "sparse file": (with_pax({"GNU.sparse.name": "state.bin"}), "plain files"),
    "padding": (OURS + gzip.compress(bytes(5 << 20)), "data follows its end"),
    "second layer": (gzip.compress(gzip.compress(b"")[:10] + b"\0\0\0\xff\xff" * (1 << 20)), "several times"),
}


@pytest.mark.parametrize("limit", LIMITS)
def test_what_is_skipped_has_a_limit(limit: str) -> None:
    data, expected = LIMITS[limit]

    assert expected in refusal(data)
