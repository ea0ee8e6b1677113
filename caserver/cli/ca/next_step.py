"""The last line of ``caserver status``: the most useful step, or the next event."""

from __future__ import annotations

from caserver.cli.ca.holders import still_awaited
from caserver.cli.ca.verdict import Verdict
from caserver.cli.frame.own_flags import typable, with_own_flags
from caserver.cli.printers.output import left
from caserver.common.former_sentences.health import expiry_kind
from caserver.common.problems import ExpiryKind
from caserver.health.cluster import with_its_command
from caserver.health.facts import NO_ACL_READ, TOO_OLD, Facts
from caserver.pki.checks import Severity
from caserver.remedies import outside, run, runbook

_TO_KNOW = {
    TOO_OLD.code: runbook("upgrading", to="upgrade the servers and check everything"),
    NO_ACL_READ.code: outside("to check everything, use a token that has acl:read and agent:read, too"),
}
# The events that are worth a word. An HTTPS certificate is renewed daily.
_AUTOMATIC: dict[str, str] = {
    ExpiryKind.ROOT: "replaces",
    ExpiryKind.FORMER_ROOT: "removes",
    ExpiryKind.INTERMEDIATE: "renews",
    ExpiryKind.TOKEN: "renews",
}
_WHILE_PENDING = outside("stop no server for now").then(run("doctor", to="wait for the outcome"))


def next_step(verdict: Verdict) -> str:
    """Return the advice for the worst that is known."""
    findings = verdict.judgement.findings
    if findings and findings[0].severity is Severity.PENDING:
        return typable(_WHILE_PENDING)
    if findings and findings[0].severity is Severity.FAILURE:
        return with_its_command(findings[0]).remedy
    if verdict.refusal:
        return verdict.refusal.remedy
    if gap := next(iter(verdict.judgement.unread.values()), None):
        return typable(_TO_KNOW.get(gap.code, run("doctor", to="try again and see the cause")))
    return with_its_command(findings[0]).remedy if findings else _while_healthy(verdict)


def _while_healthy(verdict: Verdict) -> str:
    facts = verdict.facts
    if facts.holders and still_awaited(facts.holders):
        return typable(run("holders -wait", to="wait until all services have the new root"))
    if (verdict.status and verdict.status["Services"]) or (facts.hosts and facts.hosts["Joined"]):
        return _next_event(facts)
    if facts.hosts:
        return f"let the first host join, for example: {with_own_flags('caserver invite web-1 -service=web -out=web-1.join')}"
    return f"get a first certificate: {with_own_flags('caserver cert web')}"


def _next_event(facts: Facts) -> str:
    for event in facts.forecast["Events"] if facts.forecast else ():
        wait = left(event["ActAt"], facts.now)
        if not event["Automatic"]:
            return f"nothing to do for {wait}. Then, {_continued(event['Action'])}"
        if verb := _AUTOMATIC.get(event.get("Kind") or expiry_kind(event["Subject"])):
            when = "Soon" if wait == "expired" else f"In {wait}"
            return f"nothing to do. {when}, caserver {verb} the {_continued(event['Subject'])}."
    return "nothing to do."


def _continued(text: str) -> str:
    return text[:1].lower() + text[1:]
