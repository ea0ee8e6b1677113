"""The remedy of a cluster without a leader depends on all servers."""

import pytest

from caserver.health.links import LinkFault, LinkKind
from caserver.health.quorum import Member, no_leader

VOTER, DOWN, EMPTY = (True, False), (False, False), (True, True)
OTHER_SECRET = LinkFault(LinkKind.OTHER_SECRET, "n1", "n3")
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
    fault = no_leader([Member(f"n{number}", *server) for number, server in enumerate(servers, 1)])

    assert (fault.remedy and str(fault.remedy)) == remedy


def test_a_server_with_another_secret_is_neither_started_nor_given_up():
    fault = no_leader([Member("n1", *VOTER), Member("n2", *DOWN), Member("n3", *DOWN, OTHER_SECRET)])

    assert fault.text == (
        "no leader is known: n3 answers, but not with the cluster_secret of n1; start n2, or repair the network connection; "
        "then compare cluster_secret on n1 and n3, put the right one first and keep the other behind it, and restart that server; "
        "if the secrets are already equal, correct the address of n3 in the `peer` blocks"
    )


@pytest.mark.parametrize(("stopped", "has_recovery"), [(2, False), (3, True)])
def test_the_recovery_is_offered_if_the_right_secret_would_bring_no_majority(stopped, has_recovery):
    servers = [VOTER, (*DOWN, OTHER_SECRET._replace(peer="n2")), *[DOWN] * stopped, *[VOTER] * (3 - stopped)]

    fault = no_leader([Member(f"n{number}", *server) for number, server in enumerate(servers, 1)])

    assert str(fault.remedy).endswith(RECOVERY) == has_recovery


def test_each_kind_of_link_fault_gets_its_own_step():
    faults = [
        LinkFault(LinkKind.REFUSED, "n1", "n2"),
        LinkFault(LinkKind.INBOUND_ONLY, "n1", "n3", "10.0.0.3:8300"),
    ]

    fault = no_leader([Member("n1", *VOTER), *(Member(each.peer, *DOWN, each) for each in faults)])

    assert fault.text == (
        "no leader is known: n2 answers, but n1 refuses it, and n3 runs, but n1 cannot connect to it at 10.0.0.3:8300; "
        'follow the line "refused a peer" for n2 in the log of n1; '
        "if bind_addr or the own `peer` block of n3 has a wrong address, correct it, and restart that server; "
        "if both are right, let the firewalls pass connections to 10.0.0.3:8300"
    )
