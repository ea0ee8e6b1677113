"""A link counts as one-way only when the evidence has lasted, and shows that the peer runs."""

import pytest

from caserver.health.links import LinkKind
from tests.testkit.rigs.raftlab import Lab, address_of


@pytest.fixture
def lab():
    lab = Lab("ABC")
    lab.elect("A")
    lab.run(40, step=0.05)
    return lab


def fault_of_c(lab):
    return lab["A"].engine.leadership().link_faults.get("C")


def note(lab, kind):
    lab["A"].engine.members.addresses.note_link("C", kind)


def test_a_peer_gets_some_seconds_to_dial_back(lab):
    note(lab, LinkKind.OUTBOUND_ONLY)

    lab.run(3.9, step=0.05)
    assert (fault_of_c(lab), lab["A"].engine.status().peers["C"].connected) == (None, True)

    lab.run(1.3, step=0.05)
    assert (fault_of_c(lab).address, lab["A"].engine.status().peers["C"].connected) == (str(address_of("A")), False)


def test_a_peer_that_hangs_does_not_count_as_running(lab):
    note(lab, LinkKind.INBOUND_ONLY)
    assert fault_of_c(lab).address == str(address_of("C"))

    lab.crash("C")
    lab.run(3.2, step=0.05)

    assert fault_of_c(lab) is None


def test_the_age_is_that_of_the_fault_and_not_that_of_the_link(lab):
    for _ in range(2):
        note(lab, LinkKind.OTHER_SECRET)
        lab.run(5, step=0.05)
        assert 3.9 < fault_of_c(lab).lasted < 5.1

        note(lab, None)
        lab.run(1.1, step=0.05)


def test_after_a_repair_the_peer_gets_its_time_to_dial_back(lab):
    note(lab, LinkKind.OTHER_SECRET)
    lab.run(10, step=0.05)

    note(lab, LinkKind.OUTBOUND_ONLY)

    assert fault_of_c(lab) is None


def break_link(lab):
    lab.unlink("A", "C")
    lab.run(1, step=0.05)
    lab.link("A", "C")
    lab.run(1, step=0.05)


def unstable(lab):
    return [lab[name].engine.leadership().unstable for name in "ABC"]


def test_a_link_is_unstable_from_its_third_break_until_two_minutes_after_the_first(lab):
    for _ in range(3):
        assert unstable(lab) == [(), (), ()]
        break_link(lab)

    lab.run(113, step=0.1)
    assert unstable(lab) == [("C",), (), ("A",)]

    lab.run(2, step=0.1)
    assert unstable(lab) == [(), (), ()]


def test_restarts_make_no_link_unstable(lab):
    for _ in range(3):
        lab.start("C", lab.crash("C"))
        lab.link_all()
        lab.run(2, step=0.05)

    assert unstable(lab) == [(), (), ()]
