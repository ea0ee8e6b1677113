"""How far the holders have followed a rotation or a revocation, read from the answers of any release."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple

from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus, RevocationWait

_MAY_MOVE = ("Moving", "Partner", "Loading", "NoLeaf", "RestartDue")  # reasons of moving holders, the surest first


class Progress(NamedTuple):
    """The facts that a wait for holders needs. A rotation has only the first five."""

    answer: Holders | RevocationStatus
    awaited: int  # holders that are behind, and were not skipped
    skipped: int
    moving: int
    named: Sequence[Straggler]
    step: str = "rotate"  # the last one that is done
    timers: Sequence[RevocationWait] | None = None  # None: the servers name none
    timed_partners: Sequence[str] = ()  # they cannot report, and only their fixed time is left
    pod_seconds: int = 0
    leader_goes_on: bool = False

    @classmethod
    def of_revocation(cls, report: RevocationStatus) -> Progress:
        """Read the answer about a revocation."""
        awaited = awaited_count(report)
        step = report.get("Step", "rotate")
        is_timed = step == "rotate" and report["ReissueSeconds"] and not awaited
        return cls(
            report,
            awaited=awaited,
            skipped=report["HoldersBehind"] - awaited,
            moving=report.get("Moving", 0),
            named=[holder for holder in report["Behind"] if not (holder.get("IsSkipped") or holder.get("IsVanished"))],
            step=step,
            timers=report.get("Waits"),
            timed_partners=report.get("UnablePartners", ()) if is_timed else (),
            pod_seconds=report.get("PodSeconds", 0),
            leader_goes_on=report.get("Finishes", False) and not report["Fault"],
        )

    def when_forced(self) -> Progress:
        """Return the part that -force awaits: only the holders that are moving. Release 0.3.0 does not count those."""
        if "Moving" not in self.answer:
            return self
        answer = self.answer.copy()
        answer["Unknown"], answer["DueSeconds"] = "", 0
        return self._replace(answer=answer, awaited=self.moving, named=self._named_moving(), pod_seconds=0)

    def _named_moving(self) -> list[Straggler]:
        """Return the named holders that are moving. The answer only counts them, so the latest restarts are left out."""
        able = [each for each in self.named if each.get("Reason") in _MAY_MOVE and not each.get("AwaySince")]
        able.sort(key=lambda each: (_MAY_MOVE.index(each["Reason"]), each.get("DueAt") or ""))
        unnamed = max(0, self.awaited - len(self.named))
        return able[: max(0, self.moving - unnamed)]

    @property
    def is_complete(self) -> bool:
        """Whether no holder is awaited or unknown."""
        return not (self.awaited or self.answer["Unknown"])

    @property
    def up_to_date(self) -> int:
        """The number of holders that are not behind."""
        return self.answer.get("Confirmed", 0) + self.answer.get("Written", 0) + self.answer.get("Unable", 0)

    @property
    def window(self) -> int:
        """Seconds until all running holders have asked for new leaves."""
        return self.answer["ReissueSeconds"]

    @property
    def planned_seconds(self) -> int:
        """Seconds until the last planned move of a holder."""
        return max(self.pod_seconds, self.answer.get("DueSeconds", 0))


class Rotation(NamedTuple):
    """The holders of a rotation. The servers store no skips for it, so the command sorts the holders itself."""

    answer: Holders
    progress: Progress
    cut_off: HolderGroup | None = None
    skipped: HolderGroup | None = None
    away: int = 0  # awaited holders that -skip-away would get past
    vanished: int = 0  # those of them on ephemeral machines

    @classmethod
    def of(cls, report: Holders, *, skips_away: bool) -> Rotation:
        """Read the answer about the holders."""
        if "Awaited" not in report:  # release 0.4.0
            return cls(report, Progress(report, report["HoldersBehind"], 0, report["Moving"], report["Holders"]))
        cut_off = _not_connected(report["CutOff"])  # a connected holder can follow, so it is awaited
        absent = set(map(name_of, cut_off["Named"]))
        named = [
            holder
            for holder in report["Holders"]
            if not (holder["IsVanished"] or holder.get("KeepsWorking") or name_of(holder) in absent)
        ]
        skippable = [holder for holder in named if holder["IsSkippable"] and holder["IsBehind"]]
        away = report["AwaitedAway"] - _working(report)
        vanished = max(0, min(report["Blockers"]["Vanished"], away - len(skippable)))
        if not skips_away:
            return cls(report, _progress(report, named, skipped=0), cut_off, away=away, vanished=vanished)
        progress = _progress(report, [holder for holder in named if holder not in skippable], skipped=away)
        return cls(report, progress, cut_off, skipped={"Total": away, "Vanished": vanished, "Named": skippable})


def _progress(report: Holders, named: Sequence[Straggler], *, skipped: int) -> Progress:
    awaited = max(0, still_awaited(report) - skipped)
    return Progress(report, awaited, still_awaited(report) - awaited, min(report["Moving"], awaited), named)


def still_awaited(report: Holders) -> int:
    """Return how many holders a rotation waits for without a skip."""
    return report.get("Awaited", report["HoldersBehind"]) - _working(report)


def _working(report: Holders) -> int:
    return report["KeepWorking"]["Total"] if "KeepWorking" in report else 0


def _not_connected(group: HolderGroup) -> HolderGroup:
    others = [holder for holder in group["Named"] if holder["Presence"] != "connected"]
    return {**group, "Named": others, "Total": group["Total"] - len(group["Named"]) + len(others)}


def holders_of(api: API, too_old: str) -> Holders:
    """Ask a server for the holders; CommandFailed with ``too_old`` if its release does not know them."""
    try:
        return api.ask(Action("read the holders"), routes.GET_CA_HOLDERS)
    except CommandFailed as exc:
        if status_of(exc) == HTTPStatus.NOT_FOUND:
            raise CommandFailed(too_old) from exc.__cause__
        raise


def awaited_count(report: RevocationStatus) -> int:
    """Return the number of holders that are behind, and were not skipped."""
    skipped = report["Skipped"]["Total"] if "Skipped" in report else 0
    return max(0, report["HoldersBehind"] - skipped)


def is_withdrawn(report: RevocationStatus) -> bool:
    """Return whether the old roots have left the trust bundle."""
    return report.get("Step") == "withdraw"


def shared_remedy(holder: Straggler) -> str:
    """Return the remedy without its last command, which may name the holder."""
    return holder["Remedy"].removesuffix(holder.get("Command", ""))


def name_of(holder: Straggler) -> tuple[str, str]:
    """Return the pair that identifies a holder in all lists."""
    return holder["Service"], holder["Holder"]


def is_partner(holder: Straggler) -> bool:
    """Return whether a holder is another trust domain."""
    return holder.get("Reason") in ("Partner", "PartnerFile")
