"""Dry run and change refuse for the same reasons. The proof stays the last judge."""

import json

import pytest
from cryptography import x509

from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.keys import pkcs8_pem
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import ChangeConfiguration, InstallChain, UndoRotation
from caserver.server.operations.grants import ChangeGrant, Names
from tests.testkit.builders.company import Company
from tests.testkit.rigs.below_company import (
    company,
    csr,
    install,
    node,
)
from tests.testkit.rigs.nodes import DAY, active

__all__ = ["company", "node"]

MESH_ONLY = [(x509.NameConstraints([x509.DNSName("mesh.example")], None), True)]


async def test_a_dry_run_names_the_constraint_that_excludes_the_next_chain(node, company):
    await install(node, company, extensions=MESH_ONLY)
    other = Company.root(company.now, "Next")
    names = x509.SubjectAlternativeName([x509.DNSName("ca.other")])
    chain = other.pem + other.sign(await csr(node), extensions=[(names, False)])

    (fault,) = (await node.change(InstallChain(chain, dry_run=True))).faults

    assert "ca.other" in fault
    with pytest.raises(InvalidConfig) as caught:
        await node.change(InstallChain(chain))
    assert caught.value.detail == fault
    assert (await node.change(InstallChain(chain, force=True))).rotated


@pytest.mark.slow
async def test_the_names_of_a_root_do_not_count_if_its_owner_has_cross_signed_it_without_them(node):
    now, names = node.clock.now(), x509.SubjectAlternativeName([x509.DNSName("ca.other")])
    old, new = Company.root(now, extensions=MESH_ONLY), Company.root(now, "Next", extensions=[(names, False)])
    await install(node, old)

    assert (await install(node, new, old.cross_sign(new.pem))).rotation.cross_signed


async def test_a_dry_run_refuses_an_own_root_that_go_cannot_read(node):
    large = x509.UnrecognizedExtension(x509.ObjectIdentifier(f"2.25.{2**40}"), b"\5\0")
    own = Company.root(node.clock.now(), extensions=[(large, False)])
    config = {"PrivateKey": pkcs8_pem(own.key).reveal(), "RootCert": own.pem, "AllowRootCertWithoutURI": True}

    plan = await node.change(ChangeConfiguration(body=Secret(json.dumps({"Config": config})), patch=True, dry_run=True))

    assert "whose numbers Go 1.19 cannot read" in plan.faults[0]


async def test_unreadable_constraints_are_not_said_to_exclude_granted_names(node, company):
    await node.execute(Caller(), ChangeGrant("db", Names(("db.mesh.example",)), None))
    limits = x509.NameConstraints([x509.DNSName("mesh.example"), x509.UniformResourceIdentifier("10.0.0.1")], None)

    with pytest.raises(InvalidConfig, match=r"10\.0\.0\.1") as caught:
        await install(node, company, extensions=[(limits, True)])

    assert "granted names" not in caught.value.detail


@pytest.mark.slow
async def test_undo_does_without_a_cross_signature_that_fails_the_proof(node, company):
    first = active(node)
    await install(node, company)
    await node.clock.advance(DAY)
    node.control.useless_cross_signing = True

    done = await node.change(UndoRotation())

    assert (active(node).id, "no room to cross-sign" in done.warnings[-1]) == (first.id, True)


async def test_the_first_refusal_also_names_granted_names(node, company):
    await node.execute(Caller(), ChangeGrant("db", Names(("db.other.example",)), None))
    chain = company.pem + company.sign(await csr(node), days=1, extensions=MESH_ONLY)

    faults = "\n".join((await node.change(InstallChain(chain, dry_run=True))).faults)

    assert "before a leaf of 72h" in faults
    assert faults.count("would take granted names away") == 1
    assert "db.other.example" in faults
