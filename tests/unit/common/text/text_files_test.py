"""Files give the result of a clean file, or an error that names file and cause."""

from __future__ import annotations

import textwrap
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.common.settings import document
from caserver.common.text import pem
from caserver.common.text.text_files import (
    Unreadable,
    decode,
    read_authorities,
    read_bytes,
    read_certificates,
    read_key,
    read_text,
)
from tests.testkit.builders import mesh, saved
from tests.testkit.keys import key_pem

ONE, TWO, KEY = mesh.root("ec-256"), mesh.root("ec-384"), key_pem("ec-256")
HCL = 'node_name = "é"\nconnect {\n  ca_config {\n    x = <<EOF\na\nb\nEOF\n  }\n}\n'


def file_with(directory: Path, content: bytes | str, name: str = "file") -> Path:
    (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return directory / name


@pytest.mark.parametrize("way", saved.PEM)
def test_key_and_certificates_share_a_file(tmp_path: Path, way: str):
    file = file_with(tmp_path, saved.PEM[way](ONE + KEY + TWO))

    assert (read_certificates(file), read_key(file).reveal()) == (ONE + TWO, KEY)


@pytest.mark.parametrize("way", saved.COMMENTED)
def test_a_configuration_file_keeps_its_values(tmp_path: Path, way: str):
    text = HCL.replace("é", "e") if "Windows" in way else HCL
    read = document.read(file_with(tmp_path, saved.COMMENTED[way](text), "a.hcl"))

    assert (read.faults, read.values) == ((), document.parse_hcl("", text).values)


@pytest.mark.parametrize("line", ['a = "é"', 'a = "http://é # é"', 'a = "\\" # é"', "pass#wörd", "é # x"])
def test_letters_of_an_unknown_encoding_are_not_guessed(tmp_path: Path, line: str):
    with pytest.raises(Unreadable, match=r"file \(line 2 is not UTF-8 text\); save it as UTF-8"):
        read_text(file_with(tmp_path, f"# é\n{line}\n".encode("cp1252")))


@pytest.mark.parametrize("sign", ["#", "# ", "; ", "// ", "//"])
def test_a_certificate_in_a_comment_is_not_trusted(tmp_path: Path, sign: str):
    assert read_certificates(file_with(tmp_path, textwrap.indent(ONE, sign) + sign + ONE + TWO)) == TWO


@pytest.mark.parametrize(
    ("read", "content", "cause"),
    [
        (read_text, b"", "it is empty"),
        (read_text, b"\xff\xfe\r\x00\n\x00", "it is empty"),
        (read_text, b"\xff\xfea", "line 1 is not UTF-8 text"),
        (read_text, b"#p\xe4ssword\n", "line 1 is not UTF-8 text"),
        (read_text, b"abc\0\0\0", "it is not text"),
        (read_certificates, b"\x30\x82\x01\xf8", "it is binary, such as DER or PKCS#12, not PEM"),
        (read_certificates, ONE + TWO[:200], "a certificate is cut off before its END line"),
        (read_certificates, ONE[:200] + TWO, "a certificate is cut off before its END line"),
        (read_certificates, KEY, "there is no certificate, but a PEM block PRIVATE KEY"),
        (read_key, KEY + key_pem("ec-384"), "there are 2 private keys instead of one"),
        (read_key, KEY[:100], "a private key is cut off before its END line"),
    ],
    ids=lambda value: value if isinstance(value, str) and "\n" not in value else "",
)
def test_an_error_names_file_and_cause(tmp_path: Path, read, content, cause: str):
    with pytest.raises(Unreadable) as caught:
        read(file_with(tmp_path, content))

    assert caught.value.problem == f"cannot read {tmp_path}/file ({cause})"


@pytest.mark.parametrize("before", ["DISABLED ", "-", "> "])
def test_text_before_the_first_line_disables_a_certificate(tmp_path: Path, before: str):
    assert read_certificates(file_with(tmp_path, before + ONE + TWO)) == TWO


def test_an_endless_file_is_refused():
    with pytest.raises(Unreadable, match="larger than 8 MiB"):
        read_text(Path("/dev/zero"))


def test_a_directory_of_authorities_may_have_other_texts(tmp_path: Path):
    file_with(tmp_path, "ask the security team", "README")
    with pytest.raises(Unreadable, match="it has no certificate"):
        read_authorities(None, tmp_path)
    file_with(tmp_path, saved.TEXT["PowerShell"](ONE), "ca.crt")

    assert read_authorities(None, tmp_path) == [ONE]


@pytest.mark.slow
@given(st.lists(st.binary(max_size=3) | st.sampled_from([*ONE.encode().splitlines(), b"\xff\xfe", b'"', b"#"])))
def test_any_bytes_give_text_or_a_value_error(parts: list[bytes]):
    try:
        found = pem.certificates(decode(b"".join(parts)))
    except ValueError:
        return

    assert pem.certificates("".join(found)) == found


def test_a_closed_standard_input_is_unreadable(monkeypatch):
    monkeypatch.setattr("sys.stdin", None)  # as after `<&-`

    with pytest.raises(Unreadable, match="it is closed"):
        read_bytes(None)
