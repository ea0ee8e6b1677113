"""Effects and refusals of every other command."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    BeginChange,
    Command,
    EndCleanup,
    ExpireLeaves,
    Initialize,
    PruneRoots,
    RecordSerials,
    Reseal,
    SetConfiguration,
    SetIntermediate,
)
from caserver.server.state.stored.model import (
    HOUR,
    REQUEST_IDS_KEPT,
    REQUEST_IDS_MIN,
    CAState,
    Effective,
    Index,
    RequestRecord,
    RootID,
)
from caserver.server.state.stored.results import Applied, Reason, Refused
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.builders.states import (
    CLUSTER_ID,
    DAY,
    HMAC_KEY,
    NOW,
    ROOT_IDS,
    YEARS,
    applied,
    bootstrapped,
    initialized,
    issue,
    new_root,
    restores,
    rotated,
    stored,
)

OLD, NEW, THIRD = map(RootID, ROOT_IDS)


def refused(state: CAState, command: Command) -> Refused:
    after, result = apply(state, command)

    assert after is state
    assert isinstance(result, Refused)
    return result


def begin(state: CAState, request_id: str = "r1", **changes: Any) -> BeginChange:
    assert state.configuration is not None
    command = BeginChange(request_id, NOW, state.configuration.modify_index, state.ca_epoch, stored())
    return replace(command, **changes)


def renewing(state: CAState, **changes: Any) -> CAState:
    """Return the state with an announced renewal of the active root."""
    assert state.configuration is not None
    return applied(state, begin(state, "r1", **{"configuration": state.configuration.stored, "renew": True, **changes}))


def renewal(state: CAState, backend: tuple[tuple[str, str], ...] = ()) -> SetIntermediate:
    assert state.active_root is not None
    return SetIntermediate("r1", NOW, state.ca_epoch, state.active_root.id, ("PEM",), "cc:dd", NOW + 10, backend)


def configure(state: CAState, request_id: str = "r1", **changes: Any) -> SetConfiguration:
    assert state.configuration is not None
    command = SetConfiguration(
        request_id, NOW, state.configuration.modify_index, state.ca_epoch, stored(given='{"a":1}')
    )
    return replace(command, **changes)


def secrets_in(state: CAState) -> set[bytes]:
    return {bytes(value) for value in sealed_values(state).values()}


class TestBootstrap:
    def test_sets_the_cluster_id_and_the_configuration(self):
        state = bootstrapped()

        assert (state.trust_domain, state.index, state.roots_index) == (f"{CLUSTER_ID}.consul", 1, 1)
        assert state.configuration is not None
        assert (state.configuration.create_index, state.configuration.modify_index) == (1, 1)

    def test_is_refused_the_second_time(self):
        result = refused(bootstrapped(), Initialize(NOW, "another", stored(), HMAC_KEY))

        assert (result.reason, result.detail) == (Reason.ALREADY_INITIALIZED, f"the cluster id is {CLUSTER_ID}")

    def test_needs_a_cluster_id(self):
        assert refused(CAState(), Initialize(NOW, "", stored(), HMAC_KEY)).reason == Reason.INVALID


class TestChange:
    def test_is_in_progress_until_it_is_activated(self):
        state = initialized()
        begun = applied(state, begin(state, "r1"))

        assert begun.change is not None
        assert (begun.change.request_id, begun.change.epoch) == ("r1", state.ca_epoch + 1)
        assert begun.roots == state.roots
        assert begun.configuration == state.configuration
        assert rotated(state, NEW).change is None

    @pytest.mark.parametrize(
        ("changes", "reason"),
        [
            ({"expect_index": Index(99)}, Reason.STALE_INDEX),
            ({"expect_epoch": 99}, Reason.STALE_EPOCH),
            ({"request_id": ""}, Reason.INVALID),
        ],
    )
    def test_is_refused_if_it_was_decided_on_stale_values(self, changes: dict[str, Any], reason: Reason):
        state = initialized()

        assert refused(state, begin(state, **changes)).reason == reason

    def test_is_refused_if_the_root_to_return_to_was_removed_meanwhile(self):
        state = rotated(initialized(), NEW)

        assert refused(state, begin(state, returns_to=THIRD)).reason == Reason.NO_SUCH_ROOT
        assert applied(state, begin(state, returns_to=OLD)).change is not None

    def test_is_refused_before_the_bootstrap(self):
        command = BeginChange("r1", NOW, Index(0), 0, stored())

        assert refused(CAState(), command).reason == Reason.NOT_INITIALIZED

    def test_blocks_every_other_change(self):
        state = initialized()
        busy = applied(state, begin(state, "r1"))
        root = OLD
        later = NOW + 30 * DAY

        reasons = {
            refused(busy, begin(busy, "r2")).reason,
            refused(busy, begin(busy, "r1")).reason,
            refused(busy, configure(busy, "r3")).reason,
            refused(busy, PruneRoots(later, busy.ca_epoch, (root,))).reason,
        }

        assert reasons == {Reason.CHANGE_IN_PROGRESS}

    def test_does_not_block_leaves(self):
        state = initialized()
        busy = applied(state, begin(state))

        assert applied(busy, issue(busy, "web")).ledger.leaf_count == 1

    def test_abort_ends_it_and_keeps_the_reason(self):
        state = initialized()
        aborted = applied(state, begin(state, "r1"), AbortChange("r1", NOW, "vault is sealed"))

        assert aborted.change is None
        assert aborted.requests["r1"].result == "aborted: vault is sealed"
        assert aborted.roots_index == state.roots_index

    def test_abort_of_another_change_is_refused(self):
        state = initialized()
        busy = applied(state, begin(state, "r1"))

        assert refused(busy, AbortChange("r2", NOW, "")).reason == Reason.NO_SUCH_CHANGE
        assert refused(state, AbortChange("r1", NOW, "")).reason == Reason.NO_SUCH_CHANGE


class TestActivateRoot:
    def test_the_first_root_keeps_the_index_of_the_bootstrap_configuration(self):
        state = initialized()

        assert state.configuration is not None
        assert state.configuration.modify_index == 1
        assert state.active_root is not None
        assert (state.active_root.create_index, state.ca_epoch, state.roots_index) == (3, 1, 3)

    def test_replaces_root_configuration_and_epoch_in_one_step(self):
        before = initialized()
        wanted = stored(given='{"RootCert":"x"}')
        after = rotated(before, NEW, at=NOW + 5, configuration=wanted, cleanup_not_before=NOW + 15)

        old, new = after.root(OLD), after.root(NEW)
        assert old is not None
        assert new is not None
        assert (old.active, old.rotated_out_at, old.create_index) == (False, NOW + 5, 3)
        assert (new.active, new.rotated_out_at, new.create_index) == (True, None, after.index)
        assert {root.modify_index for root in after.roots} == {after.index}
        assert after.configuration is not None
        assert (after.configuration.stored, after.configuration.create_index) == (wanted, 1)
        assert after.configuration.modify_index == after.roots_index == after.index
        assert after.ca_epoch == before.ca_epoch + 1
        assert [(each.root_id, each.not_before, each.epoch) for each in after.cleanups] == [
            (OLD, NOW + 15, before.ca_epoch)
        ]
        assert old.sealed_key is not None

    def test_roots_are_sorted_by_id(self):
        state = rotated(rotated(initialized(), THIRD), NEW)

        assert [root.id for root in state.roots] == [OLD, NEW, THIRD]

    def test_a_rotation_back_keeps_the_leaf_totals_of_the_root(self):
        first = initialized()
        booked = applied(first, issue(first, "web", not_after=NOW + HOUR))
        away = rotated(booked, NEW, cleanup_not_before=NOW + 10)
        back = rotated(away, OLD, at=NOW + 5, cleanup_not_before=NOW + 15, sealed_key=None)

        root = back.active_root
        assert root is not None
        assert (root.id, root.create_index, root.leaf_not_after_max) == (OLD, 3, NOW + HOUR)
        assert root.sealed_key is None  # Vault has the key now
        assert dict(root.live_by_hour) == {(NOW + HOUR) // HOUR: 1}
        assert [(each.root_id, each.epoch) for each in back.cleanups] == [(OLD, 1), (NEW, 2)]
        assert len(back.roots) == 2

    def test_is_refused_without_its_change(self):
        state = initialized()
        busy = applied(state, begin(state, "r1"))

        assert refused(state, ActivateRoot("r1", NOW, 1, new_root(NEW), None)).reason == Reason.NO_SUCH_CHANGE
        assert refused(busy, ActivateRoot("r2", NOW, 1, new_root(NEW), None)).reason == Reason.NO_SUCH_CHANGE
        assert refused(busy, ActivateRoot("r1", NOW, 0, new_root(NEW), None)).reason == Reason.STALE_EPOCH
        assert refused(busy, ActivateRoot("r1", NOW, 1, new_root(""), None)).reason == Reason.INVALID


def with_requests(state: CAState, count: int) -> CAState:
    """Return the state with the request IDs of so many later changes."""
    records = {
        f"later-{number}": RequestRecord(NOW, Index(state.index + number + 1), "configured") for number in range(count)
    }
    return replace(state, index=Index(state.index + count), requests=state.requests.update(records))


class TestRequests:
    def test_a_repeated_id_returns_the_first_record(self):
        state = initialized()
        done = applied(state, configure(state, "r1"))
        result = refused(done, configure(done, "r1"))

        assert result.reason == Reason.DUPLICATE_REQUEST
        assert result.record == done.requests["r1"]
        assert result.detail == f"configured at index {done.index}"

    def test_a_repeated_id_is_refused_for_every_command(self):
        done = rotated(initialized(), NEW)
        name = next(iter(done.requests))

        reasons = {
            refused(done, begin(done, name)).reason,
            refused(done, configure(done, name)).reason,
            refused(done, AbortChange(name, NOW, "")).reason,
            refused(done, ActivateRoot(name, NOW, done.ca_epoch, new_root(), None)).reason,
            refused(done, SetIntermediate(name, NOW, done.ca_epoch, NEW, (), "s", NOW)).reason,
        }

        assert reasons == {Reason.DUPLICATE_REQUEST}

    def test_old_ids_are_removed_after_ten_minutes_if_there_are_many(self):
        done = with_requests(applied(initialized(), configure(initialized(), "r1")), REQUEST_IDS_MIN)

        assert "r1" in applied(done, ExpireLeaves(NOW + REQUEST_IDS_KEPT)).requests
        assert "r1" not in applied(done, ExpireLeaves(NOW + REQUEST_IDS_KEPT + 1)).requests

    def test_many_requests_remove_old_ids_without_maintenance(self):
        done = with_requests(applied(initialized(), configure(initialized(), "r1")), REQUEST_IDS_MIN)
        for number in range(REQUEST_IDS_MIN):
            done = applied(done, configure(done, f"later {number}", at=NOW + REQUEST_IDS_KEPT + 1))

        assert "r1" not in done.requests
        assert len(done.requests) <= 2 * REQUEST_IDS_MIN

    def test_the_latest_ids_stay_when_a_clock_is_set_forward(self):
        done = with_requests(applied(initialized(), configure(initialized(), "r1")), REQUEST_IDS_MIN - 2)
        far = NOW + 365 * DAY
        later = applied(applied(done, configure(done, "r2", at=far)), ExpireLeaves(far))

        assert refused(later, configure(later, "r1", at=far)).reason == Reason.DUPLICATE_REQUEST


class TestConfiguration:
    def test_raises_the_roots_index_and_keeps_the_roots(self):
        state = initialized()
        done = applied(state, configure(state))

        assert done.configuration is not None
        assert (done.configuration.create_index, done.configuration.modify_index) == (1, done.index)
        assert done.roots_index == done.index
        assert done.roots == state.roots
        assert done.ca_epoch == state.ca_epoch

    def test_the_active_root_keeps_the_longest_leaf_lifetime(self):
        state = initialized(leaf_ttl=72 * HOUR)
        longer = applied(state, configure(state, "r1", configuration=stored(leaf_ttl=100 * HOUR)))
        shorter = applied(longer, configure(longer, "r2", configuration=stored(leaf_ttl=HOUR)))

        assert shorter.active_root is not None
        assert shorter.active_root.leaf_ttl_max == 100 * HOUR


class TestIntermediate:
    def test_a_renewal_stops_the_former_intermediate_and_schedules_its_cleanup(self):
        state = renewing(initialized())
        former = state.ca_epoch
        done = applied(state, renewal(state, backend=(("issuer", "i2"),)))

        assert done.active_root is not None
        assert (done.active_root.intermediates, done.active_root.signing_key_id) == (("PEM",), "cc:dd")
        assert done.active_root.backend == (("issuer", "i2"),)
        assert done.ca_epoch == state.epoch_given > former
        assert done.change is None
        assert done.configuration == state.configuration
        assert refused(done, issue(state, "web")).reason == Reason.STALE_EPOCH
        assert [(each.root_id, each.epoch, each.not_before) for each in done.cleanups] == [(OLD, former, NOW + 10)]
        assert done.requests["r1"].result == "renewed"

    def test_a_renewal_can_replace_the_configuration(self):
        wanted = stored(leaf_ttl=100 * HOUR)
        state = renewing(initialized(), configuration=wanted)
        done = applied(state, renewal(state))

        assert done.configuration is not None
        assert (done.configuration.stored, done.configuration.modify_index) == (wanted, done.index)
        assert done.active_root is not None
        assert done.active_root.leaf_ttl_max == 100 * HOUR

    def test_a_renewal_must_match_its_announcement_and_the_active_root(self):
        state = renewing(rotated(initialized(), NEW))
        rotating = applied(rotated(initialized(), NEW), begin(rotated(initialized(), NEW), "r1"))

        assert refused(state, replace(renewal(state), root_id=RootID(OLD))).reason == Reason.ROOT_NOT_ACTIVE
        assert refused(state, replace(renewal(state), root_id=RootID(THIRD))).reason == Reason.NO_SUCH_ROOT
        assert refused(state, replace(renewal(state), expect_epoch=1)).reason == Reason.STALE_EPOCH
        assert refused(state, replace(renewal(state), request_id="r2")).reason == Reason.NO_SUCH_CHANGE
        assert refused(rotating, renewal(rotating)).reason == Reason.NO_SUCH_CHANGE
        assert refused(state, ActivateRoot("r1", NOW, 2, new_root(THIRD), None)).reason == Reason.NO_SUCH_CHANGE
        assert refused(bootstrapped(), replace(begin(bootstrapped()), renew=True)).reason == Reason.NO_SUCH_ROOT


class TestIssueLeaves:
    def test_other_dns_names_refuse_a_batch_that_was_decided_before(self):
        state = initialized()
        named = replace(stored(), effective=Effective(leaf_domains=("a",)))
        changed = applied(state, configure(state, configuration=named))

        assert refused(changed, issue(state, "web")).reason == Reason.STALE_EPOCH
        assert applied(changed, issue(changed, "web")).ledger.leaf_count == 1
        again = applied(changed, configure(changed, "r2", configuration=replace(named, given='{"b":1}')))
        assert again.ca_epoch == changed.ca_epoch

    def test_records_a_batch_and_returns_it(self):
        state = initialized()
        after, result = apply(state, issue(state, "web", "db", "web"))

        hour = (NOW + 72 * HOUR) // HOUR
        assert isinstance(result, Applied)
        assert result.batch is not None
        assert (result.batch.services, result.batch.serials) == (("web", "db", "web"), (7, 8, 9))
        assert (result.batch.index, result.number) == (after.index, 0)
        assert [(leaf.service, leaf.serial, leaf.batch) for leaf in leaves(after.ledger)] == [
            ("web", 7, result.batch),
            ("db", 8, result.batch),
            ("web", 9, result.batch),
        ]
        assert after.active_root is not None
        assert after.active_root.live_by_hour[hour] == 3
        assert after.active_root.leaf_not_after_max == NOW + 72 * HOUR
        assert (after.roots_index, after.index) == (state.roots_index, state.index + 1)

    def test_stale_epoch_and_inactive_root_are_refused(self):
        state = rotated(initialized(), NEW)
        good = issue(state, "web")

        assert refused(state, replace(good, ca_epoch=1)).reason == Reason.STALE_EPOCH
        other_root = replace(good, batch=replace(good.batch, root_id=OLD))
        assert refused(state, other_root).reason == Reason.ROOT_NOT_ACTIVE
        assert refused(bootstrapped(), good).reason == Reason.NO_SUCH_ROOT

    @pytest.mark.parametrize(
        "changes",
        [
            {"services": ("web", "")},
            {"services": ("web",)},
            {"services": (), "serials": ()},
            {"serials": (1, 0)},
            {"not_after": NOW - 60},
            {"not_after": NOW + YEARS + 1},
        ],
    )
    def test_one_invalid_leaf_refuses_the_batch(self, changes: dict[str, Any]):
        state = initialized()
        good = issue(state, "web", "db")
        assert applied(state, good)

        assert refused(state, replace(good, batch=replace(good.batch, **changes))).reason == Reason.INVALID

    def test_a_full_ledger_drops_the_batches_that_expire_first(self):
        state = initialized(leaves_max=3)
        early, late = NOW + HOUR, NOW + 2 * HOUR
        state = applied(state, issue(state, "a", not_after=late), issue(state, "b", "c", not_after=early))
        state = applied(state, issue(state, "d", not_after=late))
        state = applied(state, issue(state, "e", not_after=late), issue(state, "f", not_after=late))

        assert [leaf.service for leaf in leaves(state.ledger)] == ["d", "e", "f"]
        assert state.ledger.leaf_count == 3
        assert state.active_root is not None
        assert sum(state.active_root.live_by_hour.values()) == 6

    def test_a_large_full_ledger_drops_one_percent_at_once(self):
        state = initialized(leaves_max=200)
        for number in range(201):
            state = applied(state, issue(state, f"{number}", not_after=NOW + HOUR * (1 + number // 2)))

        assert [leaf.service for leaf in leaves(state.ledger)] == [f"{number}" for number in range(3, 201)]
        assert state.ledger.leaf_count == 198

    def test_batch_numbers_are_never_reused(self):
        state = initialized(leaves_max=1)
        state = applied(state, issue(state, "a"), issue(state, "b"))
        _, result = apply(state, issue(state, "c"))

        assert isinstance(result, Applied)
        assert result.number == 2


class TestSerials:
    PLACE = ((NOW + 72 * HOUR) // HOUR, 0, 1)

    def test_are_recorded_once(self):
        state = initialized()
        state = applied(state, issue(state, "web", "db", serial=None))
        for serial in (77, 78):
            state = applied(state, RecordSerials(NOW, ((self.PLACE, serial),), Index(0)))

        assert [leaf.serial for leaf in leaves(state.ledger)] == [None, 77]

    @pytest.mark.parametrize("place", [(1, 2, 3), (PLACE[0], 0, 2), (PLACE[0], 0, -1), (PLACE[0], 1, 0)])
    def test_of_missing_leaves_are_ignored(self, place: tuple[int, int, int]):
        state = initialized()
        state = applied(state, issue(state, "web", "db", serial=None))

        assert applied(state, RecordSerials(NOW, ((place, 3),), Index(0))).ledger == state.ledger

    def test_from_before_a_restore_are_refused(self):
        state = initialized()
        state = applied(state, *restores(state))
        state = applied(state, issue(state, "web", "db", serial=None))
        refusal = refused(state, RecordSerials(NOW, ((self.PLACE, 77),), Index(0)))

        assert refusal.reason == Reason.STALE_INDEX
        state = applied(state, RecordSerials(NOW, ((self.PLACE, 77),), state.restored_index))
        assert [leaf.serial for leaf in leaves(state.ledger)] == [None, 77]

    def test_must_be_positive(self):
        assert refused(initialized(), RecordSerials(NOW, ((self.PLACE, 0),), Index(0))).reason == Reason.INVALID


class TestExpiry:
    def test_removes_hours_that_are_over(self):
        state = initialized()
        state = applied(state, issue(state, "web", not_after=NOW + 10), issue(state, "db", not_after=NOW + HOUR))
        during, over = applied(state, ExpireLeaves(NOW + HOUR - 1)), applied(state, ExpireLeaves(NOW + HOUR))

        assert during.ledger.leaf_count == 2
        assert over.ledger.leaf_count == 1
        assert [leaf.service for leaf in leaves(over.ledger)] == ["db"]
        assert over.active_root is not None
        assert set(over.active_root.live_by_hour) == {NOW // HOUR + 1}


class TestPrune:
    def scene(self) -> CAState:
        """Return a state whose old root has an operator's key, and a leaf that lives for three days."""
        first = bootstrapped(stored(secret=b"operator-key-1"))
        first = rotated(first, OLD, sealed_key=b"root-key-1")
        first = applied(first, issue(first, "web", not_after=NOW + 72 * HOUR))
        return rotated(first, NEW, configuration=stored(secret=b"operator-key-2"), sealed_key=b"root-key-2")

    def test_is_refused_for_twice_the_longest_leaf_lifetime(self):
        state = self.scene()
        last = NOW + 2 * 72 * HOUR

        result = refused(state, PruneRoots(last, state.ca_epoch, (OLD,)))

        assert result.reason == Reason.ROOT_STILL_NEEDED
        assert str(last) in result.detail
        assert [root.id for root in applied(state, PruneRoots(last + 1, state.ca_epoch, (OLD,))).roots] == [NEW]

    def test_is_refused_until_the_last_leaf_expires(self):
        state = initialized(leaf_ttl=HOUR)
        state = rotated(applied(state, issue(state, "web", not_after=NOW + 9 * DAY)), NEW)

        assert refused(state, PruneRoots(NOW + 9 * DAY, 2, (OLD,))).reason == Reason.ROOT_STILL_NEEDED
        assert applied(state, PruneRoots(NOW + 9 * DAY + 1, 2, (OLD,))).ledger.leaf_count == 0

    def test_removes_the_keys(self):
        before = self.scene()
        after = applied(before, PruneRoots(NOW + 7 * DAY, before.ca_epoch, (OLD,)))

        assert b"root-key-1" in secrets_in(before)
        assert secrets_in(after) == {b"operator-key-2", b"root-key-2", bytes(HMAC_KEY)}

    def test_gives_the_remaining_roots_a_new_index(self):
        before = self.scene()
        after = applied(before, PruneRoots(NOW + 7 * DAY, before.ca_epoch, (OLD,)))

        assert after.active_root is not None
        assert after.active_root.modify_index == after.roots_index == after.index
        assert after.ca_epoch == before.ca_epoch

    def test_refusals(self):
        state = self.scene()
        late = NOW + YEARS

        assert refused(state, PruneRoots(late, 2, (NEW,))).reason == Reason.ROOT_STILL_NEEDED
        assert refused(state, PruneRoots(late, 2, (OLD, THIRD))).reason == Reason.NO_SUCH_ROOT
        assert refused(state, PruneRoots(late, 1, (OLD,))).reason == Reason.STALE_EPOCH
        assert refused(state, PruneRoots(late, 2, ())).reason == Reason.INVALID


class TestCleanup:
    def test_is_removed_when_done(self):
        state = rotated(initialized(), NEW, cleanup_not_before=NOW + 10)

        assert applied(state, EndCleanup(NOW, OLD, 1)).cleanups == ()
        assert refused(state, EndCleanup(NOW, NEW, 1)).reason == Reason.NO_SUCH_ROOT
        assert refused(state, EndCleanup(NOW, OLD, 2)).reason == Reason.NO_SUCH_ROOT

    def test_an_aborted_change_schedules_a_cleanup_and_its_epoch_is_never_reused(self):
        state = initialized()
        wanted = stored(secret=b"token")
        abandoned = applied(
            state, begin(state, "r1", configuration=wanted), AbortChange("r1", NOW, "no", cleanup_not_before=NOW)
        )
        (cleanup,) = abandoned.cleanups
        again = applied(abandoned, begin(abandoned, "r2"))

        assert (cleanup.root_id, cleanup.epoch, cleanup.configuration) == ("", state.ca_epoch + 1, wanted)
        assert abandoned.ca_epoch == state.ca_epoch
        assert again.change is not None
        assert again.change.epoch == cleanup.epoch + 1
        assert applied(again, EndCleanup(NOW, RootID(""), cleanup.epoch)).cleanups == ()

    def test_can_be_abandoned_once_and_a_retry_returns_the_record(self):
        state = rotated(initialized(), NEW, cleanup_not_before=NOW + 10)
        forgotten = EndCleanup(NOW, OLD, 1, request_id="r7")
        after = applied(state, forgotten)

        assert after.cleanups == ()
        assert after.requests["r7"].result == "abandoned"
        assert refused(after, forgotten).reason == Reason.DUPLICATE_REQUEST
        assert refused(after, replace(forgotten, request_id="r8")).reason == Reason.NO_SUCH_ROOT


class TestReseal:
    def test_replaces_values_by_name(self):
        state = rotated(bootstrapped(stored(secret=b"s0")), OLD, configuration=stored(secret=b"s1"))
        state = rotated(state, NEW, configuration=stored(secret=b"s2"), cleanup_not_before=NOW)
        state = applied(state, begin(state, "r9", configuration=stored(secret=b"s3")))
        values = tuple((where, Sealed(b"new " + value)) for where, value in sorted(sealed_values(state).items()))
        after = applied(state, Reseal(NOW, state.roots_index, values))

        assert sealed_values(after) == dict(values)
        assert all(value.startswith(b"new ") for value in secrets_in(after))
        assert b"".join(encode_state(replace(after, index=state.index))) != b"".join(encode_state(state))

    def test_is_refused_after_a_change_of_the_state(self):
        state = initialized()

        assert (
            refused(state, Reseal(NOW, Index(state.roots_index - 1), (("hmac", Sealed(b"")),))).reason
            == Reason.STALE_INDEX
        )
        assert refused(state, Reseal(NOW, state.roots_index, (("root/ff", Sealed(b"")),))).reason == Reason.STALE_INDEX
