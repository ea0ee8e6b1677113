"""Checks for a change of the cluster secret."""

from __future__ import annotations

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.server.keys.keyring import Keyring
from caserver.server.raft.ports import KeyReport, Leadership
from caserver.server.replication.key_change import (
    KeyHistory,
    change_fault,
    hosts_behind,
    keyring_status,
    next_step,
    resealing_obstacle,
    steps_for_clients,
)
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState, Restoring
from caserver.server.state.stored.sealed import Sealed

OLD, NEW = Keyring([b"o" * 32]), Keyring([b"n" * 32])
A, B = OLD.key_ids[0], NEW.key_ids[0]


def sealed(keyring: Keyring) -> Sealed:
    return keyring.seal(b"secret", purpose="acl/hmac-key", nonce=bytes(12))


def leadership(**reports: KeyReport) -> Leadership:
    peers = dict.fromkeys(("n2", "n3"), True)
    return Leadership(node="n1", leader="n1", term=1, is_leader=True, peers=peers, keys=reports)


def report(*held: str, stored: tuple[str, ...] = ()) -> KeyReport:
    return KeyReport(held, stored)


@pytest.mark.parametrize(
    ("reports", "says"),
    [
        ({}, "n2 has not announced its keys"),
        ({"n2": report(B, A)}, "n3 has not announced its keys"),
        ({"n2": report(A), "n3": report(B, A)}, f"n2 does not hold key {B}"),
        ({"n2": report(B, A), "n3": report(A, B)}, f"n3 still seals with key {A}"),
        ({"n2": report(B, A), "n3": report(B, A)}, None),
        ({"n2": report(B), "n3": report(B, A)}, None),
    ],
)
def test_resealing_waits_until_every_server_seals_with_the_new_key(
    reports: dict[str, KeyReport], says: str | None
) -> None:
    found = resealing_obstacle(leadership(n1=report(B, A), **reports), B)

    assert found is None if says is None else says in (found or "")


def test_a_single_server_does_not_wait() -> None:
    assert resealing_obstacle(Leadership(node="n1", leader="n1", term=1, is_leader=True), B) is None


def needed(state: CAState, **reports: KeyReport) -> dict[str, tuple[str, ...]]:
    return {each.key_id: each.needed for each in keyring_status(state, leadership(**reports)).keys}


def test_a_key_that_seals_the_state_is_needed() -> None:
    state = replace(CAState(), sealed_hmac_key=sealed(OLD))
    new = {name: report(B, A) for name in ("n1", "n2", "n3")}

    assert needed(state, **new)[A] == ("it seals 1 stored secrets",)
    assert keyring_status(state, leadership(**new)).keys[1].seals == ("hmac",)


def test_a_key_of_a_restore_in_progress_is_needed_before_any_server_reports_it() -> None:
    restoring = Restoring(request_id="r", at=0, pieces=1, digest="", key_ids=(A,), tail="", state=CAState())
    state = replace(CAState(), sealed_hmac_key=sealed(NEW), restoring=restoring)
    new = {name: report(B, A, stored=(B,)) for name in ("n1", "n2", "n3")}

    assert needed(state, **new)[A] == ("a restore in progress uses it",)
    assert needed(replace(state, restoring=None), **new)[A] == ()


def test_a_key_that_any_server_uses_is_needed() -> None:
    state = replace(CAState(), sealed_hmac_key=sealed(NEW))

    reasons = needed(state, n1=report(B, A), n2=report(A, B), n3=report(B, A, stored=(A, B)))

    assert reasons[A] == ("n2 seals and issues with it", "n3 has it in its journal or snapshot")


def test_every_key_is_needed_while_a_report_is_missing() -> None:
    state = replace(CAState(), sealed_hmac_key=sealed(NEW))

    reasons = needed(state, n1=report(B, A), n2=report(B, A))

    assert reasons[A] == ("n3 has not announced its keys",)


def test_an_unused_key_is_not_needed_and_the_current_one_always_is() -> None:
    state = replace(CAState(), sealed_hmac_key=sealed(NEW))

    reasons = needed(state, n1=report(B, A), n2=report(B, A), n3=report(B))

    assert reasons[A] == ()
    assert reasons[B]


def test_a_key_that_no_server_holds_is_listed() -> None:
    state = replace(CAState(), sealed_hmac_key=sealed(NEW))

    assert B in needed(state, n1=report(A), n2=report(A), n3=report(A))


@pytest.mark.parametrize(("since", "counted", "waits"), [(99, "0 of 2", False), (150, "1 of 2", True)])
def test_hosts_without_a_login_since_the_new_secret_are_counted(since, counted, waits):
    times = (None, 100), (None, 200), (900, 0)  # the last one has not joined
    hosts = {bytes([at]): Host(str(at), "", ("web",), bytes([at]), 0, end, at) for end, at in times}

    state = CAState(acl=ACLState(hosts=Map(hosts)))

    behind = hosts_behind(state, since)
    _, step = steps_for_clients(state, len(behind))

    assert [each.id for each in behind] == ["100"] * waits
    assert (counted in step, "Wait with the removal" in step) == (True, waits)


def servers(*held):
    """Return the view of n1; a server with None is silent."""
    return leadership(**{f"n{at}": report(*keys) for at, keys in enumerate(held, 1) if keys})


def sealed_by(keyring):
    return replace(CAState(), sealed_hmac_key=sealed(keyring))


def history(*lists):
    found = KeyHistory()
    for now, held in enumerate(lists):
        found = found.after(held, sealed_by(OLD), now)
    return found


def test_a_step_back_is_seen_by_a_server_that_has_not_applied_its_log_yet():
    found = KeyHistory()
    for held in ((B, A), (A, B)):
        found = found.after(held, CAState(), 0, on_disk=(A,))

    assert found.is_new(B)


@pytest.mark.parametrize(
    ("held", "keyring", "step"),
    [
        (((A,), (A,), (A,)), OLD, ""),
        (((A,), (A, B), (A,)), OLD, f"Round 1 of 3: add the secret of key {B} as the last line on n1, n3,"),
        (((A, B), (A, B), None), OLD, "Round 1 of 3: start or remove n3,"),
        (((B, A), (B, A), None), OLD, "To continue, start or remove n3,"),
        (((B,), (B, A), None), NEW, "To continue, start or remove n3,"),
        (((A, B), (B, A), (A, B)), OLD, f"the secret of key {B} to the first line on n1, n3,"),
        (((B, A), (A, B), (B, A)), OLD, f"the secret of key {B} to the first line on n2,"),
        (((B, A), (B, A), (B, A)), OLD, f"Wait a few seconds: key {A} is still needed"),
        (((B, A), (B,), (B, A)), NEW, f"Round 3 of 3: copy the secret of key {A} to a file in your safe place"),
        (((B, A), (B,), (B, A)), NEW, f"Then keep only the secret of key {B} on n1, n3,"),
        (((B,), (B,), (B, A)), NEW, f"Then keep only the secret of key {B} on n3,"),
        (((B,), (B,), (B,)), NEW, ""),
    ],
)
def test_the_next_step_names_the_round_and_the_servers_that_lack_it(held, keyring, step):
    found = next_step(keyring_status(sealed_by(keyring), servers(*held)), history((A,), held[0]))

    assert step in found
    assert bool(found) == bool(step)


def test_the_history_knows_since_when_a_key_is_held_and_whether_it_is_new():
    learned, done = history((A,), (A, B), (A, B)), history((A,), (A, B), (B, A), (B,))

    assert (learned.since, learned.is_new(A), learned.is_new(B)) == (1, False, True)
    assert (done.since, done.is_new(A), done.is_new(B)) == (1, False, False)
    assert history((A,), (B, A), (A, B)).is_new(B), "a round that came too early was taken back"


@pytest.mark.parametrize(
    ("held", "keyring", "wanted", "fault"),
    [
        (((A,), (A,), None), OLD, (A, B), ""),
        (((A, B), (A,), (A, B)), OLD, (A,), ""),
        (((A,), (A,), (A,)), OLD, (B,), "this server still seals with it"),
        (((A, B), (A,), (A, B)), OLD, (B, A), "as the last line on n2"),
        (((A, B), (A, B), None), OLD, (B, A), "start or remove n3"),
        (((A, B), (A, B), (A, B)), OLD, (B, A), ""),
        (((B, A), (B, A), (A, B)), OLD, (B,), "n3 still seals with it"),
        (((B, A), (B, A), (B, A)), OLD, (B,), "the data of this server is still sealed with it"),
        (((B, A), (B, A), (B, A)), NEW, (B,), ""),
    ],
)
def test_a_reload_that_would_lose_data_or_a_peer_is_refused(held, keyring, wanted, fault):
    found = change_fault(sealed_by(keyring), servers(*held), held[0], wanted)

    assert fault in found
    assert bool(found) == bool(fault)
