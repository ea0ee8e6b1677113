"""A host joins a real leader with a join string."""

import asyncio
import shutil
from datetime import UTC, datetime, timedelta

import pytest
import pytest_asyncio
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.client import Client, ClientError, ClientSettings
from caserver.client.runtime import Runtime
from caserver.client.state_file import write_state
from caserver.common.environment import SystemEntropy
from caserver.host.workload import joining
from caserver.host.workload.access import ClocksDiffer, credentials_of, leaf_hashes
from caserver.pki.tls import server_context
from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.hosts import hosts
from tests.testkit.api.logging_in import REFUSED
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.host.identity_files import KNOWN
from tests.testkit.host.joining import ROOTS, Machine, answering, invitation
from tests.testkit.judges.leaks import files_in, leaks


@pytest_asyncio.fixture
async def world():
    async with guarded() as found:
        yield found


@pytest.fixture
def machine(world, tmp_path):
    return Machine(world, tmp_path)


async def test_a_join_string_is_applied_once_even_after_later_ones(world, machine):
    strings = [await invitation(world, f"ca{number}:8501", fixed=number == 1) for number in range(3)]
    for before, given in zip((None, *strings), strings, strict=False):
        assert joining.has_joined(machine.state) == (before is not None)
        assert await machine.join(given)
        assert (machine.access.host, machine.access.follows) == (given.host, not given.fixed)
        hint = joining.former_host(machine.state)
        assert before.host in hint if before else not hint
    stored = files_in(machine.state)

    assert [await machine.join(each) for each in strings] == [None] * 3

    assert (machine.access.servers, files_in(machine.state)) == (("https://ca2:8501",), stored)
    assert not leaks(stored, *(each.secret.reveal() for each in strings))


async def test_both_logs_say_how_a_deleted_host_returns(world, machine):
    def log_in():
        access = joining.joined_access(machine.settings().access, machine.state)
        call = Client(ClientSettings(address=machine.servers[0])).call
        return credentials_of(access, call, Runtime(clock=world.clock)).token()

    await machine.join(await invitation(world))
    (host,) = await hosts(world)
    assert (await world.fetch("DELETE", f"/v1/acl/host/{host['ID']}", {"X-Consul-Token": MASTER})).status == 200

    with capture_logs() as logs, pytest.raises(ClientError, match=r"if this host was deleted.*-join-file") as refusal:
        await asyncio.to_thread(log_in)

    assert refusal.value.text == REFUSED  # the server tells the caller nothing
    (denied,) = [each for each in logs if each["event"] == "access denied"]
    assert "the key belongs to a deleted host; only if " in denied["reason"]
    assert "-join-file" in denied["reason"]
    assert await machine.join(await invitation(world))
    assert await asyncio.to_thread(log_in)


async def test_a_string_must_allow_every_service_or_its_proxy(world, machine):
    given = await invitation(world)
    with pytest.raises(ClientError, match="does not allow db, db-sidecar-proxy,"):
        await machine.join(given, services=("web", "db", "db-sidecar-proxy"))

    assert await machine.join(given, services=("web", "web-sidecar-proxy"))


async def test_a_host_leaves_its_trust_domain_only_if_the_settings_name_the_new_one(world, machine):
    await machine.join(await invitation(world))
    given, trust_domain = await invitation(world), world.log.state.trust_domain
    machine.edit(trust_domain="former.consul")
    with pytest.raises(ClientError, match=f"is for the trust domain {trust_domain}, not for former.consul"):
        await machine.join(given)

    assert await machine.join(given, trust_domain=trust_domain)
    assert await machine.join(await invitation(world))


@pytest.mark.parametrize("fate", ["was used by another host, or deleted", "expired at"])
async def test_a_refused_string_leaves_nothing_behind(world, machine, fate):
    given = await invitation(world)
    if fate == "expired at":
        given = replace(given, expires_at=int(world.clock.now().timestamp()))
    else:
        await world.fetch("DELETE", f"/v1/acl/host/{(await hosts(world))[0]['ID']}", {"X-Consul-Token": MASTER})

    with pytest.raises(ClientError, match=fate):
        await machine.join(given)

    assert not machine.state.exists()
    with pytest.raises(ClientError, match="has not joined"):
        _ = machine.access


async def test_a_host_that_has_lost_its_state_is_told_of_its_key(world, machine):
    given = await invitation(world)
    await machine.join(given)
    shutil.rmtree(machine.state)

    with pytest.raises(ClientError, match=r"this host has lost its key .*/host\.key"):
        await machine.join(given)


async def test_a_host_that_has_its_key_is_not_told_of_a_lost_one(world, machine):
    await machine.join(await invitation(world))
    given = await invitation(world)
    (unused,) = (each for each in await hosts(world) if not each["Joined"])
    await world.fetch("DELETE", f"/v1/acl/host/{unused['ID']}", {"X-Consul-Token": MASTER})

    with pytest.raises(ClientError, match=r"or deleted$"):
        await machine.join(given)


@pytest.mark.parametrize("days", [-2, 2])
async def test_a_wrong_clock_is_named_and_does_not_use_up_the_string(world, machine, days):
    given = await invitation(world)
    machine.clock = ManualClock(world.clock.now() + timedelta(days=days))
    with pytest.raises(ClocksDiffer, match=r"the clock of this host shows .* that of the server"):
        await machine.join(given)

    machine.clock = world.clock
    assert await machine.join(given)


@pytest.mark.parametrize("damage", [{"hosts": []}, {"authorities": ["text"]}])
async def test_a_damaged_file_is_repaired_by_its_expired_string_with_the_same_key(world, machine, damage):
    given = await invitation(world)
    await machine.join(given)
    stored = files_in(machine.state / "host.key", machine.state / "joined.json")
    machine.edit(**damage)
    with pytest.raises(ClientError, match="is damaged"):
        joining.has_joined(machine.state)
    joining.save_learned(machine.state, given.host, {"servers": ("https://ca4:8501",)})

    assert await machine.join(replace(given, expires_at=0))

    assert files_in(machine.state / "host.key", machine.state / "joined.json") == stored


async def test_the_leaves_from_before_a_join_are_known_as_inherited(world, machine):
    machine.state.mkdir()
    write_state(machine.settings().state_path, KNOWN)

    await machine.join(await invitation(world))

    assert machine.access.inherited == leaf_hashes(KNOWN) != ()


async def test_after_a_failure_the_join_token_goes_only_to_a_server_that_shows_roots(world, machine):
    given, roots = await invitation(world), {"TrustDomain": world.log.state.trust_domain}
    async with answering(500, roots) as (failing, of_failing), answering(200, {}) as (foreign, of_foreign):
        in_turn, start = (failing, foreign, *machine.servers), int(given.host, 16)
        machine.servers = tuple(in_turn[(each - start) % 3] for each in range(3))  # the ID selects the first server

        assert await machine.join(given)

    assert ("/v1/acl/join" in of_failing, {*of_foreign}) == (True, {ROOTS})


async def test_a_host_keeps_the_ca_that_its_join_string_names(world, machine):
    ca = world.node.https_ca
    certificate = ca.issue(["127.0.0.1"], datetime.now(UTC), SystemEntropy())  # OpenSSL reads the real clock
    server = ApiServer(world.node, [Listener("127.0.0.1", 0, server_context(*certificate, require_client=False))])
    await server.start()
    try:
        given, machine.servers = await invitation(world, "{}:{}".format(*server.addresses[0])), ()
        assert await machine.join(replace(given, fingerprints=ca.fingerprints))
    finally:
        await server.close()

    assert machine.access.authorities == ca.pems


async def test_a_join_string_with_the_port_of_http_needs_a_new_invitation(world, machine):
    machine.servers = ()

    with pytest.raises(ClientError) as refusal:
        await machine.join(await invitation(world, "{}:{}".format(*world.server.addresses[0])))

    assert "`caserver invite`" in refusal.value.remedy
    assert "http://" not in refusal.value.remedy
