"""The last line of ``caserver status``: the most useful step, or the next event."""

from __future__ import annotations

from caserver.cli.ca.verdict import Verdict
from caserver.cli.printers.output import left
from caserver.common.former_sentences.health import expiry_kind
from caserver.common.problems import ExpiryKind
from caserver.health.facts import NO_ACL_READ, TOO_OLD, Facts
from caserver.pki.checks import Check, Severity

_TO_KNOW = {
    TOO_OLD.code: "to check everything, upgrade the servers: caserver help upgrading",
    NO_ACL_READ.code: "to check everything, use a token that also has acl:read: -token-file=FILE",
}
# The events that are worth a word. An HTTPS certificate is renewed daily.
_AUTOMATIC: dict[str, str] = {
    ExpiryKind.ROOT: "replaces",
    ExpiryKind.FORMER_ROOT: "removes",
    ExpiryKind.INTERMEDIATE: "renews",
    ExpiryKind.TOKEN: "renews",
}
# Remedies that refer to the command in the reason, with that command in its place.
_WITH_COMMAND = {
    "NotListed": "add it with `{}`, or stop it",
    "RevocationUnfinished": "run `{}`, unless it is still running",
    "RootDistrusted": "run `{}` with -dry-run to see which services break, then without",
    "CANotYetValid": "check the clocks of the servers; then run `{}`",
    "RotatedInFuture": "check the clocks of the servers; then run `{}`",
}


def next_step(verdict: Verdict) -> str:
    """Return the advice for the worst that is known."""
    findings = verdict.judgement.findings
    if findings and findings[0].severity is Severity.PENDING:
        return "stop no further server; to wait for the outcome, run: caserver doctor"
    if findings and findings[0].severity is Severity.FAILURE:
        return ("solve the first problem: " if len(findings) > 1 else "") + _remedy(findings[0])
    if verdict.refusal:
        return verdict.refusal.remedy
    if gap := next(iter(verdict.judgement.unread.values()), None):
        return _TO_KNOW.get(gap.code, "try again; `caserver doctor` may show the cause")
    if findings:
        return ("for the first warning, " if len(findings) > 1 else "") + _remedy(findings[0])
    return _while_healthy(verdict)


def _while_healthy(verdict: Verdict) -> str:
    facts = verdict.facts
    if facts.holders and facts.holders["HoldersBehind"]:
        return "wait until all services have the new root; to follow them, run: caserver status -watch"
    if (verdict.status and verdict.status["Services"]) or (facts.hosts and facts.hosts["Joined"]):
        return _next_event(facts)
    if facts.hosts:
        return "let the first host join: caserver invite HOST -service=NAME -out=FILE"
    return "get a first certificate: caserver cert web"


def _next_event(facts: Facts) -> str:
    for event in facts.forecast["Events"] if facts.forecast else ():
        wait = left(event["ActAt"], facts.now)
        if not event["Automatic"]:
            return f"nothing to do for {wait}. Then {_continued(event['Action'])}"
        if verb := _AUTOMATIC.get(event.get("Kind") or expiry_kind(event["Subject"])):
            when = "Soon" if wait == "expired" else f"In {wait}"
            return f"nothing to do. {when}, caserver {verb} the {_continued(event['Subject'])}."
    return "nothing to do."


def _continued(text: str) -> str:
    return text[:1].lower() + text[1:]


def _remedy(check: Check) -> str:
    remedy = check.remedy
    if check.command and check.code in _WITH_COMMAND:
        remedy = _WITH_COMMAND[check.code].format(check.command)
    return remedy
