"""The limits of the facts that the leader stores about holders, and which records it may ignore."""

import pytest
from msgspec.structs import replace

from caserver.server.holders.contacts import ContactRecord
from caserver.server.holders.exemptions import Exempted
from caserver.server.holders.failures import FAILURES_MAX, failure_changes
from caserver.server.holders.reported import Note, NotedReport
from caserver.server.replication.log import in_parts
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import read

NOW = 1000
FAILED = NotedReport(
    "web", "host a at 192.0.2.1", "0" * 16, 9000, (), (), True, "NotLoaded", 0, False, False, 900, 900.0
)


def changes(stored, *reports, now=NOW):
    return failure_changes(stored, reports, [], now=now, last_expiry=now + 9000)


@pytest.mark.parametrize("members", [{"is_transient": True}, {"not_after": NOW}])
def test_a_failure_without_a_lasting_program_is_not_stored(members):
    assert not changes({}, replace(FAILED, **members))


@pytest.mark.parametrize(
    ("at", "now", "ends"), [(901, NOW, True), (899, NOW, False), (899, 898, False), (800, 800, True)]
)
def test_a_repair_at_any_address_ends_a_failure_that_is_earlier_or_in_the_future(at, now, ends):
    repaired = replace(FAILED, holder="host a at 192.0.2.2", obstacle="", at=at)

    assert [*changes(changes({}, FAILED), repaired, now=now).values()] == [None] * ends


def test_a_clock_that_is_far_ahead_erases_no_failure():
    assert not changes(changes({}, FAILED), FAILED, now=FAILED.not_after + 1)


def test_a_repeated_refusal_changes_nothing():
    refusal = replace(FAILED, obstacle="NoLeaf", note=Note.NO_LEAF)

    assert not changes(changes({}, refusal), replace(refusal, at=1060.0, not_after=1240), now=1060)


@pytest.mark.slow
def test_a_caller_with_many_names_displaces_only_its_own_failures():
    flood = [replace(FAILED, holder=f"token t on name-{number}", at=800.0) for number in range(FAILURES_MAX + 5)]
    stored = changes({}, *flood)

    assert (len(stored), sum(map(len, in_parts(stored.items())))) == (FAILURES_MAX, FAILURES_MAX)
    assert not changes(stored, *(replace(report, at=860.0) for report in flood))
    assert {failure and failure.holder for failure in changes(stored, FAILED).values()} == {None, FAILED.holder}


async def test_only_the_calls_of_an_exempted_holder_need_a_census():
    async with led_fleet() as fleet:
        web = await fleet.checked("web-1")
        db = await fleet.checked("db-1", "db")
        worker = await fleet.reporting(await fleet.token())
        await fleet.stop(web, worker)
        for holder in (await fleet.survey())["Away"]["Named"]:
            read(await fleet.dismiss(name=holder["Holder"]))
        exempted = Exempted.of(fleet.state, await fleet.world.node.receipts.census(fleet.state, always=True))

    def needs_census(account, reporter):
        return exempted.may_have_sent([ContactRecord(f"{account} at 192.0.2.9", reporter, "n1")])

    assert needs_census(f"host {web.id}", "")
    assert needs_census(f"token {worker.id}", worker.reporter)
    assert not needs_census(f"token {worker.id}", "1" * 16)
    assert not needs_census(f"host {db.id}", db.reporter)
