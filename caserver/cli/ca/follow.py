"""The flag -wait of ``rotate`` and ``holders``: follow a rotation until the holders have confirmed it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from caserver.cli.ca.blockers import awaited_blockers, rotation_blockers, skip_advice
from caserver.cli.ca.command_lines import Retry, next_line
from caserver.cli.ca.holder_narrator import WaitNarrator, progress_shown, teller
from caserver.cli.ca.holder_texts import (
    BEHIND,
    HolderPrinter,
    after_progress,
    unknown_holders,
)
from caserver.cli.ca.holder_wait import Wait
from caserver.cli.ca.holders import Rotation, holders_of
from caserver.cli.ca.told import Told
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import persistently
from caserver.cli.frame.flags import CommandFailed, Flag, Parsed, Takes, UsageError
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.output import escaped, warning
from caserver.health.holders import check_unattended

if TYPE_CHECKING:
    from caserver.common.answers.holders import Holders

SKIP_AWAY = Flag(
    "skip-away",
    "With -wait: do not wait for holders that are offline. They catch up when they return.",
    takes=Takes.NOTHING,
)
TOO_OLD = "-wait needs a server of release 0.4.0; upgrade it, or leave out -wait"
_GOES_ON = "The rotation goes on; see: {}"
_FOLLOW = "Apply the remedies; no further rotation is needed. To follow the holders, run:\n  {}"
_AGAIN = "caserver holders"  # a repeated `rotate` would replace the root again


class Following(NamedTuple):
    """How the user wants to follow a rotation."""

    waits: bool
    skips_away: bool

    @classmethod
    def parse(cls, parsed: Parsed) -> Following:
        """Read the flags; UsageError if -skip-away would have no effect."""
        following = cls(parsed.switch("wait"), parsed.switch(SKIP_AWAY.name))
        if following.skips_away and not following.waits:
            raise UsageError("-skip-away needs -wait")
        return following

    def require_presence(self, holders: Holders | None) -> None:
        """Raise CommandFailed for -skip-away if the servers do not know who is away."""
        if self.skips_away and (holders is None or "AwaitedAway" not in holders):
            raise CommandFailed("-skip-away needs release 0.5.0 on all servers. Nothing has changed.")


def wait_for_holders(
    parsed: Parsed,
    api: API,
    following: Following,
    printer: HolderPrinter,
    before: Holders | None = None,
    warnings: Sequence[str] = (),
    *,
    is_cross_signed: bool = False,
) -> Holders:
    """Do -wait."""
    read = partial(holders_of, api, TOO_OLD)
    again = next_line(_AGAIN, parsed)
    with progress_shown(parsed):
        return follow(
            read,
            teller(parsed),
            printer=printer,
            skips_away=following.skips_away,
            again=again,
            before=before,
            warnings=warnings,
            is_cross_signed=is_cross_signed,
        )


def follow(
    read: Callable[[], Holders],
    tell: Callable[[str], None],
    pause: Callable[[float], None] = pause,
    *,
    printer: HolderPrinter,
    skips_away: bool = False,
    again: str = _AGAIN,
    before: Holders | None = None,
    warnings: Sequence[str] = (),
    is_cross_signed: bool = False,
) -> Holders:
    """Return the holders when none is awaited or unknown, or when they have stalled. Print the result.

    ``before`` are the holders before the rotation; their blockers are printed first. The lines in ``warnings`` precede the result.
    """

    def look() -> Rotation:
        return Rotation.of(
            persistently(read, pause, _GOES_ON.format(with_own_flags("caserver status"))), skips_away=skips_away
        )

    narrator = WaitNarrator(tell)
    retry = Retry(again)
    if (before := escaped(before)) and "Blockers" in before:
        blockers = awaited_blockers(before["Blockers"], skips_away=skips_away, is_cross_signed=is_cross_signed)
        narrator.announce(
            rotation_blockers(before, retry, skips_away=skips_away, is_cross_signed=is_cross_signed), blockers
        )
    rotation = look()
    wait = Wait(rotation.progress, pause, narrator)
    while not wait.has_stalled and (rotation.progress.moving or not rotation.progress.is_complete):
        wait.pause(rotation.progress)
        rotation = look()
        wait.note(rotation.progress, is_patient=True)
    tell(_result(Rotation.of(escaped(rotation.answer), skips_away=skips_away), retry, printer, narrator.told, warnings))
    return rotation.answer


def is_done(report: Holders, *, skips_away: bool = False) -> bool:
    """Return whether all awaited holders are known to have the active root."""
    return Rotation.of(report, skips_away=skips_away).progress.is_complete


def _result(rotation: Rotation, retry: Retry, printer: HolderPrinter, told: Told, warnings: Sequence[str]) -> str:
    progress = rotation.progress
    behind = [holder for holder in progress.named if holder["IsBehind"] and not progress.is_complete]
    found = printer.listed(behind, progress.awaited, BEHIND, vanished=rotation.vanished, told=told)
    found += told.news(unknown_holders(rotation.answer["Unknown"], "the old root"))
    found += printer.left_behind(
        "These holders still lack the new root:", rotation.skipped, rotation.cut_off, None, told
    )
    if not progress.is_complete:
        found += told.news(
            [_FOLLOW.format(with_own_flags("caserver status -watch")), *skip_advice(rotation.away, retry)]
        )
    unattended = [warning(f"{check.result}; {check.remedy}.") for check in check_unattended(rotation.answer)]
    return after_progress(found, [*warnings, *unattended, printer.rotation_summary(rotation)])
