"""Whether services accept new leaves, by the chains and by what the holders have confirmed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.health.codes import finding
from caserver.health.facts import Facts
from caserver.health.holders import holder_counts, is_anyone_behind
from caserver.pki.checks import Check, Severity
from caserver.remedies import Remedy, outside, run, runbook

if TYPE_CHECKING:
    from caserver.common.answers.holders import Holders

_ALL_CONFIRMED = (
    "all known holders have confirmed the new root, but deleted hosts and programs without a leaf do not report"
)
_UNREACHED = "FormerRootsUnreached"


def check_chains(facts: Facts) -> list[Check]:
    """Check the chains.

    If they fail only with former roots, the confirmations of all holders make that a warning. It never becomes a success,
    because the servers do not know every program that verifies leaves.
    """
    if facts.revocation and facts.revocation.get("Step") == "shorten":
        return []  # on purpose, and advice to withdraw a root would skip its waits
    found = facts.chains or _check_bundle(facts)
    chains = with_code(found)
    holders = facts.holders
    if chains.severity is not Severity.FAILURE or not holders or is_anyone_behind(holders):
        return [chains]
    of_active = with_code(_check_bundle(facts, all_know_active=True))
    if of_active.severity is Severity.FAILURE:  # no withdrawal helps, and chains may name the active root
        return [chains]
    if holders["Confirmed"] and not (holders["Written"] or holders["Unable"]):
        of_former = finding("ChainsDoubtful", "chains", chains.result, _ending_old_roots(_ALL_CONFIRMED, found.subject))
    else:
        evidence = ": ".join(filter(None, ["no holder is known to be behind", holder_counts(holders)]))
        remedy = _ending_old_roots(evidence, found.subject)
        code, fails_at = ("ChainsDoubtful", None) if _all_reload(holders) else (_UNREACHED, chains.fails_at)
        of_former = finding(code, "chains", chains.result, remedy, fails_at=fails_at)
    return [of_former, of_active] if of_active.remedy else [of_former]


def _all_reload(holders: Holders) -> bool:
    """Return whether each holder that has only written its files has a program that reads them by itself."""
    named = holders.get("Unverified", {}).get("Named", ())
    return not holders["Unable"] and bool(named) and all(each["Reason"] == "Delivered" for each in named)


def _ending_old_roots(evidence: str, root_id: str) -> Remedy:
    """Return the steps for the first root; the next look names the next one. An older server tells no ID."""
    check = outside(f"{evidence}. Check the remaining programs with doctor -tls")
    if not root_id:
        return check.then(runbook("roots", to="withdraw these roots"))
    return check.then(run("roots withdraw", root_id[:ROOT_ID_SHOWN]))


def _check_bundle(facts: Facts, *, all_know_active: bool = False) -> Check:
    from msgspec import convert  # noqa: PLC0415 - both load slowly, and a command rarely needs them

    from caserver.pki.diagnosis import TrustBundle, check_bundle  # noqa: PLC0415

    return check_bundle(convert(facts.bundle, TrustBundle), facts.now, all_know_active=all_know_active)


def with_code(check: Check) -> Check:
    """Return a check of the trust bundle as a finding, unless it has passed."""
    if not check.remedy:
        return check
    code = check.code or ("ChainsDoubtful" if check.is_warning else "ChainsRejected")
    return finding(code, check.name, check.result, outside(check.remedy), fails_at=check.fails_at)
