"""The forms in which release 0.5.0 and older exchange faults: a code and one sentence. These classes are declared shapes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from caserver.common.problems import Details
from caserver.health import facts, faults
from caserver.health.codes import UPKEEP_CODES, is_in_former_condition, row_of


class Fault(NamedTuple):
    """A fault whose age is known."""

    code: str
    reason: str
    lasted: float  # seconds


class Condition(NamedTuple):
    """The members of ``facts.Condition`` that release 0.5.0 knows, with only some of the faults."""

    server: str
    is_leader: bool
    faults: tuple[Fault, ...]
    untried: str
    serves_https: bool
    writes_backups: bool
    is_trial_due: bool = False

    @classmethod
    def of(cls, own: facts.Condition) -> Condition:
        """Leave out the faults that release 0.5.0 takes from the released routes, because it would show them twice."""
        kept = (fault for fault in own.faults if is_in_former_condition(fault.code) and fault.code not in UPKEEP_CODES)
        told = tuple(Fault(fault.code, _place(own, fault) + fault.text, fault.lasted) for fault in kept)
        return cls(own.server, own.is_leader, told, own.untried, own.serves_https, own.writes_backups, own.is_trial_due)

    def read(self) -> facts.Condition:
        """Return the condition of an older server."""
        told = tuple(faults.Fault(fault.code, fault.reason, lasted=fault.lasted) for fault in self.faults)
        return facts.Condition(
            self.server,
            self.is_leader,
            told,
            self.untried,
            self.serves_https,
            self.writes_backups,
            self.is_trial_due,
            is_complete=False,
        )


def _place(own: facts.Condition, fault: faults.Fault) -> str:
    """Release 0.5.0 adds the name of a follower only to NoLeader."""
    is_named = own.is_leader or fault.code == "NoLeader" or row_of(fault.code).names_server
    return "" if is_named else f"{own.server}: "


def as_pairs(found: Iterable[faults.Fault]) -> tuple[tuple[str, str], ...]:
    """Return code and sentence of each fault."""
    return tuple((fault.code, fault.text) for fault in found)


def as_details(found: Iterable[faults.Fault]) -> tuple[Details, ...]:
    """Return the values that go with ``as_pairs``."""
    return tuple(Details(fault.subject, fault.command) for fault in found)
