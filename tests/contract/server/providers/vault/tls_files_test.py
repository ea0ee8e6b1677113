"""Certificate files for Vault that change while the server runs."""

from __future__ import annotations

import shutil
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from caserver.common.workers import ThreadWorkers
from caserver.errors import InvalidConfig
from caserver.pki.given_chain import GivenChain
from caserver.server.providers.vault.endpoint import VaultServer, resolve
from caserver.server.providers.vault.health import HealthCheck
from caserver.server.providers.vault.lockout import Lockout
from caserver.server.providers.vault.pki_engine import PKIEngine
from caserver.server.providers.vault.session import VaultSession
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal
from caserver.server.providers.vault.tls_files import read_certificates
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.scripted_tcp import GOOD, read_request, serving
from tests.testkit.judges.faults import texts
from tests.testkit.programs.vault import now, own_root
from tests.testkit.waiting import HANG_LIMIT


@dataclass
class VerifyingServer:
    """A server that requires a client certificate and records the names in it."""

    address: str
    authority: WebCA
    directory: Path  # file_dir
    seen: list[str] = field(default_factory=list)

    def put(self, name: str, *, key_name: str = "ec-256", where: str = "") -> None:
        """Replace the client certificate."""
        pair = self.authority.issue(name, key_name=key_name)
        (self.directory / where).mkdir(exist_ok=True)
        pair.key.rename(self.directory / where / "client.key")
        pair.cert.rename(self.directory / where / "client.pem")

    def endpoint(self) -> VaultServer:
        """Return the endpoint of a configuration with these files."""
        shutil.copy(self.authority.file, self.directory / "ca.pem")
        wanted = VaultConfiguration(
            root_pki_path="root",
            intermediate_pki_path="intermediate",
            address=self.address,
            token=Secret("s.sesame"),
            ca_file="ca.pem",
            cert_file="client.pem",
            key_file="client.key",
        )
        return resolve(wanted, VaultLocal(file_dir=self.directory))


@pytest.fixture
def verifying(tmp_path: Path) -> Iterator[VerifyingServer]:
    authority = WebCA(tmp_path)
    own = authority.issue("server")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(own.cert, own.key)
    tls.load_verify_locations(authority.file)
    tls.verify_mode = ssl.CERT_REQUIRED
    seen: list[str] = []

    def script(connection: socket.socket, _: threading.Event) -> None:
        assert isinstance(connection, ssl.SSLSocket)
        subject = dict(part[0] for part in (connection.getpeercert() or {})["subject"])  # type: ignore[misc]  # pairs of texts
        while read_request(connection):
            seen.append(str(subject["commonName"]))
            connection.sendall(GOOD)

    directory = tmp_path / "files"
    directory.mkdir()
    with serving(script, tls) as address:
        yield VerifyingServer(address, authority, directory, seen)


@asynccontextmanager
async def session(endpoint: VaultServer) -> AsyncIterator[VaultSession]:
    workers = ThreadWorkers(1)
    opened = VaultSession(endpoint, Lockout(SystemClock()), clock=SystemClock(), workers=workers, pool_size=1)
    try:
        yield opened
    finally:
        workers.close()


async def ask(opened: VaultSession) -> None:
    assert (await opened.call("get", "x", deadline=HANG_LIMIT)).ok


async def test_a_new_client_certificate_is_used_after_a_reload(verifying: VerifyingServer) -> None:
    verifying.put("first")
    async with session(verifying.endpoint()) as opened:
        await ask(opened)
        await opened.reload_certificates()  # nothing has changed
        await ask(opened)
        verifying.put("second", key_name="rsa-2048")
        await opened.reload_certificates()
        await ask(opened)
    assert verifying.seen == ["first", "first", "second"]


async def test_a_wrong_key_is_refused_and_the_old_files_stay_in_use(verifying: VerifyingServer) -> None:
    verifying.put("first")
    async with session(verifying.endpoint()) as opened:
        await ask(opened)
        key = (verifying.directory / "client.key").read_text()
        verifying.put("second", key_name="rsa-2048")
        (verifying.directory / "client.key").write_text(key)
        for _ in range(2):
            with pytest.raises(InvalidConfig, match="the key does not match") as caught:
                await opened.reload_certificates()
            assert "PRIVATE" not in caught.value.detail
            await ask(opened)
        verifying.put("second", key_name="rsa-2048")
        await opened.reload_certificates()
        await ask(opened)
    assert verifying.seen == ["first", "first", "first", "second"]


async def test_a_replaced_directory_is_reloaded(verifying: VerifyingServer) -> None:
    """Kubernetes mounts secrets like this: all names use one link, which then points to another directory."""
    verifying.put("first", where="..1")
    (verifying.directory / "..data").symlink_to("..1")
    for name in ("client.pem", "client.key"):
        (verifying.directory / name).symlink_to(f"..data/{name}")
    async with session(verifying.endpoint()) as opened:
        await ask(opened)
        verifying.put("second", where="..2")
        (verifying.directory / "..new").symlink_to("..2")
        (verifying.directory / "..new").rename(verifying.directory / "..data")
        shutil.rmtree(verifying.directory / "..1")
        await opened.reload_certificates()
        await ask(opened)
    assert verifying.seen == ["first", "second"]


async def test_the_health_check_reloads_files_and_reports_unusable_ones(verifying: VerifyingServer) -> None:
    verifying.put("first")
    async with session(verifying.endpoint()) as opened:
        root = own_root()
        check = HealthCheck(
            opened,
            clock=SystemClock(),
            root=PKIEngine(opened, "", "root"),
            chain=GivenChain(root),
            intermediate=PKIEngine(opened, "", "intermediate"),
            issuer_id="an-issuer",
            intermediate_pem=root,
            leaf_ttl=3600,
        )
        assert "VaultFilesRejected" not in texts((await check.check(now())).problems)
        (verifying.directory / "client.key").unlink()
        problems = texts((await check.check(now())).problems)
        assert "KeyFile" in problems["VaultFilesRejected"]
        assert "are not used" in problems["VaultFilesRejected"]
        verifying.put("second")
        assert "VaultFilesRejected" not in texts((await check.check(now())).problems)
    assert {"first", "second"} == set(verifying.seen)
    assert verifying.seen[-1] == "second"


@pytest.mark.parametrize("key", ["CAFile", "CAPath"])
def test_the_unreadable_one_of_two_settings_is_named(tmp_path: Path, key: str) -> None:
    paths = {"CAFile": WebCA(tmp_path).file, "CAPath": tmp_path, key: tmp_path / "missing"}
    with pytest.raises(InvalidConfig, match=f"^{key}: "):
        read_certificates(VaultServer("https://127.0.0.1", ca_file=paths["CAFile"], ca_path=paths["CAPath"]))
