"""Roots of a company that limit what stands below them."""

from __future__ import annotations

from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from caserver.errors import InvalidConfig
from caserver.pki.certificates import to_pem
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.keys import private_key
from tests.testkit.rigs.external_provider import BUILTIN, VAULT_A, VAULT_B, assert_seamless, put, scene, vault
from tests.testkit.rigs.nodes import active, build_node, running


def limited_root(server: FakeVault, path: str, *extensions: x509.ExtensionType) -> None:
    """Put a root with these extensions at a path."""
    key, now = private_key("ec-384"), server.clock.now()
    name = x509.Name.from_rfc4514_string("CN=Company")
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=999)
    )
    for each in (*extensions, x509.SubjectKeyIdentifier.from_public_key(key.public_key())):
        builder = builder.add_extension(each, critical=not isinstance(each, x509.SubjectKeyIdentifier))
    server.roots[path] = [(key, to_pem(builder.sign(key, hashes.SHA256())))]


async def test_a_root_with_a_path_length_allows_only_rotations_that_fit():
    node, server = scene()
    limited_root(server, "root-a", x509.BasicConstraints(ca=True, path_length=1))
    async with running(node):
        adopted = await put(node, VAULT_A)
        with pytest.raises(InvalidConfig, match=r"length to 1, but new leaves would need 2.*provider consul first"):
            await put(node, VAULT_B)
        await put(node, BUILTIN)
        await assert_seamless(node, [])
        with pytest.raises(InvalidConfig, match=r"would need 3.*them; wait until that root is removed"):
            await put(node, VAULT_B)
        assert "root-b" not in server.roots
        await put(node, VAULT_A)  # the way back needs no certificate below it but the intermediate
        await put(node, VAULT_B, ForceWithoutCrossSigning=True)

    assert any("limits the path length to 1" in each for each in adopted.warnings)


@pytest.mark.slow
async def test_a_root_that_only_go_rejects_is_refused_but_can_be_renewed_and_left():
    """An earlier release may have adopted such a root for a mesh without Go."""
    clock = ManualClock()
    server = FakeVault(clock)
    node = build_node(FakeLog(), clock=clock, server=server, handshakes=True)
    limited_root(server, "root-a", x509.BasicConstraints(ca=True, path_length=None), x509.InhibitAnyPolicy(0))
    async with running(node):
        with pytest.raises(InvalidConfig, match=r"CN=Company.* critical extensions"):
            await put(node, VAULT_A)
        await put(node, VAULT_A, force=True)
        before = active(node).signing_key_id
        await put(node, vault(IntermediateCertTTL="4000h"))

        assert active(node).signing_key_id != before
        assert (await put(node, BUILTIN)).rotation.cross_signed
