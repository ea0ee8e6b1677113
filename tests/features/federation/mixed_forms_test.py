"""A file that joins two forms of certificates gives both roots."""

import base64
import codecs
import json
from contextlib import suppress
from itertools import product
from ssl import PEM_cert_to_DER_cert

import pytest

from caserver.common.text import forms
from caserver.common.text.text_files import Unreadable, read_certificates
from caserver.pki.certificates import certificates_fault
from caserver.pki.spiffe_bundle import section_of
from tests.testkit.doubles.partners import Domain

FIRST, SECOND = (forms.certificates(Domain(name).bundle.pem)[0] for name in ("a.example", "b.example"))
WRITERS = {
    "PEM": str.encode,
    "UTF-16": lambda pem: pem.encode("utf-16"),
    "UTF-16 and a line feed": lambda pem: pem.replace("\n", "\r\n").encode("utf-16") + b"\n",
    "UTF-16BE": lambda pem: codecs.BOM_UTF16_BE + pem.encode("utf-16-be"),
    "UTF-16 without a mark": lambda pem: pem.encode("utf-16-le"),
    "DER": PEM_cert_to_DER_cert,
    "base64": lambda pem: base64.encodebytes(PEM_cert_to_DER_cert(pem)),
    "base64 of PEM": lambda pem: base64.b64encode(pem.encode()) + b"\n",
}


@pytest.mark.parametrize(("first", "second"), [*product(WRITERS, repeat=2)])
def test_both_roots_are_read_from_a_file_and_from_a_request(first, second, tmp_path):
    (file := tmp_path / "mixed").write_bytes(raw := WRITERS[first](FIRST) + WRITERS[second](SECOND))

    section, ignored = section_of(forms.text_of(raw), None)

    assert (read_certificates(file), section.certificates, ignored) == (FIRST + SECOND, (FIRST, SECOND), [])


@pytest.mark.parametrize("form", ["UTF-16", "DER", "base64"])
def test_a_bundle_beside_another_form_is_refused(form, tmp_path):
    bundle = {"keys": [{"use": "x509-svid", "x5c": [base64.b64encode(PEM_cert_to_DER_cert(FIRST)).decode()]}]}
    (file := tmp_path / "mixed").write_bytes(f"{json.dumps(bundle)}\n".encode() + WRITERS[form](SECOND))

    with pytest.raises(Unreadable, match="both JSON and PEM"):
        read_certificates(file)


@pytest.mark.parametrize(
    "disable",
    [
        lambda pem: pem.replace("-----B", "#-----B").replace("-----E", "#-----E"),
        lambda pem: pem.replace("CERTIFICATE", "old CERTIFICATE"),
        lambda pem: pem.replace("BEGIN", "BEGIN_OFF").replace("END", "END_OFF"),
        lambda pem: pem.replace("BEGIN CERTIFICATE", "disabled").replace("END CERTIFICATE", "disabled"),
        lambda pem: "".join(f"# {line}\n" for line in pem.splitlines()[1:-1]),
    ],
)
def test_a_disabled_certificate_is_not_taken_for_bare_base64(disable):
    assert forms.certificates(FIRST + disable(SECOND)) == [FIRST]


def test_the_beginning_of_a_certificate_in_a_note_does_not_spoil_the_file():
    note = "The former root began with\n{}\n{}\n...\n".format(*SECOND.splitlines()[1:3])

    assert forms.certificates(note + FIRST) == [FIRST]


def test_a_certificate_whose_dashes_are_damaged_is_named():
    text = FIRST + SECOND.replace("-----", "\u2014\u2013")

    assert (forms.certificates(text), "BEGIN line is damaged" in forms.ignored(text)) == ([FIRST], True)


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("form", WRITERS)
@pytest.mark.parametrize("is_first", [True, False])
def test_a_root_that_is_cut_off_beside_pem_is_refused_or_named(form, is_first):
    whole = WRITERS[form](SECOND)
    silent = []
    for size in range(60, len(whole), 7):
        parts = [whole[:size] + b"\n", FIRST.encode()]
        with suppress(ValueError):
            section, ignored = section_of(forms.text_of(b"".join(parts if is_first else parts[::-1])), None)
            if len(section.certificates) == 1 and not ignored and not certificates_fault(section.certificates[0]):
                silent.append(size)

    assert silent == []


@pytest.mark.parametrize("size", [20, 59, 301])
def test_a_file_with_the_beginning_of_a_bare_root_is_read_with_a_warning(size, tmp_path, caplog):
    file = tmp_path / "roots"
    file.write_bytes(FIRST.encode() + WRITERS["base64"](SECOND)[:size])

    assert read_certificates(file) == FIRST
    assert "its base64 is cut off or damaged" in caplog.text


@pytest.mark.parametrize(
    "note",
    ["MICROSOFTROOTCERTIFICATEAUTHORITY", "ab" * 32, f"# {SECOND.splitlines()[1]}"],
    ids=["name", "fingerprint", "comment"],
)
def test_a_note_is_not_taken_for_a_damaged_root(note):
    assert forms.ignored(f"{note}\n{FIRST}") is None
