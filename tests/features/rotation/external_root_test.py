"""An external root over HTTP, together with backups and a cluster that is not upgraded yet."""

import json

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from caserver.common.text.pem import Block, blocks
from caserver.pki.certificates import load_certificate
from caserver.pki.keys import pkcs8_pem
from caserver.server.replication.log import commit
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import RaiseLevel
from tests.testkit.api.acl_world import get, guarded, put
from tests.testkit.api.restoring import (
    AS_MASTER,
    CA,
    LEVEL_1,
    change,
    leaf,
    restore,
    save,
    world,
)
from tests.testkit.builders.company import Company, uris
from tests.testkit.judges.invariants import verifies

__all__ = ["world"]


@pytest.fixture
def company(world):
    return Company.root(world.clock.now())


async def csr(world):
    return json.loads((await put(world, f"{CA}/csr")).text)["CSR"]


async def install(world, body):
    answer = await world.fetch(
        "PUT", f"{CA}/install-chain", AS_MASTER, body if isinstance(body, bytes) else body.encode()
    )
    assert answer.status == 200, answer.text
    return json.loads(answer.text)["Effect"]


async def test_a_subject_that_java_takes_for_a_host_name_gets_a_warning(world):
    for query, warns in (("", False), ("?subject=/CN=ca.example", True), ("", True), ("?subject=CN=Mesh%20CA", False)):
        answer = await put(world, f"{CA}/csr{query}")
        assert (answer.status, "Java takes the common name ca.example" in answer.text) == (200, warns)
    before = world.log.state
    for query in ("subject=", "subject=/O=Example&discard"):
        assert (await put(world, f"{CA}/csr?{query}")).status == 400
    assert world.log.state is before


async def test_a_subject_waits_for_level_3():
    async with guarded(**LEVEL_1) as world:
        answer = await put(world, f"{CA}/csr?subject=/O=Example")
        assert (answer.status, "needs cluster level 3" in answer.text) == (409, True), answer.text


async def test_a_chain_that_older_servers_refuse_waits_for_level_3():
    async with guarded(**LEVEL_1) as world:
        await commit(world.log, RaiseLevel(0, 2))
        company, request = Company.root(world.clock.now()), await csr(world)
        lax = company.sign(request, extensions=[(x509.BasicConstraints(ca=True, path_length=None), False)])
        answer = await world.fetch("PUT", f"{CA}/install-chain", AS_MASTER, (lax + company.pem).encode())
        assert (answer.status, "critical Basic Constraints needs cluster level 3" in answer.text) == (409, True)
        limits = x509.NameConstraints(None, [x509.DirectoryName(x509.Name.from_rfc4514_string("O=Other"))])
        root = Company.root(world.clock.now(), extensions=[(limits, False)])
        for chain in (company.sign(request, extensions=[(limits, False)]) + company.pem, root.sign(request) + root.pem):
            answer = await world.fetch("PUT", f"{CA}/install-chain", AS_MASTER, chain.encode())
            assert (answer.status, "directory names needs cluster level 3" in answer.text) == (409, True)
        assert await install(world, company.sign(request) + company.pem) == "rotate"


async def test_pkcs7_is_read_in_every_form(world, company):
    for form, effect in (
        (lambda _, pem: pem, "rotate"),
        (lambda der, _: der, "renew"),
        (
            lambda _, pem: Block("CERTIFICATE", blocks(pem.decode())[0].body).pem.encode("utf-16"),
            "renew",
        ),  # Microsoft
    ):
        chain = [load_certificate(company.pem), load_certificate(company.sign(await csr(world)))]
        assert (
            await install(
                world, form(*(pkcs7.serialize_certificates(chain, each) for each in (Encoding.DER, Encoding.PEM)))
            )
            == effect
        )
    assert verifies(await leaf(world, "web"), {company.pem})
    assert "PRIVATE KEY" not in (await get(world, f"{CA}/configuration")).text


async def test_a_restore_keeps_the_csr_that_is_on_its_way(world, company):
    backup = await save(world)
    request = await csr(world)

    await restore(world, backup)

    assert await install(world, company.sign(request) + company.pem) == "rotate"


async def test_a_backup_with_the_csr_can_install_the_chain_again(world, company):
    chain = company.sign(await csr(world)) + company.pem
    backup = await save(world)
    await install(world, chain)

    assert "its owner must sign again" in (await restore(world, backup)).text

    assert await install(world, chain) == "rotate"


@pytest.mark.parametrize("ending", ["csr?discard", "distrust"])
async def test_a_restore_does_not_bring_an_erased_csr_back(world, ending):
    request, backup = await csr(world), await save(world)
    await change(world, ending)
    await change(world, "rotate")

    await restore(world, backup)

    assert await csr(world) != request


async def test_a_restore_keeps_a_renewed_intermediate(world, company):
    await install(world, company.sign(await csr(world)) + company.pem)
    request, backup = await csr(world), await save(world)
    renewed = company.sign(request)
    await install(world, renewed + company.pem)

    for _ in range(2):
        report = json.loads((await restore(world, backup)).text)
        assert "the intermediate was renewed after the snapshot" in report["Warnings"][0]

    assert renewed in await leaf(world, "web")
    assert not [name for name in sealed_values(world.log.state) if name.startswith("csr")]
    assert (
        json.loads(
            (await world.fetch("PATCH", f"{CA}/configuration", AS_MASTER, b'{"Config":{"LeafCertTTL":"9h"}}')).text
        )["Effect"]
        == "store"
    )


@pytest.mark.slow
async def test_the_chain_with_the_latest_signature_wins_in_any_order_of_restores(world, company):
    first, request, backups = await save(world), await csr(world), []
    for days in (30, 400):
        signed = company.sign(request, days=days)
        await install(world, signed + company.pem)
        backups.append(await save(world))

    for order in ([backups[0]], [first, *backups]):
        for backup in order:
            await restore(world, backup)
        assert signed in await leaf(world, "web")


async def test_everything_new_waits_for_the_upgrade():
    async with guarded(**LEVEL_1) as world:
        company, before = Company.root(world.clock.now()), world.log.state
        mesh = company.below(**uris(f"spiffe://{before.trust_domain}"))
        chain = {"PrivateKey": pkcs8_pem(mesh.key).reveal(), "RootCert": mesh.pem + company.pem}
        for target, config in (
            ("csr", None),
            ("install-chain", None),
            ("configuration", chain),
            ("configuration", {"AllowRootCertWithoutURI": True}),
        ):
            answer = await put(world, f"{CA}/{target}", config and {"Provider": "consul", "Config": config})
            assert (answer.status, "needs cluster level 2" in answer.text) == (409, True), answer.text
        assert world.log.state is before
