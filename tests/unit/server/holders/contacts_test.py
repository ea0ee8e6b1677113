"""The table of contacts is bounded, and a contact lapses only while its server listens."""

from itertools import count

from caserver.server.daemon.supervision import Supervisor
from caserver.server.holders.contacts import LINGER, ContactRecord, ContactTable, OwnContacts
from tests.testkit.doubles.fakes import ManualClock


def test_a_caller_with_many_names_or_services_displaces_only_its_own_records():
    table = ContactTable(most=100)
    honest = ContactRecord("token a at ::1", "1", "n1", at=1.0)
    expired = ContactRecord("token b at ::1", "2", "n1", left_at=5)
    orphaned = ContactRecord("token d at ::1", "1", "n1", "a stopped server", at=0.5)
    flood = [ContactRecord(f"token c on {name}", "1", "n1", at=2.0, services=("x",) * 9) for name in range(500)]

    for number, record in enumerate([honest, expired, orphaned, *flood], 1):
        table.add(record, number, expired_at=5)

    assert (honest in table, expired in table or orphaned in table, len([*table]) <= 11) == (True, False, True)
    assert table.reporters == {"1"}


def test_only_the_latest_record_of_a_contact_is_passed_on():
    table = ContactTable()
    for number, reporter in enumerate("abcb", 1):
        table.add(ContactRecord("host a", reporter, "n1"), number, expired_at=0)

    assert [[number for number, _ in table.after(after, 2)] for after in (0, 1, 4)] == [[1, 3], [3, 4], []]


async def test_a_server_that_has_stalled_does_not_take_its_hosts_for_away():
    clock = ManualClock()
    table = ContactTable()
    numbers = count(1)

    def write(record):
        table.add(record, next(numbers), expired_at=0)

    contacts = OwnContacts(table, server="n1", process="p", write=write, next_time=clock.monotonic, clock=clock)
    async with Supervisor().running("contacts", contacts.run):
        contacts.note_call("host a", "1")
        ended_at = int(clock.now().timestamp())
        await clock.advance(2)

        clock.jump(3 * LINGER)
        contacts.close_lapsed()  # as a census does, before the timer has fired
        await clock.advance(LINGER - 4)
        assert [record.left_at for record in table] == [0]

        await clock.advance(2)
        assert [record.left_at for record in table] == [ended_at]
