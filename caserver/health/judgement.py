"""From facts to one verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple

from caserver.common.holder_times import PAUSE, SETTLE
from caserver.common.problems import ExpiryKind
from caserver.health import algorithms, cluster, holders
from caserver.health.chains import check_chains
from caserver.health.codes import finding
from caserver.health.consequences import OUTAGES, place, with_causes
from caserver.health.facts import REPORTS, REPORTS_LEVEL, TOO_OLD, Facts, Gap
from caserver.health.issuer import check_issuer
from caserver.health.lost_hosts import check_lost_hosts
from caserver.health.reported import check_reported
from caserver.health.signing import check_signing
from caserver.pki.checks import Check, Severity
from caserver.remedies import Remedy

Word = Literal["healthy", "warning", "unknown", "problem"]

_WORST_FIRST = (Severity.FAILURE, Severity.PENDING, Severity.WARNING)


class Judgement(NamedTuple):
    """The results of all checks."""

    checks: Sequence[Check]  # also those that have passed
    unread: Mapping[str, Gap]  # by subject
    is_dev: bool = False  # a development server is not meant for production, so that is no finding

    @property
    def findings(self) -> list[Check]:
        """The checks that have not passed, the worst first."""
        found = (check for check in self.checks if check.remedy)
        return sorted((check for check in found if not (self.is_dev and check.code == "NotForProduction")), key=_order)

    @property
    def not_checked(self) -> list[dict[str, str]]:
        """The parts that could not be checked, as JSON values."""
        return [{"Subject": subject, "Reason": gap.reason} for subject, gap in self.unread.items()]

    @property
    def counts(self) -> Counter[Severity]:
        """The number of findings of each severity."""
        return Counter(check.severity for check in self.findings)

    @property
    def word(self) -> Word:
        """The verdict. It is unknown while a fault is pending, so that no script stops a second server."""
        counts = self.counts
        if counts[Severity.FAILURE]:
            return "problem"
        if self.unread or counts[Severity.PENDING]:
            return "unknown"
        return "warning" if counts else "healthy"

    @property
    def headline(self) -> str:
        """The verdict in one sentence."""
        counts = self.counts
        warnings = _counted(counts[Severity.WARNING], "warning")
        if counts[Severity.FAILURE]:
            problems = _counted(counts[Severity.FAILURE] + counts[Severity.PENDING], "problem")
            return f"Not healthy: {problems}{f' and {warnings}' if counts[Severity.WARNING] else ''}."
        if counts[Severity.PENDING]:
            return f"Undecided: {_counted(counts[Severity.PENDING], 'new fault')} may end within seconds."
        if self.unread:
            return f"Unknown: could not check {' and '.join(self.unread)}."
        return f"Working, with {warnings}." if counts else "Healthy: no problem found."


def judge(facts: Facts, *, with_key_exchange: bool = False) -> Judgement:
    """Apply all rules. The key exchange is never a fault, and costs a request to each server."""
    reported = [*cluster.check_links(facts.conditions), *check_reported(facts)]
    checks = [
        *check_chains(facts),
        *_check_servers(facts, reported),
        *([cluster.check_releases(facts.upgrade)] if facts.upgrade else ()),
        *reported,
        *check_signing(facts, reported),
        *_check_expiry(facts, reported),
        *(cluster.check_secret(facts.keyring) if facts.keyring else ()),
        *cluster.check_names(facts.services),
        # In pods, the remedy of the next check also ends this warning.
        *cluster.check_inherited_tokens(facts.tokens, facts.conditions),
        *(
            cluster.check_production(
                facts.health, facts.settings, facts.conditions, signs_for_anybody=facts.signs_for_anybody
            )
            if facts.health
            else ()
        ),
        *(cluster.check_hosts(facts.hosts, has_presence=facts.level >= holders.FINISHING_LEVEL) if facts.hosts else ()),
        *check_lost_hosts(facts.lost_hosts),
        *cluster.check_logins(facts.login_risks),
        *check_issuer(facts.issuer),
        *cluster.check_cleanups(facts.cleanups, facts.problems_of_ca),
        *_check_holders(facts),
        *([algorithms.check_key_exchange(facts.algorithms)] if with_key_exchange else ()),
        *(algorithms.check_signatures(facts.algorithms) if algorithms.has_mldsa_root(facts.bundle["Roots"]) else ()),
        *(algorithms.check_bundle_form(facts.algorithms) if facts.algorithms else ()),
    ]
    return Judgement(with_causes(checks, is_led=facts.is_led), _unread(facts), bool(facts.settings.get("DevMode")))


def _check_servers(facts: Facts, reported: Sequence[Check]) -> list[Check]:
    if not facts.health:
        return []
    return cluster.check_servers(facts.health, facts.now, _for_leader(facts), facts.link_faults, reported)


def _for_leader(facts: Facts) -> Remedy | None:
    """Return what the server that answers knows about the way to a leader."""
    own = {fault.code: fault.remedy for condition in facts.conditions[:1] for fault in condition.faults}
    return None if facts.is_led else own.get("NotFounded") or own.get("NoLeader")


def _check_expiry(facts: Facts, reported: Sequence[Check]) -> list[Check]:
    """While an outage of the provider is pending, so is a renewal that has become due.

    The renewal of the intermediate is also pending while ``IntermediateExpiring`` is, which reports the same failure.
    """
    if not facts.forecast:
        return []
    causes = {check.code for check in reported if check.is_pending}
    pending = {
        event["Subject"]
        for event in facts.forecast["Events"]
        if causes.intersection(OUTAGES)
        or ("IntermediateExpiring" in causes and event.get("Kind") == ExpiryKind.INTERMEDIATE)
    }
    return [
        check._replace(is_pending=check.subject in pending) if check.code == "RenewalFails" else check
        for check in cluster.check_expiry(facts.forecast, facts.notices)
    ]


def _check_holders(facts: Facts) -> list[Check]:
    if facts.uncounted_on:
        text = f"{facts.uncounted_on} has not compared the holders with the present roots yet"
        return [finding("HoldersNotCounted", "holders", text, lasted=0.0)]
    if not facts.holders:
        gap = facts.unread.get(REPORTS, TOO_OLD)
        return [] if gap.code == TOO_OLD.code else [finding("NotChecked", "holders", f"not checked: {gap.reason}")]
    return [
        *holders.check_holders(facts.holders, facts.now),
        *holders.check_blockers(facts.holders),
        *([holders.check_revocation(facts.holders, settle=SETTLE, pause=PAUSE)] if facts.is_led else []),
    ]


def _unread(facts: Facts) -> dict[str, Gap]:
    unread = {}
    silent = ", ".join(facts.forecast["UncheckedServers"]) if facts.forecast else ""
    if silent and all(server["Healthy"] for server in facts.servers):  # otherwise a check names it
        unread["some HTTPS certificates"] = Gap(f"no answer from {silent}")
    unread |= facts.unread
    levels = [server["MaxLevel"] or 0 for server in facts.upgrade["Servers"]] if facts.upgrade else []
    if facts.holders and any(0 < level < REPORTS_LEVEL for level in levels):
        unread[REPORTS] = TOO_OLD
    return unread


def _order(check: Check) -> tuple[int, ...]:
    return _WORST_FIRST.index(check.severity), *place(check)


def _counted(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
