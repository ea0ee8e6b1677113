"""Tables and counts of holders. Each answer must be escaped."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holders import Rotation, shared_remedy
from caserver.cli.ca.told import Told
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import counted, table
from caserver.health.holders import after_failure, partners_among_unable, unserved, vanished_text

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus

BEHIND = "Holder that is behind"
_LEFT_OUT_MAX = 20  # rows of each table in a result; more would push the progress off the screen
_COMMANDS_MAX = 10  # below one remedy
_FAILED_BEFORE = (
    "-skip-away does not skip it, because its last report was a failure; the log of its agent has the error."
)
_VANISHED = "ephemeral machines are out of contact; only if they no longer run, run: "
_ASK_PARTNERS = (
    "The hosts of a partner do not report to these servers. Ask the operator of each partner whether they\n"
    "have our present trust bundle. See: caserver partners"
)
_UNLOADED = "A program without a confirmed reload may still use its old files. To check it, give its address to `caserver doctor -tls`."


class HolderPrinter:
    """Describes holders for people."""

    _always_lists = False

    def listed(
        self, holders: Sequence[Straggler], total: int, title: str, *, vanished: int = 0, told: Told | None = None
    ) -> list[str]:
        """Return paragraphs with a table of holders, and the remedy for each reason. Leave out what was ``told``.

        Failing holders come first, and the ``vanished`` ones of ``total`` share one line.
        """
        if told and told.has_exactly(holders, total) and not self._always_lists:
            return []
        others = [holder for holder in holders if not holder.get("IsVanished")]
        vanished = max(vanished, len(holders) - len(others))
        return _paragraphs(others, total, title, vanished, with_presence=self._shows_presence(holders), told=told)

    def _shows_presence(self, holders: Sequence[Straggler]) -> bool:
        return any(holder.get("Presence") for holder in holders)

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        """Return a line with the holders that are not awaited; none if the server does not count them."""
        if "Confirmed" not in report:
            return []
        verified = min(report.get("Verified", 0), report["Confirmed"])
        kinds = {
            "verified": verified,
            "delivered but not verified" if "Verified" in report else "confirmed": report["Confirmed"] - verified,
            "with new files but no confirmed reload": report["Written"],
            f"unable to report{partners_among_unable(report)}": report["Unable"],
            "skipped": skipped,
            "gone": report.get("Gone", 0),
        }
        parts = [f"{number} {text}" for text, number in kinds.items() if number]
        return [f"Holders of leaves: {', '.join(parts)}."] if parts else []

    def rotation_summary(self, rotation: Rotation) -> str:
        """Return the end of the output of -wait. Its last line is the result."""
        report = rotation.answer
        lines = self.counts(report, rotation.progress.skipped)
        if report.get("UnablePartners"):
            lines.append(_ASK_PARTNERS)
        if report["Written"]:
            lines.append(_UNLOADED)
        colour = Colour.GOOD if rotation.progress.is_complete else Colour.BAD
        return "\n".join([*lines, paint(self._headline(rotation), colour)])

    def _headline(self, rotation: Rotation) -> str:
        if not rotation.progress.is_complete:
            return "Not finished: the new root is active, but holders are behind."
        if any(group["Total"] for group in (rotation.skipped, rotation.cut_off) if group):
            return "Finished: only the holders above are known to be behind."
        return self._nobody_behind(rotation.answer)

    def _nobody_behind(self, report: Holders) -> str:
        if report["Unable"] or report["Unattended"] or report.get("Gone") or unserved(report):
            return "Finished: no holder is known to be behind."
        return "Finished: all holders have the new root."


def unknown_holders(reason: str, roots: str) -> list[str]:
    """Return a paragraph that says why further holders may need ``roots``; none without a reason."""
    return [f"It is unknown who else needs {roots}: {reason}."] if reason else []


def left_out(
    skipped: HolderGroup | None, cut_off: HolderGroup | None, unverified: HolderGroup | None = None
) -> list[str]:
    """Return paragraphs with the holders for which a finished change has no proof."""
    found = []
    is_cut = False
    for title, group in (("was skipped", skipped), ("was cut off earlier", cut_off), ("is not verified", unverified)):
        if group:
            found += named({**group, "Named": group["Named"][:_LEFT_OUT_MAX]}, f"Holder that {title}")
            is_cut |= len(group["Named"]) > _LEFT_OUT_MAX
    return found + ([f"For longer lists, run: {with_own_flags('caserver holders')}"] if is_cut else [])


def without_repeats(paragraphs: Sequence[str]) -> list[str]:
    """Leave out each line that an earlier paragraph has, so that several tables share their remedies.

    An indented line belongs to the line above it.
    """
    seen = set[str]()
    found = []
    for paragraph in paragraphs:
        lines = [line for line in re.split(r"\n(?! )", paragraph) if line not in seen]
        seen.update(lines)
        found += ["\n".join(lines)] if lines else []
    return found


def named(group: HolderGroup, title: str) -> list[str]:
    """Like ``HolderPrinter.listed``, for a group of an answer."""
    return _paragraphs(group["Named"], group["Total"], title, group["Vanished"], with_presence=True)


def _paragraphs(
    holders: Sequence[Straggler],
    total: int,
    title: str,
    vanished: int,
    *,
    with_presence: bool,
    told: Told | None = None,
) -> list[str]:
    if not (holders or vanished):
        return []
    holders = sorted(holders, key=lambda holder: not holder.get("IsFailing"))
    told = told or Told()
    remedies = [*_remedies([holder for holder in holders if holder.get("Reason") and not told.has_remedy(holder)])]
    if with_presence:
        failed = [holder for holder in holders if after_failure(holder) and not told.has_holder(holder)]
        remedies += [(f"after {holder['LastFailure']}", _FAILED_BEFORE) for holder in failed]
    if vanished:
        remedies.append(("Vanished", _VANISHED + with_own_flags("caserver holders dismiss -vanished")))
    text = _table(holders, title, vanished, with_presence=with_presence)
    if (more := total - vanished - len(holders)) > 0:
        text += f"\nand {more} more"
    return [text, "\n".join(f"{reason}: {words}" for reason, words in dict.fromkeys(remedies))] if remedies else [text]


def _table(holders: Sequence[Straggler], title: str, vanished: int, *, with_presence: bool) -> str:
    rows = [["Service", title, "Reason", "Presence" if with_presence else "Last contact"]]
    for holder in holders:
        contact = _presence(holder) if with_presence else holder.get("LastContact") or "unknown"
        rows.append([holder["Service"], holder["Holder"], holder.get("Reason", ""), contact])
    if vanished:
        rows.append(["-", vanished_text(vanished), "Vanished", "away"])
    has_reasons = any(row[2] for row in rows[1:])
    return table([row if has_reasons else row[:2] for row in rows]).rstrip()


def _remedies(holders: Sequence[Straggler]) -> Iterator[tuple[str, str]]:
    """Yield each reason with its problem and remedy. Holders that share the words get one command each."""
    commands = defaultdict[tuple[str, str], list[str]](list)
    for holder in holders:
        command = holder.get("Command", "")
        words = f"{holder['Problem']}; {shared_remedy(holder)}"
        commands[holder["Reason"], words].append(command and with_own_flags(command))
    for (reason, words), found in commands.items():
        lines = [*dict.fromkeys(found)]
        if (more := len(lines) - _COMMANDS_MAX) > 0:
            lines[_COMMANDS_MAX:] = [f"and the same for {counted(more, 'other holder')}"]
        # A full stop would be copied with the command.
        yield reason, "\n  ".join([words.rstrip(), *lines]) if lines[1:] else words + (lines[0] or ".")


def _presence(holder: Straggler) -> str:
    text = f"away since {holder['AwaySince']}" if holder.get("AwaySince") else holder.get("Presence") or "-"
    return text + after_failure(holder)
