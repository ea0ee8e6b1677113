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
        "only if no server of another cluster has that address, "
        "compare cluster_secret on n1 and n3, put the right one first and keep the other behind it, and restart that server; "
        "if it is another cluster or the secrets are already equal, correct the address of n3 in the `peer` blocks, "
        "or stop the program at that address"
    )


@pytest.mark.parametrize(("stopped", "has_recovery"), [(2, False), (3, True)])
def test_the_recovery_is_offered_if_the_right_secret_would_bring_no_majority(stopped, has_recovery):
    servers = [VOTER, (*DOWN, OTHER_SECRET._replace(peer="n2")), *[DOWN] * stopped, *[VOTER] * (3 - stopped)]

    fault = no_leader([Member(f"n{number}", *server) for number, server in enumerate(servers, 1)])

    assert str(fault.remedy).endswith(RECOVERY) == has_recovery


def test_a_one_way_link_names_both_ends_and_comes_before_a_refusal():
    faults = [
        LinkFault(LinkKind.REFUSED, "n1", "n2"),
        *(LinkFault(LinkKind.OUTBOUND_ONLY, "n1", peer, "10.0.0.1:8300") for peer in ("n3", "n4")),
    ]

    fault = no_leader([Member("n1", *VOTER), *(Member(each.peer, *DOWN, each) for each in faults)])

    assert fault.text == (
        "no leader is known: n2 answers, but n1 refuses it, and each of n3 and n4 runs, but does not connect to n1 at "
        "10.0.0.1:8300; check that the firewalls pass connections from n3 and n4 to 10.0.0.1:8300; "
        "if bind_addr or the own `peer` block of n1 has a wrong address, correct it, and restart that server"
    )


def test_a_server_that_a_majority_accepts_offers_its_secret_but_not_to_another_cluster():
    fault = no_leader([Member("n1", *VOTER), Member("n2", *VOTER), Member("n3", *DOWN, OTHER_SECRET)])

    assert str(fault.remedy).startswith(
        "only if no server of another cluster has that address, copy the cluster_secret of n1"
    )


def test_servers_that_hang_are_not_only_started():
    fault = no_leader([Member("n1", *VOTER), Member("n2", *DOWN), Member("n3", *DOWN, may_hang=True)])

    assert str(fault.remedy).startswith("start n2 and n3, restart a server that hangs, or repair")
