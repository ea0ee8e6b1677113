"""Ordinary TLS clients accept leaves by their DNS names, from both providers."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import ssl
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
from cryptography import x509

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.pki.certificates import extension, load_certificate
from caserver.pki.tls import server_context
from caserver.server.operations.ca import Effect, IssuedLeaf
from tests.testkit.keys import key_pem
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.vault import VaultLab
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.rigs.vault_leader import Leader, leading, matrix

NAMES = {"LeafDNSNames": ["{service}.service.consul", "{service}.mesh.internal"]}
Fetch = Callable[[str, int, Path], Awaitable[bool]]


@contextlib.asynccontextmanager
async def serving(leaf: IssuedLeaf) -> AsyncIterator[int]:
    """Serve HTTPS with a leaf, and return the port."""

    async def answer(reader: StreamReader, writer: StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
            await writer.drain()
        writer.close()

    tls = server_context(leaf.chain_pem, Secret(key_pem("ec-256")), require_client=False)
    async with await asyncio.start_server(answer, LOOPBACK, 0, ssl=tls) as server:
        yield server.sockets[0].getsockname()[1]


async def by_curl(host: str, port: int, roots: Path) -> bool:
    options = ("--silent", "--noproxy", "*", "--cacert", str(roots), "--resolve", f"{host}:{port}:{LOOPBACK}")
    process = await asyncio.create_subprocess_exec("curl", *options, f"https://{host}:{port}/")
    status = await process.wait()
    assert status in {0, 60}, "60: the certificate was refused"
    return status == 0


async def by_python(host: str, port: int, roots: Path) -> bool:
    context = ssl.create_default_context(cafile=roots)
    try:
        _, writer = await asyncio.open_connection(LOOPBACK, port, ssl=context, server_hostname=host)
    except ssl.SSLCertVerificationError as exc:
        if "Hostname mismatch" not in exc.verify_message:
            raise
        return False
    writer.close()
    return True


async def assert_accepted(leader: Leader, leaf: IssuedLeaf, directory: Path, fetch: Fetch) -> None:
    """The client accepts exactly the names of the service ``web``."""
    (directory / "roots.pem").write_text(leader.active.pem)
    async with serving(leaf) as port:
        for host, is_accepted in (
            ("web.service.consul", True),
            ("web.mesh.internal", True),
            ("db.service.consul", False),
            ("a.web.service.consul", False),
        ):
            assert await fetch(host, port, directory / "roots.pem") == is_accepted, host


def names_of(leaf: IssuedLeaf) -> list[str]:
    names = extension(load_certificate(split_chain(leaf.chain_pem)[0]), x509.SubjectAlternativeName)
    assert names is not None
    return sorted(names.get_values_for_type(x509.DNSName))


@pytest.mark.program
@pytest.mark.parametrize("fetch", [by_curl, by_python])
async def test_clients_accept_leaves_by_name(vault: VaultLab, tmp_path: Path, fetch: Fetch) -> None:
    if fetch is by_curl and shutil.which("curl") is None:
        pytest.skip("no curl on this machine")
    configuration = matrix(vault.server)["vault A"]
    async with leading(vault) as leader:
        await leader.put(NAMES)
        await assert_accepted(leader, await leader.sign(), tmp_path, fetch)
        await leader.put({**configuration, **NAMES})
        await assert_accepted(leader, await leader.sign(), tmp_path, fetch)


async def test_vault_signs_the_names_of_the_configuration_in_force(vault: VaultLab) -> None:
    """Also if the change to other names fails after the new role was written."""
    configuration = matrix(vault.server)["vault A"]
    signers = str(configuration["IntermediatePKIPath"])
    async with leading(vault) as leader:
        await leader.put(configuration)
        assert names_of(await leader.sign()) == []
        plan = await leader.put({**configuration, **NAMES})
        assert plan.effect is Effect.RENEW
        assert names_of(await leader.sign()) == ["web.mesh.internal", "web.service.consul"]
        assert names_of(await leader.sign("Web")) == names_of(await leader.sign("xn--" + "9" * 20)) == []
        with pytest.raises(CaserverError, match="idna: invalid label"):
            await leader.put({**configuration, "LeafDNSNames": "{service}.xn--" + "9" * 20})
        assert names_of(await leader.sign()) == ["web.mesh.internal", "web.service.consul"]
        await leader.put(configuration)
        assert names_of(await leader.sign()) == []
        await leader.clean_up()
        assert vault.server.ask("LIST", f"{signers}/roles")["keys"] == [dict(leader.active.backend)["role"]]
