"""Whether each server has tried to sign."""

from __future__ import annotations

from collections.abc import Sequence

from caserver.health.codes import explained_by, finding, usual_remedy
from caserver.health.facts import Facts
from caserver.pki.checks import Check
from caserver.remedies import runbook

SIGNING = "signing"
_PREVENT_TRIALS = {"ClockSkew", "CARootExpired", "CAChainExpired", "CANotYetValid"}
_CANNOT_SIGN = {
    "SigningFails",
    "CannotSignAsLeader",
    "KeyUnreachable",
    "ClockSkew",
    "CATrouble",
    "LeaderUnreachable",
    "ServerSilent",
}


def check_signing(facts: Facts, reported: Sequence[Check]) -> list[Check]:
    """Name the servers that have made no trial, or would refuse the caller.

    If all trials have passed, say so; failed ones are ``reported``.
    """
    if not (facts.is_led and facts.bundle["Roots"]):
        return []
    untried = {condition.server: condition.untried for condition in facts.conditions if condition.untried}
    untried |= dict.fromkeys(facts.unasked, "servers share their trials only after the upgrade is finished")
    untried |= dict.fromkeys(facts.silent, "it did not answer")
    awaited = {*facts.silent, *(condition.server for condition in facts.conditions if condition.is_trial_due)}
    obstacles = [check for check in reported if check.code in _PREVENT_TRIALS]
    found = [
        finding(fault.code, SIGNING, fault.reason, fault.remedy, subject=server)
        for server, fault in sorted(facts.restricted.items())
    ]
    for server, reason in sorted(untried.items()):
        code = "ServerSilent" if server in awaited else "SigningNotChecked"
        remedy = (
            runbook("upgrading", to="finish the upgrade") if server in facts.unasked else usual_remedy(code, server)
        )
        check = finding(code, SIGNING, f"not checked on {server}: {reason}", remedy, lasted=0.0, subject=server)
        found.append(explained_by(check, obstacles if server == facts.leader and server not in awaited else ()))
    return found or _passed(facts, reported)


def _passed(facts: Facts, reported: Sequence[Check]) -> list[Check]:
    leader = facts.leader
    if not leader or any(check.code in _CANNOT_SIGN for check in reported):
        return []
    followers = ", ".join(sorted(condition.server for condition in facts.conditions if not condition.is_leader))
    return [
        Check(SIGNING, f"{leader} has signed a trial leaf" + (f"; {followers} could take over" if followers else ""))
    ]
