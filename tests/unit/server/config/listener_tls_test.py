"""TLS context of the HTTPS listener, created from the configured files."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat
from msgspec.structs import replace

from caserver.errors import InvalidConfig
from caserver.pki import keys
from caserver.pki.tls import TLS12, TLS13, client_context, peer_uri
from caserver.server.config.listener_tls import read_certificate
from caserver.server.config.tls_settings import TLSFiles
from tests.testkit.builders import mesh
from tests.testkit.keys import private_key
from tests.testkit.traffic.memory_tls import KEY, LEAF, OTHER_ROOT, ROOT, WEB, connected

ENCRYPTED = private_key(mesh.LEAF_KEY).private_bytes(
    Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")
)
OTHER_KEY = keys.pkcs8_pem(private_key("ec-384")).reveal().encode()


def context_of_files(files):
    return read_certificate(files).context


@pytest.fixture
def files(tmp_path: Path) -> TLSFiles:
    for name, text in (("c.pem", LEAF), ("k.pem", KEY.reveal()), ("ca.pem", ROOT)):
        (tmp_path / name).write_text(text)
    return TLSFiles(tmp_path / "c.pem", tmp_path / "k.pem", None, verify_incoming=False)


@pytest.mark.parametrize(("spelled", "minimum"), [("tls12", TLS12), ("tls13", TLS13)])
def test_the_minimum_version_is_configurable(files: TLSFiles, spelled: str, minimum: ssl.TLSVersion) -> None:
    assert context_of_files(replace(files, min_version=spelled)).minimum_version == minimum


def test_verify_incoming_requires_client_certificates(files: TLSFiles, tmp_path: Path) -> None:
    wanted = replace(files, ca_file=tmp_path / "ca.pem", verify_incoming=True)

    assert context_of_files(wanted).verify_mode == ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    ("file", "content", "fault"),
    [
        ("c.pem", b"host\n", "cert_file: cannot read {path} (no PEM-encoded data found); give a file with cert"),
        (
            "c.pem",
            b"\x30\x82\xff",
            "cert_file: cannot read {path} (it is binary, such as DER or PKCS#12, not PEM); convert",
        ),
        ("k.pem", b"host\n", "key_file: cannot read {path} (no PEM-encoded data found); give one unencrypted key"),
        ("k.pem", ENCRYPTED, "key_file: cannot read {path} (the key is encrypted); give one unencrypted key"),
        ("k.pem", OTHER_KEY, "key_file: the key in {path} does not match the first certificate in "),
        ("k.pem", None, "key_file: cannot read {path} (No such file or directory)"),
        ("ca.pem", b"host\n", "ca_file: cannot read {path} (no PEM-encoded data found)"),
    ],
)
def test_an_unusable_file_is_reported_with_its_setting(
    files: TLSFiles, tmp_path: Path, file: str, content: bytes | None, fault: str
) -> None:
    path = tmp_path / file
    path.unlink() if content is None else path.write_bytes(content)

    with pytest.raises(InvalidConfig) as caught:
        context_of_files(replace(files, ca_file=tmp_path / "ca.pem"))

    assert caught.value.detail.startswith(fault.format(path=path))
    assert "\n" not in caught.value.detail
    assert "PRIVATE KEY" not in caught.value.detail


def test_ca_file_alone_requires_no_client_certificates(files: TLSFiles, tmp_path: Path) -> None:
    wanted = replace(files, ca_file=tmp_path / "ca.pem")

    assert context_of_files(wanted).verify_mode == ssl.CERT_NONE


def test_every_ca_certificate_in_ca_path_is_accepted(files: TLSFiles, tmp_path: Path) -> None:
    directory = tmp_path / "cas"
    directory.mkdir()
    for name, pem in (("one.pem", OTHER_ROOT), ("two.pem", ROOT)):
        (directory / name).write_text(pem)

    wanted = replace(files, ca_path=directory, verify_incoming=True)
    theirs, _ = connected(context_of_files(wanted), client_context(LEAF, KEY, ca_pems=[ROOT]))

    assert peer_uri(theirs) == WEB


@pytest.mark.parametrize(
    ("content", "fault"),
    [
        (None, "ca_path: contains no CA certificate"),
        ("host\n", "ca_path: contains no CA certificate"),
    ],
)
def test_a_ca_path_without_certificates_is_refused(
    files: TLSFiles, tmp_path: Path, content: str | None, fault: str
) -> None:
    directory = tmp_path / "cas"
    directory.mkdir()
    if content is not None:
        (directory / "x.pem").write_text(content)

    with pytest.raises(InvalidConfig) as caught:
        context_of_files(replace(files, ca_path=directory, verify_incoming=True))

    assert caught.value.detail.startswith(fault.format(path=directory / "x.pem"))


def test_cipher_suites_and_their_order_are_configurable(files: TLSFiles) -> None:
    wanted = replace(files, cipher_suites=("ECDHE-ECDSA-AES256-GCM-SHA384",))
    narrow = context_of_files(wanted)
    ours_first = context_of_files(replace(wanted, prefer_server_ciphers=True))
    client = client_context(None, None, ca_pems=[ROOT], minimum=TLS12)
    client.maximum_version = TLS12
    _, end = connected(narrow, client)

    assert str(end.cipher()).startswith("('ECDHE-ECDSA-AES256-GCM-SHA384'")
    assert not narrow.options & ssl.OP_CIPHER_SERVER_PREFERENCE
    assert ours_first.options & ssl.OP_CIPHER_SERVER_PREFERENCE


def test_dns_names_are_read_from_the_first_certificate(files: TLSFiles) -> None:
    assert read_certificate(files).names == ()
    named = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(x509.Name([]))
        .public_key(private_key(mesh.LEAF_KEY).public_key())
        .serial_number(1)
        .not_valid_before(datetime(2026, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2027, 1, 1, tzinfo=UTC))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("ca.example.com")]), critical=False)
        .sign(private_key("ec-256"), hashes.SHA256())
    )

    files.cert_file.write_bytes(named.public_bytes(Encoding.PEM) + ROOT.encode())

    assert read_certificate(files).names == ("ca.example.com",)
