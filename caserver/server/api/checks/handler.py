"""``/v1/operator/checks``: the verdict that commands and the page show."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from functools import partial
from typing import Annotated, Any

from msgspec import Meta

from caserver.health.facts import Facts
from caserver.health.judgement import Judgement, Word, judge
from caserver.pki.checks import Check, Severity
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.checks.gathering import Gathering
from caserver.server.api.documents.ca import Document
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.state.machine.federation_apply import partners_of

_Answer = Annotated[dict[str, Any], Meta(description="As the route of that name answers; empty if it was not read.")]


class CheckResult(Document, frozen=True):
    """The result of one check."""

    code: Annotated[str, Meta(description="Empty if the check has passed.")]
    severity: Severity
    name: Annotated[str, Meta(description="The part that was checked.")]
    subject: Annotated[str, Meta(description="For a server, a holder or an expiry: its name. Otherwise empty.")]
    result: str
    remedy: str
    fails_at: Annotated[datetime | None, Meta(description="When the problem makes something fail; it may be past.")]


class UncheckedPart(Document, frozen=True):
    """A part that could not be checked."""

    subject: str
    reason: str


class CheckDetails(Document, frozen=True):
    """All results, and the facts that ``caserver status`` shows beside them."""

    checks: Annotated[tuple[CheckResult, ...], Meta(description="Also those that have passed.")]
    dev_mode: bool
    partners: Annotated[tuple[str, ...], Meta(description="Trust domains.")]
    health: _Answer
    forecast: _Answer
    upgrade: _Answer
    hosts: _Answer
    holders: _Answer
    revocation: _Answer

    @classmethod
    def of(cls, node: NodeView, facts: Facts, judgement: Judgement) -> CheckDetails:
        """Build the document."""
        return cls(
            checks=_results(judgement.checks),
            dev_mode=judgement.is_dev,
            partners=tuple(partner.trust_domain for partner in partners_of(node.log.state)),
            health=facts.health,
            forecast=facts.forecast,
            upgrade=facts.upgrade,
            hosts=facts.hosts,
            holders=facts.holders,
            revocation=facts.revocation,
        )


class Checks(Document, frozen=True):
    """The health of the cluster."""

    verdict: Annotated[Word, Meta(description="It is unknown if a part was not checked, or a finding is pending.")]
    headline: str
    findings: Annotated[tuple[CheckResult, ...], Meta(description="The worst first.")]
    not_checked: tuple[UncheckedPart, ...]
    details: Annotated[CheckDetails | None, Meta(description="Only with ?details.")]


async def get_checks(node: NodeView, call: Call) -> Reply:
    """Return the verdict on the health of the cluster, with its findings and the parts that could not be checked.

    A server without a leader answers, too. Hosts, tokens and the names of auth methods also need ``acl:read``, and the settings
    of the servers need ``agent:read``.

    This route never counts the holders. Their findings are a few seconds old, or up to a minute in a large fleet. To count them
    anew, first read ``/v1/connect/ca/holders`` at the same server.
    """
    check_ca(node, call)
    tries = call.options.flag("try")
    with_details = call.options.flag("details")
    caller = call.caller(node)
    may = partial(node.gate.allows, caller)
    facts = await Gathering(node, partial(node.leader.execute, caller), may, node.surveyor.latest, tries=tries).facts()
    judgement = node.sightings.aged(judge(facts, with_key_exchange=tries), node.clock.monotonic())
    document = Checks(
        verdict=judgement.word,
        headline=judgement.headline,
        findings=_results(judgement.findings),
        not_checked=tuple(UncheckedPart(subject, reason) for subject, reason in judgement.unread.items()),
        details=CheckDetails.of(node, facts, judgement) if with_details else None,
    )
    return json_reply(node, call, document)


def _results(checks: Iterable[Check]) -> tuple[CheckResult, ...]:
    return tuple(
        CheckResult(check.code, check.severity, check.name, check.subject, check.result, check.remedy, check.fails_at)
        for check in checks
    )
