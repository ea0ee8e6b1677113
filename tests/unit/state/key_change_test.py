"""Checks for a change of the cluster secret."""

from __future__ import annotations

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.internode.keyring import Keyring, Sealed
from caserver.raft.ports import KeyReport, Leadership
from caserver.state.acl import ACLState
from caserver.state.key_change import keyring_status, resealing_obstacle, steps_for_clients
from caserver.state.login import Host
from caserver.state.model import CAState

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
def test_hosts_without_a_login_since_the_restart_are_counted(since, counted, waits):
    times = (None, 100), (None, 200), (900, 0)  # the last one has not joined
    hosts = {bytes([at]): Host(str(at), "", ("web",), bytes([at]), 0, end, at) for end, at in times}

    _, step = steps_for_clients(CAState(acl=ACLState(hosts=Map(hosts))), since)

    assert (counted in step, "Wait with the removal" in step) == (True, waits)
