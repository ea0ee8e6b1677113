"""``/v1/operator/checks``: the verdict that commands and the page show."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import partial
from ipaddress import ip_network
from typing import Annotated

from msgspec import Meta

from caserver.health.facts import Condition
from caserver.health.faults import Fault
from caserver.health.judgement import Judgement, Word, judge
from caserver.pki.checks import Check, Severity
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.checks.gathering import Gathering, Shown
from caserver.server.api.documents.ca import Document, Forecast
from caserver.server.api.documents.hosts import HostsStatus
from caserver.server.api.documents.servers import Health
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.api.handlers.holders import Holders
from caserver.server.api.handlers.revocation import RevocationStatus
from caserver.server.api.handlers.upgrade import UpgradeStatus
from caserver.server.api.http.origin import Restrictions
from caserver.server.state.machine.federation_apply import partners_of

_SIGN = "/v1/connect/ca/sign"
_IF_READ = Meta(description="As the route of that name answers; null if it was not read.")


class CheckResult(Document, frozen=True):
    """The result of one check."""

    code: Annotated[str, Meta(description="Empty if the check has passed.")]
    severity: Severity
    name: Annotated[str, Meta(description="The part that was checked.")]
    subject: Annotated[str, Meta(description="For a server, a holder or an expiry: its name. Otherwise empty.")]
    result: str
    remedy: str
    fails_at: Annotated[datetime | None, Meta(description="When the problem makes something fail; it may be past.")]
    command: Annotated[str, Meta(description="The command that completes the repair. Otherwise empty.")]
    commands: Annotated[tuple[str, ...], Meta(description="All commands in the remedy that call the servers.")]


class UncheckedPart(Document, frozen=True):
    """A part that could not be checked."""

    subject: str
    reason: str
    code: Annotated[str, Meta(description="TooOld, NoACLRead or Failed.")]


class CheckDetails(Document, frozen=True):
    """All results, and the facts that ``caserver status`` shows beside them."""

    checks: Annotated[tuple[CheckResult, ...], Meta(description="Also those that have passed.")]
    dev_mode: bool
    partners: Annotated[tuple[str, ...], Meta(description="Trust domains.")]
    health: Annotated[Health | None, _IF_READ]
    forecast: Annotated[Forecast | None, _IF_READ]
    upgrade: Annotated[UpgradeStatus | None, _IF_READ]
    hosts: Annotated[HostsStatus | None, _IF_READ]
    holders: Annotated[Holders | None, _IF_READ]
    revocation: Annotated[RevocationStatus | None, _IF_READ]

    @classmethod
    def of(cls, node: NodeView, shown: Shown, judgement: Judgement) -> CheckDetails:
        """Build the document."""
        return cls(
            checks=_results(judgement.checks),
            dev_mode=judgement.is_dev,
            partners=tuple(partner.trust_domain for partner in partners_of(node.log.state)),
            health=shown.health,
            forecast=shown.forecast,
            upgrade=shown.upgrade,
            hosts=shown.hosts,
            holders=shown.holders,
            revocation=shown.revocation,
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

    The findings of holders come from a count in the background, and are a few seconds old, or up to a minute in a large fleet.
    There, only the first request after an hour without any waits for a count. For the present findings, first read
    ``/v1/connect/ca/holders`` at the same server.
    """
    check_ca(node, call)
    tries = call.options.flag("try")
    with_details = call.options.flag("details")
    caller = call.caller(node)
    may = partial(node.gate.allows, caller)
    gathering = Gathering(node, partial(node.leader.execute, caller), may, node.surveyor.latest, tries=tries)
    facts = await gathering.facts()
    facts.restricted = dict(_restricted(node, call, facts.conditions))
    judgement = node.sightings.aged(judge(facts, with_key_exchange=tries), node.clock.monotonic())
    document = Checks(
        verdict=judgement.word,
        headline=judgement.headline,
        findings=_results(judgement.findings),
        not_checked=tuple(UncheckedPart(subject, gap.reason, gap.code) for subject, gap in judgement.unread.items()),
        details=CheckDetails.of(node, gathering.shown, judgement) if with_details else None,
    )
    return json_reply(node, call, document)


def _restricted(node: NodeView, call: Call, conditions: Iterable[Condition]) -> Iterator[tuple[str, Fault]]:
    """Yield each server whose ``http_config`` would refuse a CSR of this caller. The trials do not pass through HTTP."""
    is_only_here = call.has_local_address(node) or call.address.startswith("user ")
    for condition in conditions:
        server = condition.server
        restrictions = Restrictions(condition.blocked_paths, tuple(map(ip_network, condition.write_from)))
        found = restrictions.of_path(_SIGN)
        if found is None and (server == node.node_name or not is_only_here):
            found = restrictions.of_write("PUT", call.address)
        if found is not None:
            reason = f"{server} signs no CSR for this machine: {found.reason(server)}"
            yield server, Fault("SigningRestricted", reason, found.remedy(server))


def _results(checks: Iterable[Check]) -> tuple[CheckResult, ...]:
    return tuple(
        CheckResult(
            check.code,
            check.severity,
            check.name,
            check.subject,
            check.result,
            check.remedy,
            check.fails_at,
            check.command,
            check.commands,
        )
        for check in checks
    )
