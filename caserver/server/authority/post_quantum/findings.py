"""Judges the holders after a trial, and says whether the change may go on. Pure functions.

A service accepts only if each of its holders has said so in this very trial. Silence is never taken for acceptance.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from shlex import quote

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.errors import InvalidConfig
from caserver.pki.post_quantum.parameters import KNOWN_VERSIONS
from caserver.pki.post_quantum.trial import DOUBTS, REFUSALS, UNTRIED, Verdict
from caserver.remedies import outside, run
from caserver.server.authority.post_quantum.rules import Question
from caserver.server.holders.census import Census
from caserver.server.holders.holding import Holding, Process
from caserver.server.holders.reasons import Reason
from caserver.server.holders.reported import GRACE
from caserver.server.operations.ca import Plan
from caserver.server.operations.post_quantum import Consent, TrialFinding, TrialResult
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.partner_views import NO_BUNDLE_FORM

_HOLDERS_NAMED, _LINES_MAX = 3, 50
_UNKNOWN, _CALLS = "(unknown)", "(calls)"  # in the place of a service
_CLIENTS = (
    "no trial sees how a program calls others; it must use TLS 1.3 and offer ML-DSA, so each cluster of Envoy needs "
    "tls_maximum_protocol_version: TLSv1_3, and {} in signature_algorithms"
)
_SILENT = "its agent did not answer the trial"
_NO_REPORTS = "it sends no reports, like pods and `caserver cert`"
_GAPS = "some leaves have no record of their holders"
_READERS = f"a program has lately read /.well-known/spiffe-bundle, which will fail: {NO_BUNDLE_FORM}"
_TRUSTING = f"another caserver has lately fetched our roots as a partner, which will fail: {NO_BUNDLE_FORM}"
_REVIVED = Note(
    NoteCode.MLDSA_LEAVES_RETURN,
    "Leaves get ML-DSA keys, too, because LeafKeyType or the key type of a service is still set.",
)
_WORDS: Mapping[str, str] = {str(code): text for code, text in (REFUSALS | DOUBTS).items()}


class Progress(Struct, frozen=True):
    """How many reports have a verdict, and whether further ones may come."""

    answers: int
    is_complete: bool


def progress(census: Census, trial_id: str) -> Progress:
    """Count the answers. Several processes may share the name of a holder, so even a quiet one is awaited."""
    running = [each for holding in census.holdings for each in holding.reports if not each.is_last]
    answers = sum(each.trial == trial_id for each in running)
    return Progress(answers, answers == len(running) and not census.awaits_reports)


def result_of(state: CAState, census: Census, question: Question, trial_id: str, now: int) -> TrialResult:
    """Sort the services by their worst holder."""
    holders = defaultdict[str, dict[str, list[str]]](dict)
    for holding in census.holdings:
        for reason in _reasons(holding, trial_id, now):
            holders[holding.service].setdefault(reason, []).append(holding.name)
    accepting, refusing, unchecked = list[str](), list[TrialFinding](), list[TrialFinding]()
    for service, by_reason in sorted(holders.items()):
        if not any(by_reason):
            accepting.append(service)
        for reason, names in sorted(by_reason.items()):
            finding = TrialFinding(service, tuple(sorted(names)[:_HOLDERS_NAMED]), reason)
            if reason:
                (refusing if reason in REFUSALS.values() else unchecked).append(finding)
    unchecked += (TrialFinding(_UNKNOWN, (), each) for each in _unknown(state, census))
    if question.leaves and census.holdings:
        unchecked.append(TrialFinding(_CALLS, (), _CLIENTS.format(", ".join(question.leaves).replace("-", ""))))
    return TrialResult(question.root, question.leaves, tuple(accepting), tuple(refusing), tuple(unchecked))


def _reasons(holding: Holding, trial_id: str, now: int) -> set[str]:
    """Return the reasons of all processes of a holder; an empty one stands for acceptance."""
    if not holding.reports:
        return {_NO_REPORTS}
    answered = [each for each in holding.reports if each.trial == trial_id]
    found = {"" if each.verdict == Verdict.ACCEPTS else _WORDS.get(each.verdict, _SILENT) for each in answered}
    asked = (process.report for process in holding.processes if _was_asked(process, now))
    return found | {_SILENT for report in asked if report and report.trial != trial_id}


def _was_asked(process: Process, now: int) -> bool:
    """A process that seems replaced may only have lost its server during the trial."""
    if process.retired is Reason.REPLACED:
        return process.may_run or now - process.last_seen.last_at < GRACE
    return not process.retired


def _unknown(state: CAState, census: Census) -> Iterator[str]:
    if doubt := census.doubt() or (_GAPS if census.has_gaps else ""):
        yield doubt
    if state.has_mldsa_root:  # the readers get an error already
        return
    if census.is_bundle_read:
        yield _READERS
    if census.is_offer_read:
        yield _TRUSTING


def bundle_endpoints(census: Census) -> list[str]:
    """Name the services at which other trust domains read the roots."""
    return sorted({each.service for each in census.holdings if any(one.serves_bundle for one in each.reports)})


def lines(result: TrialResult) -> list[Note]:
    """Return the result for people."""
    leaves = f" and {', '.join(result.leaves)} leaves" if result.leaves else ""
    found = [
        Note(
            NoteCode.TRIAL,
            f"Trial of chains with an {result.root} root{leaves}:",
            root=result.root,
            leaves=list(result.leaves),
        )
    ]
    found.append(
        Note(
            NoteCode.TRIAL_ACCEPTED,
            f"  accept     {first_few([*result.accepting], _LINES_MAX) or '(none)'}",
            services=list(result.accepting),
        )
    )
    for title, findings in (("refuse", result.refusing), ("unchecked", result.unchecked)):
        found += (
            Note(
                NoteCode.TRIAL_FINDING,
                f"  {title:11}{_line(each)}",
                verdict=title,
                service=each.service,
                holders=list(each.holders),
                reason=each.reason,
            )
            for each in findings[:_LINES_MAX]
        )
        if len(findings) > _LINES_MAX:
            found.append(
                Note(
                    NoteCode.MORE_TRIAL_FINDINGS,
                    f"  {title:11}{len(findings) - _LINES_MAX} more; -dry-run -format=json lists all",
                    verdict=title,
                    count=len(findings) - _LINES_MAX,
                )
            )
    return found + [
        Note(NoteCode.NOT_TRIED, f"  warning    {problem}; {remedy}", use=use)
        for use, (problem, remedy) in UNTRIED.items()
    ]


def _line(finding: TrialFinding) -> str:
    where = f" on {', '.join(finding.holders)}" if finding.holders else ""
    return f"{finding.service}{where}: {finding.reason}"


def faults(result: TrialResult, consent: Consent) -> list[str]:
    """Return why the change must stop, with the remedies; nothing if the operator has accepted every doubt."""
    found: list[str] = []
    if refusing := sorted({each.service for each in result.refusing} - {*consent.refusing}):
        names = quote(",".join(each.replace("%", "%25").replace(",", "%2C") for each in refusing[:_LINES_MAX]))
        found.append(f"Upgrade the services that refuse. To let them break instead, add -allow-refusal={names}")
        found += _needless(result, consent)
    if result.unchecked and not consent.unchecked:
        trial = result.root + "".join(f" -trial-leaf={each}" for each in result.leaves[:1])
        doctor = f"`caserver doctor -trial={trial} -tls`"
        found.append(
            f"Check the unchecked lines yourself, a program by giving its address to {doctor}; then add -allow-unchecked"
        )
    heading = "this change could break services"
    return [heading, *lines(result), f"{KNOWN_VERSIONS}.", *found] if found else []


def with_result(plan: Plan, result: TrialResult, consent: Consent) -> Plan:
    """Return the plan with the result of its trial, or a refusal."""
    if found := faults(result, consent):
        return replace(Plan.refused(InvalidConfig("\n".join(found)), plan.modify_index), trial=result)
    is_revived = result.leaves and not any(each.key == "LeafKeyType" for each in plan.changes)
    effects = (*lines(result), *([_REVIVED] if is_revived else []), *plan.effects)
    added = warnings(result, consent, is_rotation=plan.rotated)
    return replace(plan, trial=result, effects=effects, warnings=(*plan.warnings, *added))


def warnings(result: TrialResult, consent: Consent, *, is_rotation: bool = False) -> Iterator[Note]:
    """Name the services that the operator lets break, and the names that were not needed."""
    refusing = {each.service for each in result.refusing}
    if refusing:
        back = run("rotate undo") if is_rotation else outside("set the former key type")
        yield Note(
            NoteCode.SERVICES_REFUSE_TRIAL,
            f"these services have refused the trial: {first_few(sorted(refusing))}",
            services=sorted(refusing),
        ).with_remedy(back.given("if they fail with the new chains"))
    yield from _needless(result, consent)


def _needless(result: TrialResult, consent: Consent) -> Iterator[Note]:
    if needless := sorted({*consent.refusing} - {each.service for each in result.refusing}):
        yield Note(
            NoteCode.NEEDLESS_CONSENT,
            f"-allow-refusal names services that have not refused: {first_few(needless)}",
            services=needless,
        )
