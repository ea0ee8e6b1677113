"""The return of a company's root over HTTP, judged by a running ``Identity`` and by openssl."""

import asyncio
import json
import ssl
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from caserver.client import Identity
from caserver.client.state_file import read_state
from caserver.pki.certificates import describe
from caserver.pki.keys import pkcs8_pem
from caserver.server.state.machine.removals import barred_roots
from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.fleet_changes import HEADERS, restore, save
from tests.testkit.api.restoring import CA, LEVEL_1
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.api.world import running
from tests.testkit.builders.company import Company, uris
from tests.testkit.rigs.nodes import DAY


async def done(world, target, body=""):
    answer = await world.fetch("PUT", f"{CA}/{target}", body=body.encode())
    assert answer.status == 200, answer.text
    return json.loads(answer.text)


def verdict(folder, roots, leaf, chain, at):
    for name, text in (("roots", roots), ("leaf", leaf), ("chain", chain)):
        (folder / name).write_text(text)
    command = ["openssl", "verify", "-attime", str(int(at.timestamp())), "-trusted", "roots", "-untrusted", "chain"]
    found = subprocess.run([*command, "leaf"], cwd=folder, capture_output=True, text=True, check=False)
    return found.stdout + found.stderr


def client_run(address, state_file):
    """Run an ``Identity`` until it has heard from the server, and return what it has stored."""
    with Identity("web", servers=[address], state_file=state_file) as identity:
        assert identity.problem == ""
    return read_state(state_file)


async def test_a_client_that_saw_the_withdrawal_accepts_new_leaves_and_no_forged_ones(tmp_path):
    async with running(dev=False, start=datetime.now(UTC).replace(microsecond=0) - timedelta(days=11)) as world:
        company, before = Company.root(world.clock.now()), world.clock.now()
        stolen = company.below("Mesh", days=10)
        thief = stolen.below("thief", days=3000, **uris(f"spiffe://{world.log.state.trust_domain}/ns/default/svc/web"))
        config = {"PrivateKey": pkcs8_pem(stolen.key).reveal(), "RootCert": stolen.pem + company.pem}
        config["AllowRootCertWithoutURI"] = True
        await done(world, "configuration", json.dumps({"Provider": "consul", "Config": config}))
        await done(world, "distrust")
        await done(world, f"withdraw?root={describe(company.pem).id}")
        world.clock.jump(11 * DAY)
        await world.clock.advance(1)
        address = "http://{}:{}".format(*world.server.addresses[0])

        stored = await asyncio.to_thread(client_run, address, tmp_path / "state")
        assert stored.trust.has_dropped(ssl.PEM_cert_to_DER_cert(company.pem))
        chain = replace(company, now=world.clock.now()).sign((await done(world, "csr"))["CSR"], starts=-0.5)
        refused = await done(world, "install-chain?plan", chain + company.pem)
        assert "-allow-withdrawn-root" in refused["Faults"][0]

        await done(world, "install-chain?allow-withdrawn-root", chain + company.pem)

        stored = await asyncio.to_thread(client_run, address, tmp_path / "state")
        bundle = "".join(map(ssl.DER_cert_to_PEM_cert, stored.bundle.roots))
        assert company.pem in bundle
        new = json.loads((await world.fetch("GET", "/v1/agent/connect/ca/leaf/db", advance=5)).text)["CertPEM"]
        for roots in (bundle, company.pem):
            assert "leaf: OK" in verdict(tmp_path, roots, new, new, world.clock.now())
            assert "leaf: OK" in verdict(tmp_path, roots, thief.pem, stolen.pem, before)
            assert "certificate has expired" in verdict(tmp_path, roots, thief.pem, stolen.pem + new, world.clock.now())


@pytest.mark.slow
async def test_no_revocation_bars_a_root_that_has_returned_from_an_earlier_one():
    async with fleet_of() as fleet:
        world = fleet.world
        company = Company.root(world.clock.now())
        root_id = describe(company.pem).id

        async def install(query, days):
            csr = read(await put(world, f"{CA}/csr"))["CSR"]
            chain = replace(company, now=world.clock.now()).sign(csr, starts=0, days=days) + company.pem
            read(await world.fetch("PUT", f"{CA}/install-chain{query}", HEADERS, chain.encode()))

        await install("", 10)
        await fleet.revoke({"all": "true", "leave-root": "true"})
        backup = await save(fleet)
        world.clock.jump(11 * DAY)
        await install("?allow-withdrawn-root", 365)
        assert "RevocationUnfinished" not in await fleet.codes()
        await restore(fleet, backup)
        await fleet.host("web-1")

        report = await fleet.revoke({"host": "web-1"})

        assert (fleet.state.active_root.id, root_id in barred_roots(fleet.state)) == (root_id, False)
        assert report["ValidUntil"]


async def test_the_option_waits_for_the_upgrade():
    async with guarded(**LEVEL_1) as world:
        answer = await put(world, f"{CA}/install-chain?allow-withdrawn-root")
    assert (answer.status, "the return of a withdrawn root needs cluster level 3" in answer.text) == (409, True)
