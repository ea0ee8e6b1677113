"""The problems that the servers report about themselves, with the results of their trials."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf

from caserver.health.cluster import NAMED_FOR_OPERATORS, check_problem
from caserver.health.codes import READY_CODES, UPKEEP_CODES, finding, has_grace, lacks_upkeep_grace, most_exact
from caserver.health.facts import Condition, Facts, Fault
from caserver.health.holders import revocation_remedy
from caserver.pki.checks import Check

SIGNING = "signing"
REVOKING = "RevocationUnfinished"
_CA = "CA"
_HERE = "this server"
_OF_MEMBERSHIP = {"NoLeader", "NotAVoter"}  # the other reasons of a follower have its name
_CANNOT_SIGN = {"SigningFails", "CannotSignAsLeader", "KeyUnreachable", "ClockSkew", "CATrouble"}


def check_reported(facts: Facts) -> list[Check]:
    """Check the problems of the CA, and then the further ones of the server that answers."""
    checks = []
    if facts.is_led:
        checks += [*_of_ca(facts)] or [Check(_CA, "healthy")]
    checks += [*_of_this_server(facts)] or [Check(_HERE, "healthy")]
    if facts.revocation and facts.revocation.get("Finishes"):  # its remedy then depends on what blocks it
        remedy = revocation_remedy(facts.revocation)
        checks = [check._replace(remedy=remedy, command="") if check.code == REVOKING else check for check in checks]
    return most_exact(checks)


def _of_ca(facts: Facts) -> Iterator[Check]:
    """Take the problems that can be pending from the conditions. The released routes have no ages, and were read later."""
    if not facts.conditions:
        yield from (check_problem(_CA, problem) for problem in facts.problems_of_ca)
        return
    yield from _not_in_conditions(facts)
    here, *others = facts.conditions
    if here.is_leader:
        yield from _faults_of(_CA, here, is_named=False)
    for condition in others:
        yield from _faults_of(_CA, condition, is_named=not condition.is_leader)


def _of_this_server(facts: Facts) -> Iterator[Check]:
    of_ca = facts.problems_of_ca
    covered = {"ServerUnreachable", *NAMED_FOR_OPERATORS.intersection(problem["Code"] for problem in of_ca)}
    further = [problem for problem in facts.problems if problem not in of_ca and problem["Code"] not in covered]
    if not facts.conditions:
        yield from (check_problem(_HERE, problem) for problem in further)
        return
    yield from (check_problem(_HERE, problem) for problem in further if not has_grace(problem["Code"]))
    here = facts.conditions[0]
    if not (here.is_leader and facts.is_led):
        yield from _faults_of(_HERE, here, is_named=False)
    yield from (_check_fault(_HERE, fault) for fault in _without_leader(facts, here))


def _not_in_conditions(facts: Facts) -> Iterator[Check]:
    has_leader = any(condition.is_leader for condition in facts.conditions)
    told = {(fault.code, condition.server) for condition in facts.conditions for fault in condition.faults}
    for problem in facts.problems_of_ca:
        code = problem["Code"]
        if code not in READY_CODES:  # the released route has a failed trial only after its grace
            if (code, problem.get("Subject")) not in told:
                yield check_problem(_CA, problem)
        elif not has_grace(code):
            yield check_problem(_CA, problem)
        elif code in UPKEEP_CODES:  # it may have begun after the conditions were read, or the leader tells no age
            if not any(code == told_code for told_code, _ in told):
                yield check_problem(_CA, problem, lasted=inf if _has_older_leader(facts) else 0.0)
        elif not (has_leader or code in _OF_MEMBERSHIP):
            yield check_problem(_CA, problem, lasted=0.0)


def _has_older_leader(facts: Facts) -> bool:
    leaders = {server["Name"] for server in facts.servers if server["Leader"]}
    releases = facts.upgrade["Servers"] if facts.upgrade else ()
    return any(each["Name"] in leaders and lacks_upkeep_grace(each["Release"]) for each in releases)


def _without_leader(facts: Facts, here: Condition) -> Iterator[Fault]:
    """A look without the leader's view never passes, because it does not show whether the CA signs."""
    if any(problem["Code"] == "LogStalled" for problem in facts.problems):  # that is the cause, and a failure
        return
    if facts.lag:
        yield Fault("ServerBehind", facts.lag, 0.0)
    if facts.leader_fault:
        yield Fault("LeaderUnreachable", facts.leader_fault, inf if facts.is_cut_off else 0.0)
    elif not (facts.is_led or any(fault.code == "NoLeader" for fault in here.faults)):  # it was lost during the look
        yield Fault("NoLeader", "no leader is known", 0.0)


def _faults_of(name: str, condition: Condition, *, is_named: bool) -> Iterator[Check]:
    for fault in condition.faults:
        place = f"on {condition.server}: " if is_named and fault.code in _OF_MEMBERSHIP else ""
        yield _check_fault(name, fault._replace(reason=place + fault.reason))


def _check_fault(name: str, fault: Fault) -> Check:
    return finding(fault.code, name, f"{fault.code}: {fault.reason}", lasted=fault.lasted)


def check_signing(facts: Facts, reported: Iterable[Check]) -> list[Check]:
    """Name the servers that have made no trial. If all trials have passed, say so; failed ones are ``reported``."""
    if not (facts.is_led and facts.bundle["Roots"]):
        return []
    untried = {condition.server: condition.untried for condition in facts.conditions if condition.untried}
    untried |= dict.fromkeys(facts.unasked, "servers share their trials only after the upgrade is finished")
    untried |= dict.fromkeys(facts.silent, "it did not answer")
    awaited = {*facts.silent, *(condition.server for condition in facts.conditions if condition.is_trial_due)}
    found = []
    for server, reason in sorted(untried.items()):
        code = "ServerSilent" if server in awaited else "SigningNotChecked"
        found.append(finding(code, SIGNING, f"not checked on {server}: {reason}", lasted=0.0, subject=server))
    return found or _passed(facts, reported)


def _passed(facts: Facts, reported: Iterable[Check]) -> list[Check]:
    leader = next((condition.server for condition in facts.conditions if condition.is_leader), "")
    if not leader or any(check.code in _CANNOT_SIGN for check in reported):
        return []
    followers = ", ".join(sorted(condition.server for condition in facts.conditions if not condition.is_leader))
    return [
        Check(SIGNING, f"{leader} has signed a trial leaf" + (f"; {followers} could take over" if followers else ""))
    ]
