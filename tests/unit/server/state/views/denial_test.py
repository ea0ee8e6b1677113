from __future__ import annotations

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.stored.commands import SetDenied
from caserver.server.state.stored.results import Applied, Reason, Refused
from caserver.server.state.views.denial import Remaining, denial, remaining
from tests.testkit.builders.states import NOW, applied, initialized, issue, restores


def deny(service: str, *, at: int = NOW, request_id: str = "r1", denied: bool = True) -> SetDenied:
    return SetDenied(request_id=request_id, at=at, service=service, denied=denied)


def test_a_denied_service_is_refused_with_the_reason_and_the_remedy() -> None:
    state = applied(initialized(), deny("old-web"))
    refusal = denial(state, "old-web")

    assert refusal is not None
    assert refusal.detail == (
        'Permission denied: an operator has denied the service "old-web" new leaves; '
        "to allow them again, run: caserver services allow old-web"
    )
    assert denial(state, "web") is None
    assert denial(applied(state, deny("old-web", request_id="r2", denied=False)), "old-web") is None


def test_a_repeated_denial_keeps_its_instant_and_a_retry_changes_nothing() -> None:
    first = applied(initialized(), deny("web"))
    second = applied(first, deny("web", at=NOW + 60, request_id="r2"))
    same, refused = apply(second, deny("web", denied=False))

    assert dict(second.denied) == {"web": NOW}
    assert (same, isinstance(refused, Refused) and refused.reason) == (second, Reason.DUPLICATE_REQUEST)


def test_allowing_a_service_that_is_not_denied_has_no_effect() -> None:
    state, result = apply(initialized(), deny("web", denied=False))

    assert isinstance(result, Applied)
    assert not state.denied


def test_denials_are_part_of_a_snapshot_and_survive_a_restore() -> None:
    backup = applied(initialized(), deny("old"))
    assert decode_state(b"".join(encode_state(backup))) == backup

    present = applied(initialized(), deny("new", request_id="r2"))
    restored = applied(present, *restores(backup))

    assert set(restored.denied) == {"old", "new"}


def test_the_remaining_leaves_are_counted_until_they_expire() -> None:
    state = initialized()
    state = applied(
        state, issue(state, "web", "api", "web", not_after=NOW + 600), issue(state, "web", not_after=NOW + 900)
    )

    assert remaining(state.ledger, "web", NOW) == Remaining(3, NOW + 900)
    assert remaining(state.ledger, "web", NOW + 600) == Remaining(1, NOW + 900)
    assert remaining(state.ledger, "web", NOW + 900) == Remaining(0, None)
