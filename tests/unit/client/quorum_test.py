"""The remedy of a cluster without a leader depends on all servers."""

import pytest

from caserver.health.quorum import Member, no_leader

VOTER, DOWN, EMPTY = (True, False), (False, False), (True, True)
RECOVERY = "to recover the cluster, follow: caserver help lost-majority"


@pytest.mark.parametrize(
    ("servers", "remedy"),
    [
        ((VOTER, VOTER, VOTER), None),
        ((VOTER, VOTER, DOWN), None),
        ((VOTER, VOTER, EMPTY), None),
        ((VOTER, EMPTY, EMPTY), RECOVERY),
        ((DOWN, EMPTY, EMPTY), RECOVERY),
        ((VOTER, VOTER, EMPTY, EMPTY), RECOVERY),
        ((VOTER, VOTER, EMPTY, EMPTY, EMPTY), RECOVERY),
        ((VOTER, DOWN, EMPTY), f"start n2, or repair the network connection; only if it is lost for good, {RECOVERY}"),
        (
            (VOTER, DOWN, DOWN),
            f"start n2 and n3, or repair the network connection; only if they are lost for good, {RECOVERY}",
        ),
        ((EMPTY,), "to start from a backup, follow: caserver help restore"),
    ],
)
def test_the_recovery_comes_first_only_if_no_start_can_bring_a_majority(servers, remedy):
    fault = no_leader("n1", [Member(f"n{number}", *server) for number, server in enumerate(servers, 1)])

    assert (fault.remedy and str(fault.remedy)) == remedy


def test_a_server_with_another_secret_is_neither_started_nor_given_up():
    fault = no_leader("n1", [Member("n1", *VOTER), Member("n2", *DOWN), Member("n3", *DOWN, is_distrusted=True)])

    assert fault.text == (
        "no leader is known: n3 answers, but not with the cluster_secret of n1; start n2, or repair the network connection; "
        "then compare cluster_secret on n1 and n3, put the right one first and keep the other behind it, and restart that server; "
        "if the secrets are already equal, correct the address of n3 in the `peer` blocks"
    )


@pytest.mark.parametrize(("stopped", "has_recovery"), [(2, False), (3, True)])
def test_the_recovery_is_offered_if_the_right_secret_would_bring_no_majority(stopped, has_recovery):
    servers = [VOTER, (*DOWN, True), *[DOWN] * stopped, *[VOTER] * (3 - stopped)]

    fault = no_leader("n1", [Member(f"n{number}", *server) for number, server in enumerate(servers, 1)])

    assert str(fault.remedy).endswith(RECOVERY) == has_recovery
