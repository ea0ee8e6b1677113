"""Three servers in this process, with all signals of their health."""

import asyncio
import io
import json
import re
from contextlib import asynccontextmanager, nullcontext, redirect_stdout
from datetime import timedelta

from caserver.cli import main
from caserver.cli.frame.waiting import local_time
from caserver.common.environment import InlineWorkers, release
from caserver.errors import ProviderRefused
from caserver.server.daemon.supervision import Supervisor
from caserver.server.internode.releases import Release
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.raft.status import PeerStatus
from tests.testkit.api.acl_world import MASTER, get
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.doubles.controlled_providers import ProviderControl, controlled
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy

CHECKS = "/v1/operator/checks"
METRICS = "/v1/agent/metrics?format=prometheus"
REFUSED = ProviderRefused("permission denied")
FORMER = dict.fromkeys(("n1", "n2", "n3"), Release(release(), 4))
DOWN = PeerStatus(connected=False, voter=True, last_contact=1.0, steady_for=600.0, last_index=0, last_term=0)


class Site:
    """Three servers, of which n1 leads."""

    def __init__(self, fleet, provider, vault):
        self.fleet = fleet
        self.world = fleet.world
        self.provider = provider
        self.vault = vault
        address = "{}:{}".format(*self.world.server.addresses[0])
        self.environ = {"CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": MASTER}

    async def run(self, words, token=MASTER):
        with redirect_stdout(io.StringIO()) as printed:
            code = await asyncio.to_thread(main, words.split(), self.environ | {"CONSUL_HTTP_TOKEN": token})
        return code, printed.getvalue()

    async def checks(self, query="", token=MASTER):
        return read(await get(self.world, CHECKS + query, token))

    async def of_route(self):
        return severities((await self.checks())["Findings"])

    async def of_command(self, words):
        _, printed = await self.run(f"{words} -format=json")
        return severities(json.loads("{" + printed.partition("{\n")[2])["Checks"])

    async def of_metric(self, token=MASTER):
        text = (await get(self.world, METRICS, token)).text
        series = re.findall(r'^caserver_findings\{code="(\w+)",severity="(\w+)"', text, re.MULTILINE)
        return severities({"Code": code, "Severity": severity} for code, severity in series)

    async def while_time_passes(self, request):
        asking = asyncio.ensure_future(request)
        while not asking.done():
            await self.world.clock.advance(1)
        return asking.result()

    async def agreed(self):
        """Return the severity of each code, on which all signals must agree. `doctor` is last, because it makes trials."""
        found = await self.of_route()
        assert await self.of_metric() == found
        for words in ("status", "doctor -wait=0s", "connect ca doctor -wait=0s"):
            assert await self.of_command(words) == found, words
        return found


def severities(checks):
    usual = {"", "NotForProduction", "NotChecked"}
    return {check["Code"]: check["Severity"] for check in checks if check["Code"] not in usual}


@asynccontextmanager
async def site_of(node="n1", *, age=0, surveys=True, **options):
    clock = ManualClock(
        local_time().replace(microsecond=0) - timedelta(seconds=age)
    )  # commands compare it with their own
    provider = ProviderControl()
    vault = FakeVault(clock)
    builtin = controlled(BuiltinFactory(clock, SeededEntropy(), InlineWorkers()), provider)
    providers = {"consul": builtin, "vault": vault.factory()}
    validity = clock.now() - timedelta(days=1), clock.now() + timedelta(days=900)
    parts = {"clock": clock, "certificate": validity, "providers": providers}
    async with fleet_of(dev=False, node=node, **parts | options) as fleet:
        await clock.advance(age)
        async with Supervisor().running("survey", fleet.world.node.surveyor.run) if surveys else nullcontext():
            yield Site(fleet, provider, vault)
