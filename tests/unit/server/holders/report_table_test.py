"""The table of reports is bounded, and a caller that makes up reports displaces only its own."""

import pytest

from caserver.server.holders.report_table import ACCOUNT_MAX, REPORTERS_MAX, ReportTable
from caserver.server.holders.reported import Reported
from tests.testkit.doubles.fakes import ManualClock


def reported(holder, at, *, not_after=2**40, reporter="a"):
    return Reported("web", holder, reporter, not_after, (), (), True, "", 0, False, False, 0, at)


def test_made_up_names_and_reporters_displace_no_other_caller():
    table, honest = ReportTable(ManualClock(), most=100), [reported(f"host {number} at ::1", 0) for number in range(20)]
    lies = [reported(f"token liar on name-{number % 7}", number, reporter=str(number)) for number in range(1000)]

    for number, each in enumerate([*honest, *lies], 1):
        table.add(each, number)

    assert (set(honest) <= set(table), len([*table]) <= 100, lies[-1] in set(table)) == (True, True, True)


def test_replaced_and_expired_reports_need_no_room():
    table = ReportTable(ManualClock(), most=10)
    table.add(reported("host gone at ::1", 0, not_after=1), 1)

    for number in range(2, 100):
        table.add(reported("host a at ::1", number), number)

    assert [each.at for each in table] == [99]
    assert [number for number, each in table.after(0, 100) if table.is_current(number, each)] == [99]
    assert [table.is_newer(reported("host a at ::1", at)) for at in (99, 100)] == [False, True]


@pytest.mark.slow
def test_one_account_and_one_holder_have_limits_in_a_table_with_room():
    table = ReportTable(ManualClock())
    processes = [reported("host a at ::1", number, reporter=str(number)) for number in range(1000)]
    names = [reported(f"token liar on name-{number}", number) for number in range(3 * ACCOUNT_MAX)]

    for number, each in enumerate([*processes, *names], 1):
        table.add(each, number)

    assert table.of("host a at ::1", "web") == processes[-REPORTERS_MAX:]
    assert len([*table]) < 2.1 * ACCOUNT_MAX
