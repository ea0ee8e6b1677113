"""The faults that the servers report. Each fault has one source: the replicated state, or the condition of one server."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from caserver.health import former_reported
from caserver.health.codes import most_exact, row_of
from caserver.health.facts import Facts
from caserver.health.fault_checks import CA, HERE, check_fault, plain_among_sealed
from caserver.health.faults import Fault
from caserver.health.holders import revocation_remedy
from caserver.health.shared_settings import setting_faults
from caserver.pki.checks import SKEW_MAX, Check

CONDITIONS_LEVEL = 5  # from this cluster level on, servers ask each other for their conditions
REVOKING = "RevocationUnfinished"


def check_reported(facts: Facts) -> list[Check]:
    """Check the CA, and then the server that answers."""
    rules = (
        (_of_ca, _of_this_server) if _are_complete(facts) else (former_reported.of_ca, former_reported.of_this_server)
    )
    of_ca, of_this_server = (list(rule(facts)) for rule in rules)
    of_ca += (check_fault(CA, fault, facts.leader, facts) for fault in (*facts.of_leader, *setting_faults(facts)))
    if facts.conditions:
        of_this_server += (
            check_fault(HERE, fault, facts.conditions[0].server, facts) for fault in _without_leader(facts)
        )
    passed = [Check(CA, "healthy")] if facts.is_led else []
    checks = [*(of_ca or passed), *(of_this_server or [Check(HERE, "healthy")])]
    if facts.revocation and facts.revocation.get("Finishes"):  # its remedy then depends on what blocks it
        remedy = revocation_remedy(facts.revocation)
        checks = [check.with_remedy(remedy) if check.code == REVOKING else check for check in checks]
    return most_exact(checks)


def _are_complete(facts: Facts) -> bool:
    """Return whether the conditions have all faults that the released routes could add."""
    if not (facts.conditions and all(condition.is_complete for condition in facts.conditions)):
        return False
    return not facts.is_led or (bool(facts.leader) and (facts.level >= CONDITIONS_LEVEL or len(facts.servers) == 1))


def _of_ca(facts: Facts) -> Iterator[Check]:
    here, *others = facts.conditions
    leader = facts.leader or here.server
    if here.is_leader and facts.is_led:
        yield from (check_fault(CA, fault, here.server, facts) for fault in here.faults)
    for other in others:
        for fault in other.faults:
            if facts.is_led or fault.code != "NoLeader":  # otherwise it is the fault of all
                is_named = other.is_leader or row_of(fault.code).names_server
                named = fault if is_named else fault._replace(reason=f"on {other.server}: {fault.reason}")
                yield check_fault(CA, named, other.server, facts)
    yield from (
        check_fault(CA, fault, leader, facts)
        for fault in (*facts.of_state, *_plain_among_sealed(facts), *_far_from_leader(facts, leader))
    )


def _of_this_server(facts: Facts) -> Iterator[Check]:
    here = facts.conditions[0]
    if not (here.is_leader and facts.is_led):
        yield from (check_fault(HERE, fault, here.server, facts) for fault in here.faults)


def _far_from_leader(facts: Facts, leader: str) -> list[Fault]:
    """Each server compares its clock with the median. So two clocks can be too far apart although no server doubts its own."""
    doubting = {each.server for each in facts.conditions if any(fault.code == "ClockSkew" for fault in each.faults)}
    clocks = {facts.conditions[0].server: 0.0, **facts.clocks}
    if leader in doubting or leader not in clocks:
        return []
    return [
        Fault("ClockSkew", f"the wall clock of the follower {name} differs by {ahead - clocks[leader]:+.0f} s")
        for name, ahead in sorted(clocks.items())
        if name not in doubting and abs(ahead - clocks[leader]) > SKEW_MAX.total_seconds()
    ]


def _plain_among_sealed(facts: Facts) -> list[Fault]:
    return plain_among_sealed({condition.server: condition.seals_secret for condition in facts.conditions})


def _without_leader(facts: Facts) -> Iterator[Fault]:
    """A look without the leader's view never passes, because it does not show whether the CA signs."""
    own = {fault.code for fault in facts.conditions[0].faults}
    if "LogStalled" in own:  # that is the cause, and a failure
        return
    if facts.lag:
        yield Fault("ServerBehind", facts.lag)
    if facts.leader_fault:
        yield Fault("LeaderUnreachable", facts.leader_fault, lasted=inf if facts.is_cut_off else 0.0)
    elif not (facts.is_led or "NoLeader" in own):  # it was lost during the look
        yield Fault("NoLeader", "no leader is known")
