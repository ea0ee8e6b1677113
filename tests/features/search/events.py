"""Everything that can happen in the search. A story is a sequence of the names in ``EVENTS``."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from caserver.server.state.machine.revocation import is_unfinished, job_of
from tests.features.search.cluster import CA
from tests.features.search.holders import Trouble
from tests.features.search.world import Backup, Orders
from tests.testkit.builders.company import Company

HOUR = 3600
_FORCED_REQUESTS = 4  # one for each step, and one for the end


class Impossible(Exception):
    """The event cannot happen in this state."""


@dataclass(frozen=True)
class Event:
    happen: Callable  # takes the world; a request for a revocation returns its answer
    may_step: bool = False  # it lets a revocation take its next step
    is_forced: bool = False
    is_sudden: bool = False  # the next event comes before any agent has reconnected


def _require(condition):
    if not condition:
        raise Impossible


# -- revocations


async def _begin(world, query):
    """Name what was stolen. If that only repeats the latest revocation, the request continues it."""
    before = world.state.revocation
    was_unfinished = is_unfinished(world.state)
    settle = world.orders.settle if was_unfinished else 0
    answer = await world.cluster.put(f"{CA}/revoke?{query}")
    after = world.state.revocation
    if not before or (before.stolen, before.root_ids) != (after.stolen, after.root_ids):
        world.promises = replace(world.promises, revoked=world.loot)
        world.orders = Orders(settle=settle)
        for holder in world.holders:
            holder.is_skipped = False
    elif "finish" in query:
        world.orders = replace(world.orders, is_held=False)
    if not (answer["RootIDs"] or was_unfinished or answer.get("IsRepetition")):
        world.promises = replace(world.promises, revoked=world.loot)
    return answer


async def _revoke_host(world, options):
    answer = await _begin(world, f"host={world.stolen.name}&{options}")
    world.promises = replace(world.promises, revoked=world.loot, bars_thief=True)
    return answer


async def _steer(world, query, *, is_held=False, **orders):
    _require(is_unfinished(world.state))
    answer = await world.cluster.put(f"{CA}/revoke?{query}")
    world.orders = replace(world.orders, is_held=is_held, **orders)
    return answer


async def _skip_away(world, request):
    answer = await request(world, "finish&skip-away")
    for holder in world.holders:
        holder.is_skipped |= bool(holder.leaf) and not (holder.is_connected or holder.has_failed)
    return answer


async def _step_by_hand(world, options=""):
    _require(is_unfinished(world.state))
    return await world.cluster.put(f"{CA}/revoke?step=withdraw&{options}")


async def _give_up(world):
    _require(is_unfinished(world.state))
    return await world.cluster.put(f"{CA}/revoke?blocked")


async def _force(world):
    """Repeat the request, as the command does."""
    for _ in range(_FORCED_REQUESTS):
        answer = await _step_by_hand(world, "force")
        if not answer["RootIDs"]:
            break
        await world.rest()
    return answer


async def _look(world):
    _require(is_unfinished(world.state))
    await world.cluster.look()


# -- other changes of the roots


async def _change(world, route):
    await world.cluster.put(f"{CA}/{route}")


async def _withdraw(world):
    _require(world.state.former_root)
    await _change(world, f"withdraw?root={world.state.former_root.id}")


async def _go_below_a_company(world):
    entropy = world.cluster.entropy
    key = entropy.private_key("ec", 256)
    company = Company.root(world.clock.now(), key=key, serial=lambda: int.from_bytes(entropy.bytes(8)))
    chain = company.sign((await world.cluster.put(f"{CA}/csr"))["CSR"]) + company.pem
    await world.cluster.send("PUT", f"{CA}/install-chain", chain.encode())


# -- servers and time


async def _back_up(world):
    reply = await world.cluster.send("GET", "/v1/snapshot")
    failed = frozenset(holder.name for holder in world.holders if holder.has_failed)
    world.backup = Backup(b"".join(reply.pieces), world.state, world.promises, failed)


async def _restore(world):
    _require(world.backup)
    await world.cluster.restore(world.backup.archive)
    job = is_unfinished(world.state) and job_of(world.state)
    world.orders = Orders(is_held=True, settle=job.settle or 0) if job else Orders()


async def _restore_into_new_cluster(world):
    _require(world.backup)
    await world.cluster.initialize(world.state.level)
    await _restore(world)
    world.promises = world.backup.promises
    for holder in world.holders:
        holder.has_failed = holder.name in world.backup.failed
    world.note_restart()


async def _lose_records(world):
    await world.cluster.restart()
    world.note_restart()


async def _restart(world, *, is_crash):
    _require(world.state.level >= 5)
    await world.cluster.restart_from_disk(is_crash=is_crash)
    world.is_resumed = True


async def _pass_time(world, hours):
    await world.rest(hours * HOUR)
    await world.cluster.maintain()


# -- holders


async def _get_trouble(host, trouble):
    _require(host.is_connected and host.trouble is None)
    host.trouble = trouble


async def _go_away(host):
    _require(host.is_connected)
    host.is_connected = False


async def _stop(host, *, shuts_down):
    _require(host.is_connected)
    await host.stop(shuts_down=shuts_down)


async def _return(host, trouble):
    _require(not host.is_connected)
    host.connect()
    host.trouble = trouble


async def _lose_grant(host):
    _require(host.has_grant)
    await host.grant("other")


async def _repair(host):
    _require(not host.is_healthy)
    await host.repair()


async def _dismiss(holder):
    await holder.cluster.put(f"{CA}/dismiss?name={holder.title}")
    holder.is_dismissed = True


async def _dismiss_unknown(world):
    await world.cluster.put(f"{CA}/dismiss?name=unknown holders")
    world.laptop.is_dismissed |= not world.laptop.has_called


EVENTS = {
    "revoke": Event(partial(_revoke_host, options="finish"), may_step=True),
    "revoke -skip-away": Event(partial(_skip_away, request=_revoke_host), may_step=True),
    "revoke -service": Event(partial(_begin, query="service=shop&finish"), may_step=True),
    "revoke -all": Event(partial(_begin, query="all&leave-root&finish"), may_step=True),
    "leader looks": Event(_look, may_step=True),
    "-continue": Event(partial(_steer, query="finish"), may_step=True),
    "-skip-away": Event(partial(_skip_away, request=_steer), may_step=True),
    "-hold": Event(partial(_steer, query="hold", is_held=True), may_step=True),
    "-settle=1h": Event(partial(_steer, query="finish&settle=1h", settle=HOUR), may_step=True),
    "command gives up": Event(_give_up, may_step=True),
    "-force": Event(_force, may_step=True, is_forced=True),
    # The requests of release 0.4.0.
    "revoke by hand": Event(partial(_revoke_host, options=""), may_step=True),
    "step by hand": Event(_step_by_hand, may_step=True),
    "rotate": Event(partial(_change, route="rotate")),
    "undo": Event(partial(_change, route="undo")),
    "distrust": Event(partial(_change, route="distrust")),
    "withdraw": Event(_withdraw),
    "company root": Event(_go_below_a_company),
    "backup": Event(_back_up),
    "restore": Event(_restore),
    "restore into new cluster": Event(_restore_into_new_cluster),
    "servers restart": Event(partial(_restart, is_crash=False)),
    "servers have just crashed": Event(partial(_restart, is_crash=True), is_sudden=True),
    "records are lost": Event(_lose_records),
    "records were just lost": Event(_lose_records, is_sudden=True),
    "election": Event(lambda world: world.cluster.elect(), is_sudden=True),
    "1 hour passes": Event(partial(_pass_time, hours=1)),
    "40 hours pass": Event(partial(_pass_time, hours=40)),  # agents renew; after twice this time, a leaf has expired
    "cert": Event(lambda world: world.laptop.fetch()),
    "dismiss laptop": Event(lambda world: _dismiss(world.laptop)),
    "dismiss unknown holders": Event(_dismiss_unknown),
    "dismiss front": Event(lambda world: _dismiss(world.front)),
    "front is slow": Event(lambda world: _get_trouble(world.front, Trouble.SLOW)),
    "front fails": Event(lambda world: _get_trouble(world.front, Trouble.RELOAD_FAILS)),
    "front loads nothing": Event(lambda world: _get_trouble(world.front, Trouble.RELOAD_LOADS_NOTHING)),
    "front closes its port": Event(lambda world: _get_trouble(world.front, Trouble.PORT_CLOSED)),
    "front greets before TLS": Event(lambda world: _get_trouble(world.front, Trouble.OTHER_PROTOCOL)),
    "front drops its service": Event(lambda world: _get_trouble(world.front, Trouble.SERVICE_DROPPED)),
    "front loses its grant": Event(lambda world: _lose_grant(world.front)),
    "front goes away": Event(lambda world: _go_away(world.front)),
    "front stops its agent": Event(lambda world: _stop(world.front, shuts_down=False)),
    "front shuts down": Event(lambda world: _stop(world.front, shuts_down=True)),
    "front returns and is slow": Event(lambda world: _return(world.front, Trouble.SLOW)),
    "front returns and fails": Event(lambda world: _return(world.front, Trouble.RELOAD_FAILS)),
    "front is repaired": Event(lambda world: _repair(world.front)),
    "db fails": Event(lambda world: _get_trouble(world.db, Trouble.RELOAD_FAILS)),
    "db goes away": Event(lambda world: _go_away(world.db)),
    "db is repaired": Event(lambda world: _repair(world.db)),
}
