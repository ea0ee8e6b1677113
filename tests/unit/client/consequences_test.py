"""A finding that follows from another one has the remedy of that cause."""

import pytest

from caserver.health.codes import finding
from caserver.health.consequences import with_causes
from caserver.remedies import outside, run

START = outside("start ca2")


@pytest.mark.parametrize("is_led", [False, True])
@pytest.mark.parametrize(
    ("code", "own", "follows"),
    [("BackupOverdue", None, True), ("RootDistrusted", run("roots withdraw aa"), True), ("AuditFailed", None, False)],
)
def test_without_a_leader_a_remedy_that_needs_one_is_the_way_to_a_leader(code, own, follows, is_led):
    checks = [finding(code, "CA", "", own), finding("NoLeader", "CA", "", START)]

    first, _ = with_causes(checks, is_led=is_led)

    assert (first.remedy == str(START)) == (follows and not is_led)


def test_a_remedy_passes_through_several_consequences():
    checks = [finding(code, "CA", "") for code in ("ChainsRejected", "CANotInitialized", "NoLeader")]

    found = with_causes([*checks, finding("NotFounded", "CA", "", START)])

    assert {check.remedy for check in found} == {str(START)}
