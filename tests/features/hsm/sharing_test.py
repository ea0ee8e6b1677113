"""Turns for logins, and the time that a job gets while a key is made."""

import asyncio
import math
from pathlib import Path
from types import SimpleNamespace

import pytest

from caserver.errors import NotLeader, ProviderUnavailable
from caserver.server.authority.device_sharing import DeviceSharing
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Refuser, Result, Sign
from caserver.server.providers.pkcs11.pin import Pin
from caserver.server.providers.pkcs11.timeouts import Timeouts
from caserver.server.raft.ports import Leadership
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy

NAMES = ("n1", "n2", "n3")


async def logins(*, level=4, delays=(0, 0, 0), down=(), takes=None, is_new_pin=True):
    """Let each server log in once; return name, start and the servers whose refusals it knew."""
    clock, servers, refusals, begun = ManualClock(), {}, {}, []

    async def ask(name, request):
        if name in down:
            raise NotLeader("no connection")
        await clock.sleep(0.01)
        answer = await servers[name].answer(None, request)
        await clock.sleep(0.01)
        return answer

    async def log_in(name, delay):
        async def refusal():
            return refusals.get(name, b"")

        peers = {other: not is_new_pin for other in NAMES if other != name}  # after a start, none is connected
        log = SimpleNamespace(
            state=SimpleNamespace(level=level), leadership=Leadership(name, "n2", 1, name == "n2", peers=peers)
        )
        device = SimpleNamespace(refusal=refusal, key_made_ago=math.inf)
        servers[name] = DeviceSharing(log, device, ask=ask, clock=clock)
        await clock.sleep(delay)
        async with servers[name].login_turn(5, is_new_pin=is_new_pin) as known:
            begun.append((name, clock.monotonic() - start, sorted(known)))
            await clock.sleep((takes or {}).get(name, 0.3))
            refusals[name] = b"wrong"

    start = clock.monotonic()
    work = asyncio.gather(*(log_in(name, delay) for name, delay in zip(NAMES, delays, strict=True) if name not in down))
    while not work.done():
        await clock.advance(0.5)
    work.result()
    return begun


@pytest.mark.parametrize("delays", [(0, 0, 0), (0.015, 0.005, 0), (0.1, 0.025, 0), (0, 0.32, 0.31)])
async def test_each_server_knows_the_results_of_all_earlier_logins(delays):
    begun = await logins(delays=delays)

    assert [known for _, _, known in begun] == [sorted(name for name, _, _ in begun[:at]) for at in range(3)]


async def test_a_server_that_is_down_or_hangs_in_its_login_blocks_no_other_for_long():
    (_, (name, at, _)) = await logins(down=["n3"], takes={"n1": 15})

    assert (name, round(at)) == ("n2", 5)


async def test_only_the_leader_with_a_pin_that_has_worked_does_not_wait_for_a_slow_login():
    begun = await logins(delays=(0, 0.1, 0.1), takes={"n1": 4}, is_new_pin=False)

    assert [(name, round(at), known) for name, at, known in begun] == [
        ("n1", 0, []),
        ("n2", 2, []),
        ("n3", 4, ["n1", "n2"]),
    ]


@pytest.mark.slow
def test_the_refusal_of_another_server_bars_only_that_pin():
    first, second = (Pin(DeviceSettings(Path(), "mesh", Path()), None, SeededEntropy(1)) for _ in range(2))
    with pytest.raises(ProviderUnavailable):
        first.note(first.login("old", {}), Result(problem="wrong PIN", refuser=Refuser()))

    found = [second.login(pin, {"n1": first.refusal()}).refusers for pin in ("old", "new")]

    assert found == [(Refuser(server="n1"),), ()]


async def test_below_level_4_the_leader_logs_in_first_and_the_others_follow_by_name():
    assert [(name, round(at)) for name, at, _ in await logins(level=3)] == [("n2", 0), ("n1", 3), ("n3", 6)]


@pytest.mark.parametrize(("key_until", "fails_at"), [(-10, 3), (7, 12), (math.inf, 45)])
async def test_a_signature_gets_its_whole_time_after_the_key_of_another_server(key_until, fails_at):
    clock = ManualClock()
    start = clock.monotonic()

    async def others_made_key(seconds):
        return clock.monotonic() - start - key_until < seconds

    timeouts = Timeouts(DeviceSettings(Path(), "mesh", Path()), clock, others_made_key)
    answer = asyncio.ensure_future(timeouts.answer(Sign("", b"", "", b""), asyncio.Event().wait))
    while not answer.done():
        await clock.advance(3)

    assert (type(answer.exception()), round(clock.monotonic() - start)) == (ProviderUnavailable, fails_at)


async def test_a_signature_waits_while_the_device_signs_with_another_key():
    clock = ManualClock()
    timeouts = Timeouts(DeviceSettings(Path(), "mesh", Path()), clock, lambda _: asyncio.sleep(0, False))
    waiting = asyncio.ensure_future(timeouts.answer(Sign("new", b"", "", b""), asyncio.Event().wait))
    for _ in range(5):
        await clock.advance(2)
        await timeouts.answer(Sign("old", b"", "", b""), lambda: asyncio.sleep(0))

    assert not waiting.done()
    await clock.advance(6)
    assert isinstance(waiting.exception(), ProviderUnavailable)
