"""``revoke`` and ``rotate -wait`` name each partner that they count, and say what to do."""

import sys

import pytest

from caserver.cli.printers import progress
from tests.testkit.api.holder_reports import add_file_partner
from tests.testkit.api.partners import ROUND_TRIP
from tests.testkit.api.revoking import read
from tests.testkit.cli import at_leader, with_partners
from tests.testkit.cli.narration import PLAIN, follow

net, world, run = with_partners.net, with_partners.world, at_leader.run


@pytest.fixture
def us(net):
    return net.hosts["us.test"]


async def add_caserver(net, us):
    eu = await net.cluster("eu", config={"trust_domain": "eu.example"})
    read(await us.add(eu))
    read(await eu.add(us))
    await net.clock.advance(ROUND_TRIP)


async def test_a_rotation_names_the_partner_that_it_waits_for_and_that_cannot_report(net, us, run):
    await add_caserver(net, us)
    await us.agent("web-1")
    net.cut.add("us.test")
    await us.do("rotate")
    assert "waiting for 1 holder and the partner eu.example" in " ".join((await run("status", None)).split())
    net.cut.clear()

    await us.in_thread(lambda call, pause: follow(lambda: call(us.survey()), us.told.append, pause, printer=PLAIN))

    assert "(1 checked); no report comes from partner eu.example.\n" in us.told[-1]
    assert "Ask the operator of each partner" in us.told[-1]


@pytest.mark.slow
async def test_a_revocation_names_the_partner_in_each_wait(net, us, capsys):
    await add_caserver(net, us)
    await us.agent("web-1")
    await us.agent("web-2")

    with progress.shown_on(sys.stdout):
        await us.revoke({"host": "web-1"})

    waits = capsys.readouterr().out
    assert "Waiting for 1 holder to get the new trust bundle" not in waits
    assert "Waiting for the partner eu.example to get the new trust bundle" in waits
    assert "the partner eu.example cannot report" in waits


@pytest.mark.slow
async def test_a_revocation_asks_for_the_file_of_a_partner_and_names_it_in_the_result(us, run):
    await add_file_partner(us)
    await us.agent("web-1")

    await us.revoke({"service": "web"})

    assert [
        each for each in us.told if each.startswith("Waiting for partner eu.example: it has our bundle as a file; give")
    ]
    assert read(await us.ask({}))["UnablePartners"] == []
    assert [each["Partner"] for each in read(await us.ask({}))["Behind"]] == ["eu.example"]
    await us.revoke({"delivered": "eu.example"})
    assert "no report comes from partner eu.example.\n" in await run(
        "revoke -continue -settle=0s -delivered=eu.example"
    )


@pytest.mark.slow
async def test_a_wait_asks_once_for_the_file_of_a_partner(us):
    await add_file_partner(us)
    await us.agent("web-1")

    await us.revoke({"service": "web"})

    assert "".join(us.told).count("it has our bundle as a file") == 1


async def test_a_partner_that_does_not_trust_us_is_not_named(net, us):
    read(await us.add(await net.cluster("eu", config={"trust_domain": "eu.example"})))
    await net.clock.advance(ROUND_TRIP)

    assert (await us.survey())["UnablePartners"] == []


@pytest.mark.slow
async def test_a_rotation_does_not_say_that_a_partner_gets_leaves(net, us, capsys):
    await add_caserver(net, us)
    net.cut.add("us.test")
    await us.do("rotate")

    with progress.shown_on(sys.stdout):
        await us.in_thread(lambda call, pause: follow(lambda: call(us.survey()), us.told.append, pause, printer=PLAIN))

    assert "Waiting for the partner eu.example to get the new root" in capsys.readouterr().out
    assert "check that its servers run" in us.told[-1]
