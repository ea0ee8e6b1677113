"""``audit verify`` reads a trail in its usual forms, and says "altered" only of a trail that is."""

from __future__ import annotations

import base64
import bz2
import gzip
import io
import json
import lzma
import tarfile

import pytest

from caserver.cli import main
from tests.testkit.rigs.audit_trail import written

FORMS = {
    "gzip": gzip.compress,
    "xz": lzma.compress,
    "lzma": lambda data: lzma.compress(data, lzma.FORMAT_ALONE, preset=0),
    "bzip2": bz2.compress,
    "twice": lambda data: gzip.compress(gzip.compress(data)),
    "crlf": lambda data: data.replace(b"\n", b"\r\n"),
    "cr": lambda data: data.replace(b"\n", b"\r"),
    **{
        name: lambda data, name=name: data.decode().encode(name)
        for name in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32")
    },
}


def in_tar(data):
    packed, member = io.BytesIO(), tarfile.TarInfo("audit.log")
    member.size = len(data)
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


@pytest.fixture
def trail(tmp_path):
    """A trail with a part of a line, as a crash leaves it."""
    written(path := tmp_path / "audit.log", "web", "db")
    path.write_bytes(path.read_bytes() + b'{"seq":4,"ti')
    written(path, "api")
    return path


@pytest.fixture
def verify(capsys, monkeypatch):
    monkeypatch.setenv("CASERVER_CLUSTER_SECRET", base64.b64encode(b"k" * 32).decode())
    return lambda *paths: (main(["audit", "verify", *map(str, paths)]), "".join(capsys.readouterr()))


@pytest.mark.parametrize("form", FORMS)
def test_each_form_is_verified_whatever_its_name(trail, verify, form):
    data = trail.read_bytes()
    trail.write_bytes(FORMS[form](data))
    code, said = verify(trail)
    assert (code, "lines 1 to 5 of ca1" in said) == (0, True), said

    trail.write_bytes(FORMS[form](data.replace(b"web", b"wet")))
    code, said = verify(trail)
    assert (code, "altered" in said) == (1, True)


@pytest.mark.parametrize(
    ("convert", "expected"),
    [
        (lambda data: b"\x28\xb5\x2f\xfd" + data, "unpack it with `zstd -d`"),
        (lambda data: b"PK\x03\x04" + data, "a zip archive"),
        (in_tar, "a tar archive"),
        (lambda data: lzma.compress(data, preset=0)[:-30], "damaged or incomplete"),
        (lambda data: gzip.compress(data)[:12] + data, "damaged or incomplete"),
        (lambda data: json.dumps(json.loads(data.splitlines()[0]), indent=2).encode(), "was reformatted"),
        (lambda _: b"", "it is empty"),
    ],
)
def test_another_kind_of_file_is_named_and_the_others_are_checked(trail, verify, convert, expected):
    (other := trail.with_name("other")).write_bytes(convert(trail.read_bytes()))

    for paths in ((other,), (other, trail)):
        code, said = verify(*paths)
        assert (code, expected in said, "altered" in said) == (1, True, False), said
        assert ("lines 1 to 5" in said) == (trail in paths)


def test_json_calls_only_an_unaltered_trail_intact(trail, verify):
    assert '"Intact": true' in verify("-format=json", trail)[1]
    trail.write_bytes(trail.read_bytes().replace(b"web", b"wet"))
    assert '"Intact": false' in verify("-format=json", trail)[1]
