"""Freshness of reads and blocking queries.

A read is answered from this server's state, once that state is as fresh as the caller asked for. A blocking query waits
until the index of its answer passes the caller's index. Unless it may be stale, the leader confirms this server's state
during the wait and after it. Queries share these confirmations, and each confirmation waits for an election.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import cache, partial, wraps

from msgspec.structs import replace

from caserver.common.awaiting import within
from caserver.errors import NotInitialized, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.options import Options
from caserver.server.api.route import Handler
from caserver.server.api.signs import PAUSE_MIN, Waiter
from caserver.server.operations.cluster import ReadIndex
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import passed
from caserver.server.replication.selectors import applied_index
from caserver.server.state.stored.model import CAState

WAIT_DEFAULT = 300.0  # seconds that a blocking query waits by default (Consul: DefaultQueryTime)
WAIT_MAX = 600.0  # seconds (Consul: MaxQueryTime)
LONGEST_MAX = 1800.0  # seconds; the same with signs of life
_WAIT_STEPS = (1 / 4, 1 / 8, 1 / 16, 1 / 32)  # seconds; a wait ends at a multiple of the largest one that fits
_STEPS_MIN = 16  # in a wait; Consul also waits up to a sixteenth longer
APPLY_DEADLINE = 5.0  # seconds for the local state to reach an index that the leader named
CONTACT_MAX = 31536000.0  # seconds; the headers show this if the leader was never heard
_DEFAULT = Options()

IndexOf = Callable[[CAState, Leadership], int]


def is_fresh(node: NodeView, options: Options) -> bool:
    """Whether this server's state is as fresh as the options ask.

    That of a leader is while its lease from the quorum lasts; a stopped or isolated leader has to ask first.
    """
    leadership = node.log.leadership
    if options.stale and not (0 < options.max_stale < _last_contact(node)):
        return True
    return not options.consistent and leadership.is_leader and node.clock.monotonic() < leadership.fresh_until


async def fresh_state(node: NodeView, call: Call) -> CAState:
    """Return this server's state once it is as fresh as the options ask."""
    await refresh(node, call.options)
    return node.log.state


async def refresh(node: NodeView, options: Options) -> None:
    """Wait until this server's state is as fresh as the options ask."""
    if not is_fresh(node, options):
        await confirm(node, consistent=options.consistent)


async def confirm(node: NodeView, *, consistent: bool = False) -> None:
    """Wait until this server's state is as new as that of the leader at the time of this call."""
    answer = await node.leader.execute(Caller(), ReadIndex(consistent=consistent))
    await reached(node, answer.index)


def bundle_exists(state: CAState, _leadership: Leadership) -> bool:
    """Select whether the CA has an active root."""
    return state.active_root is not None


async def reached(node: NodeView, index: int) -> None:
    """Wait until this server has applied ``index``; Unavailable after a timeout."""
    if node.log.state.index < index:
        try:
            await within(node.clock, APPLY_DEADLINE, passed(node.log, applied_index, index - 1))
        except TimeoutError as exc:
            raise Unavailable("this server lags behind the leader; ask another server or use ?stale") from exc


async def initialized(node: NodeView, call: Call) -> CAState:
    """Return ``fresh_state`` with an active root. Reads that are not stale wait for it; NotInitialized after a timeout."""
    state = await fresh_state(node, call)
    if state.active_root is None and not call.options.stale:
        try:
            await within(node.clock, node.settings().rpc_hold_timeout, node.log.changed(bundle_exists, False))
        except TimeoutError as exc:
            raise NotInitialized.yet("the CA has no active root yet") from exc
        state = node.log.state
    return state


async def block(node: NodeView, call: Call, index_of: IndexOf, is_same: Callable[[], bool] | None = None) -> bool:
    """Wait until the index passes the caller's, or until the caller's wait ends, then ``refresh``; return whether it waited.

    ``is_same`` says whether the caller has the present answer. While it has, signs of life extend the wait to ``?longest=``.
    """
    options = call.options
    if not options.index or index_of(node.log.state, node.log.leadership) > options.index:
        return False
    with node.blocked.slot():
        call.on_block()
        if (waiter := _waiter(node, call, is_same)) is not None:
            confirming = partial(refresh, node, _DEFAULT)
            with node.signs.sent_to(waiter, node.clock, confirming):
                changed = partial(_changed, node, options, index_of)
                await node.waits.join((index_of, options.index), changed, confirming, waiter.ended)
            return True
        now = node.clock.monotonic()
        end = now + wait_time(options, now)
        key = (index_of, options.index, round(end, 6), options.stale, options.consistent, options.max_stale)
        await node.waits.join(key, partial(_wait, node, options, index_of, end), partial(refresh, node, options))
    return True


def _waiter(node: NodeView, call: Call, is_same: Callable[[], bool] | None) -> Waiter | None:
    """Return None for a query that gets no signs of life. Those that get them share one kind of confirmation."""
    options = call.options
    if is_same is None or call.send_sign is None or options.stale or options.consistent:
        return None
    longest = min(options.seconds("longest"), LONGEST_MAX, _token_lasts(node, call))
    if not PAUSE_MIN <= options.wait < longest:
        return None
    # At a whole second, the end shares the confirmation of the signs, and the logins that follow it share a commit.
    ends_at = math.ceil(node.clock.monotonic() + longest)
    return Waiter(call.send_sign, is_same, options.wait, ends_at, asyncio.get_running_loop().create_future())


def _token_lasts(node: NodeView, call: Call) -> float:
    """Return the seconds until the caller's token expires. A longer wait would hide that an agent can get no more leaves."""
    with suppress(Unavailable):  # tokens cannot be checked, which does not matter while ACLs are off
        if (token := node.gate.token(Caller(call.options.token))) and token.expires_at is not None:
            return token.expires_at - node.gate.now()
    return math.inf


async def _wait(node: NodeView, options: Options, index_of: IndexOf, end: float) -> None:
    with suppress(TimeoutError):
        async with node.clock.timeout(end - node.clock.monotonic()):
            await _changed(node, options, index_of)


async def _changed(node: NodeView, options: Options, index_of: IndexOf) -> None:
    async with _watched(node, options):
        await passed(node.log, index_of, options.index)


def with_servers(node: NodeView, options: Options, index_of: IndexOf) -> IndexOf:
    """Return ``index_of``, but another CA of HTTPS ends the wait, too. With ``?servers=INDEX``, so does another list."""
    seen, leadership = options.flags.get("servers"), node.log.leadership
    index_of = _while_held(index_of, leadership.own_keys)
    present = leadership.list_index
    return index_of if seen is None else _while_listed(index_of, present if seen == str(present) else None)


@cache  # queries with the same selector share the work of waiting
def _while_listed(index_of: IndexOf, list_index: int | None) -> IndexOf:
    return lambda state, leadership: index_of(state, leadership) if leadership.list_index == list_index else 1 << 64


@cache
def _while_held(index_of: IndexOf, keys: tuple[str, ...]) -> IndexOf:
    return lambda state, leadership: index_of(state, leadership) if leadership.own_keys == keys else 1 << 64


def confirmed(handler: Handler) -> Handler:
    """Give the guarantees of ``block`` to a handler that waits by itself for something that only the leader creates."""

    @wraps(handler)
    async def confirming(node: NodeView, call: Call) -> Reply:
        if not call.options.index:
            return await handler(node, call)
        async with _watched(node, call.options):
            reply = await handler(node, call)
        state = node.log.state
        if int(reply.headers["X-Consul-Index"]) > call.options.index or await fresh_state(node, call) is state:
            return reply
        return await handler(node, replace(call, options=replace(call.options, index=0)))

    return confirming


def _watched(node: NodeView, options: Options) -> AbstractAsyncContextManager[None]:
    return nullcontext() if options.stale else node.leader_watch.guard(node.clock, partial(confirm, node))


def wait_time(options: Options, now: float) -> float:
    """Return how many seconds a blocking query waits from ``now`` (monotonic).

    A wait is extended a little, so that many queries end together and share one timer and one confirmation.
    """
    wait = min(options.wait, WAIT_MAX) if options.wait > 0 else WAIT_DEFAULT
    return wait + next((-(now + wait) % step for step in _WAIT_STEPS if wait >= _STEPS_MIN * step), 0.0)


def metadata(node: NodeView, index: int, *, stale: bool = True) -> dict[str, str]:
    """Return the X-Consul headers; with a leader, an answer that is not ``stale`` shows no time since the last contact."""
    is_known = node.log.leadership.leader is not None and not _frozen_for(node)
    contact = min(_last_contact(node), CONTACT_MAX) if stale or not is_known else 0.0
    return {
        "X-Consul-Index": str(max(1, index)),
        "X-Consul-Knownleader": "true" if is_known else "false",
        "X-Consul-Lastcontact": str(int(contact * 1000)),
    }


def shared[Key](node: NodeView, state: CAState, key: Key, build: Callable[[NodeView, CAState, Key], Reply]) -> Reply:
    """Return a shared reply that has ``metadata``. While the log hangs, that depends on the time, so it is not shared."""
    return build(node, state, key) if _frozen_for(node) else node.replies.get(node, state, key, build)


def _last_contact(node: NodeView) -> float:
    return node.log.leadership.last_contact + _frozen_for(node)


def _frozen_for(node: NodeView) -> float:
    return node.log.leadership.frozen_for(node.clock.monotonic())
