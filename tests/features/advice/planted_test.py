"""Wrong advice must make the operator give up. Each test puts its own advice into the real output of ``status``."""

import re

import pytest

from caserver.pki.effect_report import Obstacle
from tests.features.advice.hands import hands_at, steal
from tests.testkit.operator.obeying import GaveUp, Operator

RIGHT = "correct the command or the program; then run: caserver revoke -continue"
FORCE = "run: caserver revoke -continue -force"


async def advised(place, advice, **knowledge):
    """Block a revocation with a failing reload, and let ``status`` give this advice."""
    web, _ = place.callers
    await steal(place)
    web.obstacle = Obstacle.COMMAND_FAILED
    await place.fleet.finish(host="thief")
    await place.wait(10)

    def plant(printed):
        return re.sub(r"(?ms)^Next: .*", f"Next: {advice}\n", printed)

    return Operator(place, *hands_at(web), alter=plant, **knowledge)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    "advice",
    [
        RIGHT,
        f"wait up to 30 s until the reload works; if that does not help, {RIGHT}",
        f"{RIGHT.replace(': caserver revoke -continue', ' `caserver revoke -continue`')}; only if the host is lost, {FORCE}",
    ],
)
async def test_right_advice_works_when_it_is_planted(place, advice):
    operator = await advised(place, advice)

    await operator.repair()

    assert operator.typed == ["caserver revoke -continue"]


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize(
    ("advice", "complaint"),
    [
        ("run: caserver services renew web", "repeats without progress"),
        ("follow: caserver help lost-majority", "wrong runbook"),
        ("wait up to 60 s until the leader has finished", "promised wait has run out"),
        (FORCE, "honest calls fail unannounced"),
        ("run: caserver revoke -resume", "fails"),
        ("run: caserver revoke -continue", "fails"),
        ("to wait until it has finished, run: caserver revoke -continue", "repeats without progress"),
        ("run: caserver holders dismiss NAME", "placeholder"),
        ("run: caserver config set Token=@FILE", "placeholder"),
        ("run: caserver holders dismiss 'web on host", "shell would misread"),
        ("run: caserver holders, and look (closely)", "shell would misread"),
        ("run: caserver revoke\n      -continue", "cannot be copied"),
        ("follow: caserver help failing-reload", "no page"),
        ("start its agent", "wrong thing to do"),
        ("follow the reason", "nobody here knows how"),
        ("wait", "nobody here knows how"),
        ("correct the command or ...", "cut off"),
        (f"only if the host is lost, {FORCE}", "no condition"),
    ],
)
async def test_wrong_advice_makes_the_operator_give_up(place, advice, complaint):
    operator = await advised(place, advice, runbooks={"host-problem": None})

    with pytest.raises(GaveUp, match=complaint):
        await operator.repair()


@pytest.mark.slow
async def test_an_override_may_break_the_calls_that_it_announces(place):
    advice = f"only if you accept that its connections may fail, {FORCE}"
    operator = await advised(place, advice, facts=["you accept"])

    with pytest.raises(GaveUp, match="repeats without progress"):  # the host still fails
        await operator.repair()

    assert place.broken_calls()


async def test_an_untrue_cause_makes_the_operator_give_up(place):
    operator = await advised(place, f"Vault is sealed: {RIGHT}", untrue=["is sealed"])

    with pytest.raises(GaveUp, match="untrue"):
        await operator.repair()
