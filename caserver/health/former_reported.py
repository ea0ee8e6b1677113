"""The faults of a cluster with a server of release 0.5.0 or older, or below cluster level 5.

There, the released routes have most faults, without ages. The conditions have those that can be pending, and the failed trials.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from caserver.health.cluster import NAMED_FOR_OPERATORS, check_problem
from caserver.health.codes import UPKEEP_CODES, has_grace, is_in_former_condition, is_older, row_of
from caserver.health.facts import Condition, Facts
from caserver.health.fault_checks import CA, HERE, check_fault
from caserver.health.faults import Fault
from caserver.health.ready_codes import READY_CODES
from caserver.pki.checks import Check

_OF_MEMBERSHIP = {"NoLeader", "NotAVoter"}  # an older server names itself in its other reasons


def of_ca(facts: Facts) -> Iterator[Check]:
    """Take the problems that can be pending from the conditions. The released routes have no ages, and were read later."""
    if not facts.is_led:
        return
    if not facts.conditions:
        yield from (check_problem(CA, problem) for problem in facts.problems_of_ca)
        return
    yield from _not_in_conditions(facts)
    here, *others = facts.conditions
    if here.is_leader:
        yield from _faults_of(CA, here, facts, is_named=False)
    for condition in others:
        yield from _faults_of(CA, condition, facts, is_named=not condition.is_leader)


def of_this_server(facts: Facts) -> Iterator[Check]:
    """Yield the further problems of the server that answers."""
    told = facts.problems_of_ca
    covered = {"ServerUnreachable", *NAMED_FOR_OPERATORS.intersection(problem["Code"] for problem in told)}
    further = [problem for problem in facts.problems if problem not in told and problem["Code"] not in covered]
    if not facts.conditions:
        yield from (check_problem(HERE, problem) for problem in further)
        return
    yield from (check_problem(HERE, problem) for problem in further if not has_grace(problem["Code"]))
    here = facts.conditions[0]
    if not (here.is_leader and facts.is_led):
        yield from _faults_of(HERE, here, facts, is_named=False)


def _not_in_conditions(facts: Facts) -> Iterator[Check]:
    told = {(fault.code, condition.server) for condition in facts.conditions for fault in _told(condition)}
    for problem in facts.problems_of_ca:
        code = problem["Code"]
        if code not in READY_CODES:  # the released route has a failed trial only after its grace
            if (code, problem.get("Subject")) not in told:
                yield check_problem(CA, problem)
        elif not has_grace(code):
            yield check_problem(CA, problem)
        elif code in UPKEEP_CODES:  # it may have begun after the conditions were read, or the leader tells no age
            if not any(code == told_code for told_code, _ in told):
                yield check_problem(CA, problem, lasted=inf if _has_older_leader(facts) else 0.0)
        elif not (facts.leader or code in _OF_MEMBERSHIP):
            yield check_problem(CA, problem, lasted=0.0)


def _has_older_leader(facts: Facts) -> bool:
    leaders = {server["Name"] for server in facts.servers if server["Leader"]}
    releases = facts.upgrade["Servers"] if facts.upgrade else ()
    return any(each["Name"] in leaders and is_older(each["Release"]) for each in releases)


def _told(condition: Condition) -> Iterator[Fault]:
    return (fault for fault in condition.faults if not condition.is_complete or is_in_former_condition(fault.code))


def _faults_of(name: str, condition: Condition, facts: Facts, *, is_named: bool) -> Iterator[Check]:
    for fault in _told(condition):
        lacks_name = not row_of(fault.code).names_server if condition.is_complete else fault.code in _OF_MEMBERSHIP
        place = f"on {condition.server}: " if is_named and lacks_name else ""
        yield check_fault(name, fault._replace(reason=place + fault.reason), condition.server, facts)
