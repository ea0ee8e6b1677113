"""Which holders a wait and its result name."""

import pytest

from caserver.cli.ca.holder_texts import left_out
from caserver.cli.ca.holders import Progress


def holder(name, reason="", **members):
    return {"Service": "web", "Holder": name, "Reason": reason, **members}


@pytest.mark.parametrize(("total", "is_cut"), [(20, False), (21, True)])
def test_a_result_that_cuts_a_list_names_the_command_for_longer_lists(total, is_cut):
    skipped, unverified = (
        {"Total": count, "Vanished": 0, "Named": [holder(f"host web-{number}") for number in range(count)]}
        for count in (total, 1)
    )

    paragraphs = left_out("Title", skipped, None, unverified)

    assert (paragraphs[-1] == "For the whole list, run: caserver holders") == is_cut


@pytest.mark.parametrize(
    ("moving", "unnamed", "expected"),
    [(0, 0, []), (1, 0, ["healthy"]), (2, 0, ["healthy", "soon"]), (51, 50, ["healthy"])],
)
def test_force_awaits_only_the_named_holders_that_are_moving(moving, unnamed, expected):
    named = [
        holder("failing", "WriteFailed", IsFailing=True),
        holder("away", "Loading", AwaySince="2026-11-23T11:00:00Z"),
        holder("late", "RestartDue", DueAt="2026-11-23T13:00:00Z"),
        holder("soon", "RestartDue", DueAt="2026-11-23T12:00:30Z"),
        holder("healthy", "Moving"),
    ]

    forced = Progress({"Moving": moving}, len(named) + unnamed, 0, moving, named).when_forced()

    assert [each["Holder"] for each in forced.named] == expected
