"""Providers of a real Vault server with TLS, client certificates, or without initialization."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig, ProviderUnavailable
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Provider, SignedLeaf
from caserver.server.providers.vault.settings import VaultAuthMethod, VaultLocal
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.openbao import Server, TLSFiles, in_memory, on_disk, unique
from tests.testkit.programs.vault import VaultLab, listed, now, order
from tests.testkit.waiting import HANG_LIMIT


@pytest.fixture(scope="module")
def material(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with two CAs, and certificates of the first one for a server and a client."""
    directory = tmp_path_factory.mktemp("tls")
    ca, other = WebCA(directory), WebCA(directory, "other", key_name="ec-521")
    ca.issue("server", hosts=("vault.internal",))
    ca.issue("client", key_name="ec-256-b")
    (directory / "cas").mkdir()
    for file in (other.file, ca.file):
        (directory / "cas" / file.name).write_text(file.read_text())
    return directory


@pytest.fixture(scope="module")
def durable(tmp_path_factory: pytest.TempPathFactory, material: Path) -> Iterator[tuple[Server, str]]:
    """A server that survives its restart, and the URL where it demands client certificates."""
    tls = TLSFiles(material / "server.pem", material / "server-key.pem", material / "web-ca.pem")
    with on_disk(tmp_path_factory.mktemp("durable"), tls=tls) as (server, port):
        yield server, f"https://{LOOPBACK}:{port}"


async def until_it_signs(provider: Provider) -> None:
    async with asyncio.timeout(HANG_LIMIT):
        while True:
            (signed,) = await provider.sign_leaves([order()])
            if isinstance(signed, SignedLeaf):
                return
            await asyncio.sleep(0.05)


async def test_a_provider_signs_again_when_the_server_is_unsealed(tmp_path: Path) -> None:
    with in_memory(tmp_path) as server, closing(VaultLab(server)) as lab:
        configuration = lab.configuration()
        prepared = await lab.provider(configuration).prepare(now=now(), epoch=1)
        provider = lab.provider(configuration, listed(prepared))
        server.seal()
        (error,) = await provider.sign_leaves([order()])
        assert isinstance(error, ProviderUnavailable)
        assert error.bare_detail.endswith("is sealed")
        server.unseal()
        await until_it_signs(provider)
        assert (await provider.check_health(now())).problems == ()


async def test_an_uninitialized_server_is_reported_as_such(tmp_path: Path) -> None:
    with on_disk(tmp_path, initialized=False) as (server, _):
        lab = VaultLab(server)
        with pytest.raises(ProviderUnavailable, match="is not initialized"):
            await lab.provider(lab.configuration(token=Secret("any"))).inspect()
        lab.close()


def tls_configuration(lab: VaultLab, url: str, **settings: Any) -> CAConfiguration:
    files: dict[str, Any] = {
        "ca_file": "web-ca.pem",
        "cert_file": "client.pem",
        "key_file": "client-key.pem",
        "tls_server_name": "vault.internal",
    }
    return lab.configuration(address=url, **{**files, **settings})


@pytest.mark.parametrize(
    "trust",
    [{}, {"ca_file": None, "ca_path": "cas"}, {"ca_file": None, "ca_cert": "inline"}],
    ids=["a file", "a directory", "inline"],
)
async def test_a_provider_connects_with_a_client_certificate(
    durable: tuple[Server, str], material: Path, trust: dict[str, str | None]
) -> None:
    server, url = durable
    lab = VaultLab(server, local=VaultLocal(file_dir=material))
    if trust.get("ca_cert"):
        trust = {**trust, "ca_cert": (material / "web-ca.pem").read_text()}
    configuration = tls_configuration(lab, url, **trust)
    prepared = await lab.provider(configuration).prepare(now=now(), epoch=1)
    await until_it_signs(lab.provider(configuration, listed(prepared)))
    lab.close()


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"tls_server_name": "other.internal"}, "has an invalid certificate: Hostname mismatch"),
        ({"tls_server_name": None}, "has an invalid certificate: IP address mismatch"),
        (
            {"ca_file": "other-ca.pem"},
            "has an invalid certificate: unable to get local issuer certificate",
        ),
        ({"ca_file": None}, "has an invalid certificate"),
        ({"cert_file": None, "key_file": None}, "Vault at https://"),
    ],
    ids=["another name", "no name", "another CA", "the machine's CAs", "no client certificate"],
)
async def test_a_tls_error_is_reported(
    durable: tuple[Server, str], material: Path, settings: dict[str, str | None], error: str
) -> None:
    server, url = durable
    lab = VaultLab(server, local=VaultLocal(file_dir=material))
    with pytest.raises(ProviderUnavailable) as caught:
        await lab.provider(tls_configuration(lab, url, **settings)).inspect()
    assert error in caught.value.detail
    assert server.token not in caught.value.detail
    lab.close()


@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
async def test_a_provider_connects_without_verification(durable: tuple[Server, str], material: Path) -> None:
    server, url = durable
    lab = VaultLab(server, local=VaultLocal(file_dir=material))
    settings = {"ca_file": None, "tls_server_name": None, "tls_skip_verify": True}
    assert (await lab.provider(tls_configuration(lab, url, **settings)).inspect()).root_id is None
    lab.close()


@pytest.mark.parametrize(
    ("name", "fault"), [("client-key.pem", "there is no certificate"), ("web-ca.pem", "does not match")]
)
async def test_a_key_of_another_certificate_is_reported(
    durable: tuple[Server, str], material: Path, name: str, fault: str
) -> None:
    server, url = durable
    lab = VaultLab(server, local=VaultLocal(file_dir=material))
    with pytest.raises(InvalidConfig, match=fault) as caught:
        await lab.provider(tls_configuration(lab, url, cert_file=name)).inspect()
    assert "-----" not in caught.value.detail
    lab.close()


async def test_plain_http_to_a_tls_port_is_reported(durable: tuple[Server, str]) -> None:
    server, url = durable
    lab = VaultLab(server)
    with pytest.raises(ProviderUnavailable, match="must begin with https://"):
        await lab.provider(lab.configuration(address=url.replace("https:", "http:"))).inspect()
    lab.close()


async def test_a_provider_logs_in_with_a_client_certificate(durable: tuple[Server, str], material: Path) -> None:
    server, url = durable
    mount, policy = unique("cert"), unique("everything")
    server.ask(
        "PUT",
        f"sys/policies/acl/{policy}",
        {"policy": 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }'},
    )
    server.ask("POST", f"sys/auth/{mount}", {"type": "cert"})
    role = {"certificate": (material / "web-ca.pem").read_text(), "token_policies": [policy]}
    server.ask("POST", f"auth/{mount}/certs/mesh", role)
    lab = VaultLab(server, local=VaultLocal(file_dir=material))
    method = VaultAuthMethod("cert", mount, (("name", "mesh"),))
    configuration = tls_configuration(lab, url, auth_method=method)
    prepared = await lab.provider(configuration).prepare(now=now(), epoch=1)
    await until_it_signs(lab.provider(configuration, listed(prepared)))
    lab.close()
