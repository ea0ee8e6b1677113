"""Clients after a restore that lost their root."""

import pytest

from caserver.client.model.roots import LATE_STEP, STEP
from caserver.client.state_file import read_state, write_state
from caserver.client.trust import fingerprint
from tests.testkit.client.feeds import HOUR, advance, feeding, leaves, replaced
from tests.testkit.doubles.fake_ca import ROOTS, SIGN, FakeCA, Refusal
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.processes.cluster import wait_for

WITHDRAWN, RESTORED = "X-Caserver-Withdrawn", "X-Caserver-Restored"


@pytest.fixture
def ca():
    found = FakeCA(ManualClock(), origin="ours")
    found.window, found.headers = 0, {WITHDRAWN: "", RESTORED: "0"}
    return found


def restore(ca, roots=None):
    """Go back to ``roots``; by default to one that no client trusts any more."""
    with ca.changed:
        ca.rotate(keep=False)
        ca.roots, ca.headers[RESTORED] = roots or ca.roots, str(ca.index)


def later(ca, feed, seconds=0):
    """Return the identities when the feed has read the roots after some time."""
    advance(ca, seconds)
    ca.await_request(f"index={ca.index}")
    return feed.identities


def saved(identities, tmp_path):
    write_state(tmp_path / "state", identities)
    return read_state(tmp_path / "state")


def test_a_lost_root_is_trusted_until_all_clients_have_new_leaves(ca):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        restore(ca)
        assert len(later(ca, feed).bundle.roots) == 2
        advance(ca, STEP)
        assert replaced(feed, before).leaves["web"].not_before == before.leaves["web"].not_before + STEP
        assert later(ca, feed, STEP - 1).bundle.accepts(before.leaves["web"])
        assert not later(ca, feed, 1).bundle.accepts(before.leaves["web"])


def test_a_lost_root_stays_while_the_restored_servers_do_not_sign(ca):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.refusals[SIGN] = Refusal(500, "Vault is sealed")
        restore(ca)
        later(ca, feed)
        assert later(ca, feed, HOUR).bundle.accepts(before.leaves["web"])
        assert later(ca, feed, 72 * HOUR).bundle.roots.count(before.bundle.roots[0]) == 0


@pytest.mark.parametrize("which", [0, 1], ids=["lost root", "restored root"])
def test_a_withdrawal_ends_the_handover_also_without_new_leaves(ca, which):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.refusals[SIGN] = Refusal(403, "ACL not found")
        restore(ca)
        root = sorted(later(ca, feed).bundle.roots, key=lambda each: each not in before.bundle.roots)[which]
        with ca.changed:
            ca.headers[WITHDRAWN] = fingerprint(root)[:8]
            ca.rotate("ec-521", keep=False)
        assert len(later(ca, feed).bundle.roots) == 1
        assert not feed.identities.bundle.accepts(before.leaves["web"])


def test_a_withdrawal_from_before_the_upgrade_gets_no_delay(ca):
    """The cluster does not name such a root. Its only restore is older."""
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        restore(ca, ca.roots)
        later(ca, feed)
        ca.rotate(keep=False)
        assert not later(ca, feed).bundle.accepts(before.leaves["web"])


def test_a_client_that_starts_after_the_restore_waits_only_for_those_with_a_healthy_server(ca, tmp_path):
    """The restore may be an hour ago, or a second."""
    ca.window = 30
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    restore(ca)
    ca.refusals[ROOTS] = Refusal(502, "the network is not up yet")
    with feeding(ca, "web", start_with=saved(before, tmp_path)) as feed:
        wait_for("a failed attempt", lambda: feed.problem("web") or None)
        ca.refusals.clear()
        later(ca, feed)
        assert later(ca, feed, LATE_STEP - 1).leaves == before.leaves
        advance(ca, 1)
        assert replaced(feed, before).bundle.accepts(before.leaves["web"])


def test_the_handover_continues_over_reloads_and_restarts(ca, tmp_path):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    restore(ca)
    with feeding(ca, "web", start_with=before) as feed:
        waiting = later(ca, feed)
    with feeding(ca, "web", start_with=saved(waiting, tmp_path)) as feed:
        assert later(ca, feed, STEP - 1).leaves == before.leaves
        advance(ca, 1)
        moved = replaced(feed, before)
    with feeding(ca, "web", start_with=saved(moved, tmp_path)) as feed:
        assert later(ca, feed).bundle.accepts(before.leaves["web"])


def test_a_restore_during_a_rotation_without_cross_signing(ca):
    """All clients still trust the restored root, so nobody waits."""
    ca.window = 10_000
    with feeding(ca, "db") as unmoved:
        leaves(unmoved, "db")
        with ca.changed:
            ca.rotate()
            ca.roots[-1].intermediates = []
        later(ca, unmoved)
        with feeding(ca, "web") as moved:
            before = leaves(moved, "web")
            restore(ca, ca.roots[:1])
            replaced(moved, before)
        assert later(ca, unmoved).bundle.accepts(before.leaves["web"])


def test_a_resumed_machine_waits_only_briefly(ca):
    here = ManualClock()
    with feeding(ca, "web", clock=here) as feed:
        before = leaves(feed, "web")
        with ca.changed:
            ca.clock.jump(HOUR)
            here.set_wall(HOUR)
            restore(ca)
        later(ca, feed)
        here.jump(LATE_STEP)
        advance(ca, LATE_STEP)
        assert replaced(feed, before).bundle.accepts(before.leaves["web"])


def test_a_client_waits_also_if_it_misses_the_distrust_of_a_restored_root(ca):
    """The new cluster lacks a withdrawal of the old one, and has withdrawn a root that the client never saw."""
    ca.headers[WITHDRAWN] = "0000aaaa"
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        with ca.changed:
            restore(ca)
            ca.headers |= {WITHDRAWN: "0000bbbb", RESTORED: "5"}
        later(ca, feed)
        assert later(ca, feed, STEP - 1).leaves == before.leaves
        assert feed.identities.bundle.accepts(before.leaves["web"])


def recover_from_an_old_backup(ca):
    """The operator may have withdrawn twice, because the lost root is compromised, too."""
    with ca.changed:
        restore(ca)
        ca.headers |= {WITHDRAWN: "0000bbbb,0000dddd", RESTORED: "5"}
        ca.refusals[SIGN] = Refusal(403, "the host is newer than the backup")


def test_a_client_that_missed_withdrawals_drops_the_lost_root_also_without_a_new_leaf(ca):
    ca.headers[WITHDRAWN] = "0000aaaa"
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        recover_from_an_old_backup(ca)
        later(ca, feed)
        assert not later(ca, feed, 2 * STEP).bundle.accepts(before.leaves["web"])


@pytest.mark.parametrize(("delay", "is_trusted"), [(1, True), (HOUR, False)])
def test_a_client_that_starts_after_withdrawals_keeps_the_lost_root_only_while_others_move(
    ca, tmp_path, delay, is_trusted
):
    ca.headers[WITHDRAWN] = "0000aaaa"
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    recover_from_an_old_backup(ca)
    ca.clock.jump(delay)
    with feeding(ca, "web", start_with=saved(before, tmp_path)) as feed:
        assert later(ca, feed).bundle.accepts(before.leaves["web"]) == is_trusted


def test_a_lost_root_stays_for_a_leaf_that_outlives_its_cross_signature(ca):
    backup = [*ca.roots]
    ca.rotate()
    ca.clock.jump(6.5 * 24 * HOUR)  # the cross-signature lasts seven days
    with feeding(ca, "web") as feed:
        lost = set(leaves(feed, "web").bundle.roots)
        ca.refusals[SIGN] = Refusal(500, "Vault is sealed")
        restore(ca, backup)
        later(ca, feed)
        assert set(later(ca, feed, 24 * HOUR).bundle.roots) == lost


def test_a_start_from_files_replaces_a_leaf_of_the_former_root_at_once(ca, tmp_path):
    """A short program would never reach its point of the window."""
    ca.window = 10_000
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    ca.rotate()
    with feeding(ca, "web", start_with=saved(before, tmp_path)) as feed:
        feed.catch_up(20)
        assert feed.identities.leaves != before.leaves


def test_the_same_roots_keep_their_order(ca):
    """Otherwise every service would reload."""
    ca.rotate("ec-521")
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        restore(ca, ca.roots[1:])
        assert later(ca, feed).bundle == before.bundle
