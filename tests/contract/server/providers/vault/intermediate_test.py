"""An intermediate of a company at RootPKIPath."""

from datetime import UTC, datetime
from ipaddress import ip_network

import pytest
from cryptography import x509

from caserver.errors import InvalidConfig, InvalidRequest
from caserver.server.operations.ca import DistrustRoot, Effect, InstallChain, MakeCSR, RenewIntermediate, RotateRoot
from caserver.server.operations.grants import ChangeGrant, Names
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.builders.company import Company
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import sign_into
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.nodes import why_not
from tests.testkit.rigs.vault_leader import leading

pytestmark = pytest.mark.slow


async def refusals(leader):
    leaf, now = await leader.sign(), datetime.now(UTC)
    return [why for root in leader.log.state.roots if (why := why_not(leaf, root.pem, now))]


@both_programs
async def test_to_the_company_root_through_a_renewal_and_back(vault):
    server, path, company = vault.server, unique("company"), Company.root(datetime.now(UTC))
    issuing = company.below()
    server.mount(path)
    config = {
        "Address": server.address,
        "Token": server.token,
        "RootPKIPath": path,
        "IntermediatePKIPath": unique("inter"),
    }
    async with leading(vault) as leader:
        sign_into(server, path, issuing, pathlen=0)
        with pytest.raises(InvalidConfig, match=r"issuer CN=Issuing,O=Example is missing.*issuers/import/cert"):
            await leader.put(config)
        server.ask("POST", f"{path}/issuers/import/cert", {"pem_bundle": issuing.pem + company.pem})
        with pytest.raises(InvalidConfig, match="limits the path length to 0"):
            await leader.put(config)

        first = sign_into(server, path, issuing, pathlen=1)
        assert any("every other CA" in each for each in (await leader.put(config)).warnings)
        assert (leader.active.pem, leader.active.intermediates[1:3]) == (company.pem, (first, issuing.pem))
        assert await refusals(leader) == []

        sign_into(server, path, issuing, pathlen=0)
        assert "the intermediate in use stays" in (await leader.change(RenewIntermediate())).warnings[0]
        second = sign_into(server, path, issuing, pathlen=1, days=700)
        assert (await leader.put({**config, "LeafCertTTL": "24h"})).effect is Effect.STORE
        for request in (RotateRoot(), DistrustRoot()):
            with pytest.raises(InvalidConfig, match="renew-intermediate"):
                await leader.change(request)
        await leader.change(RenewIntermediate())
        assert (leader.active.pem, leader.active.intermediates[1]) == (company.pem, second)
        assert await refusals(leader) == []

        following = Company.root(company.now, "Root 2")
        sign_into(server, path, following, following.pem, company.cross_sign(following.pem), pathlen=3)
        await leader.change(RotateRoot())
        assert (leader.active.pem, await refusals(leader)) == (following.pem, [])

        await leader.put({})
        assert (leader.active.provider, await refusals(leader)) == ("consul", [])


@both_programs
async def test_a_root_in_vault_cross_signs_a_company_root(vault):
    company, server = Company.root(datetime.now(UTC)), vault.server
    config = {
        "Address": server.address,
        "Token": server.token,
        "RootPKIPath": unique("root"),
        "IntermediatePKIPath": unique("inter"),
    }
    async with leading(vault) as leader:
        await leader.put(config)
        csr = (await leader.change(MakeCSR())).csr

        await leader.change(InstallChain(company.sign(csr) + company.pem))

        assert (leader.active.provider, leader.active.pem, await refusals(leader)) == ("consul", company.pem, [])


@both_programs
async def test_granted_names_stay_within_the_constraints_of_the_company(vault):
    server, path, company = vault.server, unique("company"), Company.root(datetime.now(UTC))
    limits = x509.NameConstraints([x509.DNSName("example.org"), x509.IPAddress(ip_network("10.0.0.0/8"))], None)
    server.mount(path)
    sign_into(server, path, company, company.pem, pathlen=1, extensions=[(limits, True)])
    config = {"Address": server.address, "Token": server.token, "RootPKIPath": path, "IntermediatePKIPath": unique("i")}
    config |= dict.fromkeys(("LeafDNSNames", "LeafCommonName"), "{service}.mesh.example.org")
    async with leading(vault) as leader:
        assert "Java" not in str((await leader.put(config)).warnings)
        for outside in (Names(("www.example.com",)), Names(None, ("192.0.2.1",))):
            with pytest.raises(InvalidRequest, match="Name Constraints"):
                await leader.change(ChangeGrant("web", outside, None))
        await leader.change(ChangeGrant("web", Names(("www.example.org",), ("10.0.0.1",)), 600))

        names = from_pem((await leader.sign()).chain_pem)[0].names
        assert names == {"CN=web.mesh.example.org", "web.mesh.example.org", "www.example.org", "10.0.0.1"}
        assert await refusals(leader) == []
