"""keytool opens the keystores with their password file, or the agent names that file."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12
from structlog.testing import capture_logs

from caserver.common.text.text_files import decode
from caserver.host.workload.files import write_files
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.identities import Host
from tests.testkit.host.delivery import delivering, web
from tests.testkit.host.identity_files import identity


def java(tmp_path: Path, password: bytes) -> Workload:
    (tmp_path / "password").write_bytes(password)
    return Workload("java", directory=tmp_path / "java", pkcs12_password_file=tmp_path / "password")


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("keytool") is None, reason="keytool is not installed")
def test_keytool_opens_both_stores_with_the_same_file(tmp_path: Path) -> None:
    workload = java(tmp_path, bytes(range(0x20, 0x7F)) + b" \r\n\r\n")
    write_files(workload, tmp_path / "java", *identity(Host("java"), "java"))
    for name, entry in (("keystore.p12", "PrivateKeyEntry"), ("truststore.p12", "trustedCertEntry")):
        command = ["keytool", "-list", "-keystore", tmp_path / "java" / name, "-storepass:file", tmp_path / "password"]
        assert entry in subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("password", "causes"),
    [
        ("grün-secret\n".encode(), ["ASCII, which Java"]),
        (b"tab\tsecret", ["ASCII, which Java"]),
        ("a-secret".encode("utf-8-sig"), ["mark, which keytool"]),
        (b"# comment\na-secret\n", ["several lines"]),
        ("grün-secret\nx".encode("utf-16"), ["UTF-16", "several lines", "ASCII, which Java"]),
    ],
)
async def test_another_file_still_works_and_gets_one_warning_with_every_cause(tmp_path, password, causes):
    with capture_logs() as logged:
        async with delivering(Host("java"), java(tmp_path, password)) as rig:
            await rig.clock.advance(30)

            assert rig.delivery.complete.is_set()
    (warning,) = (each["warning"] for each in logged if each["log_level"] == "warning")
    assert all(each in warning for each in (str(tmp_path / "password"), *causes))
    assert "secret" not in warning.replace(str(tmp_path), "")
    store = (tmp_path / "java/keystore.p12").read_bytes()
    assert pkcs12.load_pkcs12(store, decode(password).rstrip("\n").encode()).cert


@pytest.mark.parametrize(
    ("password", "cause"),
    [
        (b"", "it is empty"),
        (b"\r\n", "it is empty"),
        (b"pass\0\n", "it is not text"),
        (b"p\xe4ss", "line 1 is not UTF-8"),
    ],
)
async def test_a_file_without_a_password_is_refused_once(tmp_path, password, cause):
    with capture_logs() as logged:
        async with delivering(Host("java", "web"), java(tmp_path, password), web(tmp_path)) as rig:
            await rig.clock.advance(30)

            assert (rig.delivery.settled.is_set(), rig.delivery.missing()) == (True, ["java"])
    (error,) = (each["error"] for each in logged if "error" in each)
    assert f"{tmp_path / 'password'} ({cause}" in error
    assert not (tmp_path / "java").exists()


async def test_a_corrected_file_is_used_without_a_reload(tmp_path: Path) -> None:
    async with delivering(Host("java"), java(tmp_path, b"")) as rig:
        java(tmp_path, b"changeit")
        await rig.clock.advance(30)

        assert rig.delivery.complete.is_set()


async def test_a_service_with_a_corrected_file_is_awaited_again(tmp_path: Path) -> None:
    async with delivering(Host("web"), java(tmp_path, b"")) as rig:
        assert rig.delivery.settled.is_set()
        java(tmp_path, b"changeit")
        await rig.clock.advance(30)

        assert not rig.delivery.settled.is_set()
