"""JSON answers about holders: who has confirmed the roots, who has not, and why."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated

from msgspec import Meta

from caserver.server.api.documents.ca import Count, Document, instant
from caserver.server.holders.evidence import Finding
from caserver.server.holders.reasons import FAILURES, WORDS, Reason
from caserver.server.holders.risks import Risk
from caserver.server.node.survey import Survey

Confirmed = Annotated[Count, Meta(description="Holders whose programs have confirmed it; one for each service.")]
Written = Annotated[Count, Meta(description="Holders that have only written files.")]
Unable = Annotated[Count, Meta(description="Holders that cannot report, and have received what they need.")]
UnablePartners = Annotated[tuple[str, ...], Meta(description="Trust domains of the partners that count as unable.")]
Moving = Annotated[Count, Meta(description="Holders that have not confirmed, without a failure and still in time.")]
Failing = Annotated[Count, Meta(description="Holders that report a failure, whether they are behind or not.")]
AtRisk = Annotated[Count, Meta(description="Holders whose reports show that they break unless they move.")]
DueSeconds = Annotated[
    int, Meta(description="Until the last planned move: of exec_roots, a pod, or a partner that polls.")
]


class Straggler(Document, frozen=True):
    """A holder that lacks the present roots or a leaf under them, or that reports a failure."""

    service: str
    holder: str
    reason: Annotated[str, Meta(description="A code; empty while a server of release 0.3.0 or older runs.")] = ""
    problem: str = ""
    remedy: str = ""
    is_failing: Annotated[bool, Meta(description="Whether it reports a failure.")] = False
    is_behind: bool = True
    last_contact: datetime | None = None
    due_at: Annotated[datetime | None, Meta(description="When it will move by itself, if that is planned.")] = None
    host_id: Annotated[str, Meta(description="If it is a host that has joined.")] = ""
    risk: Annotated[str, Meta(description="What breaks first unless it moves; empty while it is moving.")] = ""
    breaks_at: Annotated[datetime | None, Meta(description="When that happens at the latest.")] = None
    is_at_risk: Annotated[bool, Meta(description="Whether its own reports show that risk.")] = False

    @classmethod
    def of(cls, found: Finding, risk: Risk | None = None) -> Straggler:
        """Build the document."""
        return cls(
            found.service,
            found.holder,
            found.reason,
            *WORDS.get(found.reason, WORDS[Reason.OTHER]),
            is_failing=found.reason in FAILURES,
            is_behind=found.is_behind,
            last_contact=instant(found.last_contact) if found.last_contact else None,
            due_at=instant(found.due_at) if found.due_at else None,
            host_id=found.host_id,
            risk=risk.text if risk else "",
            breaks_at=instant(risk.at) if risk else None,
            is_at_risk=bool(risk and risk.is_reported),
        )

    @classmethod
    def all_of(cls, survey: Survey, findings: Iterable[Finding]) -> tuple[Straggler, ...]:
        """Build the documents of these findings, with their risks."""
        return tuple(cls.of(each, survey.risks.get(each)) for each in findings)
