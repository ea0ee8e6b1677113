"""The table of holders, its remedies, and the counts of their states. Each answer must be escaped."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, cast

from caserver.cli.ca.holders import Rotation, name_of, shared_remedy
from caserver.cli.ca.told import Told
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import counted, table
from caserver.cli.printers.states import painted
from caserver.common.holder_names import short_name
from caserver.common.text.quoting import first_few
from caserver.health.holder_states import HolderState, state_of
from caserver.health.holders import holder_counts, titles, unserved, vanished_text

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus

BEHIND, CUT_OFF = "Holder that is behind", "Holder that is cut off"  # as in the tables of the released spellings
_TITLES = {BEHIND: "These holders are behind:", CUT_OFF: "These holders are cut off:"}
ROWS_MAX = 20  # in a result; more would push the progress off the screen
_COMMANDS_MAX = 10  # below one remedy
_IDS_MAX = 3  # before one remedy
_DOUBTFUL = frozenset({"PortClosed", "OtherProtocol", "OtherCAs", "PodsUnseen", "Removed", "Replaced"})  # reasons
_ORDER = {state.value: place for place, state in enumerate(HolderState)}
_VANISHED = "Only if the vanished machines no longer run, run: "
_ASK_PARTNERS = (
    "The hosts of a partner do not report to these servers. Ask the operator of each partner whether they\n"
    "have our present trust bundle. See: "
)
NOBODY: HolderGroup = {"Total": 0, "Vanished": 0, "Named": []}  # in place of a group that an older server lacks


class HolderPrinter:
    """Describes holders for people."""

    def listed(
        self, holders: Sequence[Straggler], total: int, title: str, *, vanished: int = 0, told: Told | None = None
    ) -> list[str]:
        """Return paragraphs with a table of holders, and their remedies. Leave out what was ``told``.

        The ``vanished`` ones of ``total`` share one line. ``title`` is ``BEHIND`` or ``CUT_OFF``.
        """
        if told and told.has_exactly(holders, total):
            return []
        group = counting_vanished(holders, total, vanished)
        told = told or Told()
        advised = [holder for holder in group["Named"] if not (told.has_remedy(holder) or holder.get("IsSkippable"))]
        found = paragraphs(group, advised=advised)
        return [_TITLES[title], *found] if found else []

    def left_behind(
        self,
        title: str,
        skipped: HolderGroup | None,
        cut_off: HolderGroup | None,
        unverified: HolderGroup | None,
        told: Told,
    ) -> list[str]:
        """Return paragraphs with the holders for which a finished change has no proof, unless they merely lack a check."""
        return left_out(title, skipped, cut_off, group_of(doubtful(unverified)), told=told)

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        """Return a line that counts the holders; none if the server does not count them, or during a revocation."""
        text = holder_counts(report, skipped) if "Confirmed" in report and not dict(report).get("RootIDs") else ""
        lines = [f"Holders: {text}."] if text else []
        if lost := cast("Holders", report).get("LostHosts"):
            lines.append(
                f"A restore has lost {counted(lost, 'further host')}, whose agents get no new leaves. "
                f"For the repair, run: {with_own_flags('caserver doctor')}"
            )
        return lines

    def rotation_summary(self, rotation: Rotation) -> str:
        """Return the end of the output of -wait. Its last line is the result."""
        report = rotation.answer
        lines = self.counts(report)
        if holders := without_reload(report):
            lines.append(
                f"Nothing shows that these programs reload, so they may still use their old files: {titles(holders)}."
            )
        if report.get("UnablePartners"):
            lines.append(_ASK_PARTNERS + with_own_flags("caserver partners"))
        if (working := report.get("KeepWorking", NOBODY))["Total"]:
            names = titles(working["Named"], working["Total"])
            lines.append(f"Not awaited, because these leaves were fetched once and keep working: {names}.")
        colour = Colour.GOOD if rotation.progress.is_complete else Colour.BAD
        return "\n".join([*lines, paint(self._headline(rotation), colour)])

    def _headline(self, rotation: Rotation) -> str:
        if not rotation.progress.is_complete:
            return "Not finished: the new root is active, but holders are behind."
        groups = rotation.skipped, rotation.cut_off, rotation.answer.get("KeepWorking")
        if any(group["Total"] for group in groups if group):
            return "Finished: only the holders above are known to be behind."
        return self._nobody_behind(rotation.answer)

    def _nobody_behind(self, report: Holders) -> str:
        doubts = report["Unable"], report["Unattended"], report.get("Gone"), report.get("LostHosts")
        if any(doubts) or unserved(report) or without_reload(report):
            return "Finished: no holder is known to be behind."
        return "Finished: all holders have the new root."


def without_reload(report: Holders | RevocationStatus) -> list[Straggler]:
    """Return the holders whose programs nothing tells to load new files."""
    return [holder for holder in report.get("Unverified", NOBODY)["Named"] if holder.get("LacksReload")]


def doubtful(unverified: HolderGroup | None) -> list[Straggler]:
    """Return the unverified holders that need an action. The others merely lack a check."""
    named = (unverified or NOBODY)["Named"]
    return [holder for holder in named if holder.get("LacksReload") or holder["Reason"] in _DOUBTFUL]


def unknown_holders(reason: str, roots: str) -> list[str]:
    """Return a paragraph that says why further holders may need ``roots``; none without a reason."""
    return [f"It is unknown who else needs {roots}: {reason}."] if reason else []


def merged(*groups: HolderGroup | None) -> HolderGroup:
    """Return the holders of several groups. One that is in several of them has its most urgent row."""
    given = [group for group in groups if group]
    rows = dict[tuple[str, ...], "Straggler"]()
    for holder in _by_state(holder for group in given for holder in group["Named"]):
        rows.setdefault((*name_of(holder), holder.get("HostID", "")), holder)
    vanished = max((group["Vanished"] for group in given), default=0)
    unnamed = sum(group["Total"] - group["Vanished"] - len(group["Named"]) for group in given)
    return {"Total": len(rows) + vanished + unnamed, "Vanished": vanished, "Named": [*rows.values()]}


def group_of(holders: Sequence[Straggler]) -> HolderGroup:
    """Return these holders as a group."""
    return {"Total": len(holders), "Vanished": 0, "Named": [*holders]}


def counting_vanished(holders: Sequence[Straggler], total: int, vanished: int) -> HolderGroup:
    """Return these holders as a group in which vanished machines are only counted."""
    named = [holder for holder in holders if not holder.get("IsVanished")]
    return {"Named": named, "Total": total, "Vanished": max(vanished, len(holders) - len(named))}


def left_out(title: str, *groups: HolderGroup | None, told: Told | None = None) -> list[str]:
    """Return paragraphs with the holders that a finished change has left behind. Skipped ones need no remedy."""
    group = merged(*groups)
    shown = group["Named"][:ROWS_MAX]
    found = paragraphs({**group, "Named": shown}, advised=[each for each in shown if not each.get("IsSkippable")])
    found = [title, found[0], *(told or Told()).news(found[1:])] if found else []
    return found + (
        [f"For the whole list, run: {with_own_flags('caserver holders')}"] if shown != group["Named"] else []
    )


def paragraphs(group: HolderGroup, *, advised: Sequence[Straggler]) -> list[str]:
    """Return the table of a group, and the remedies of the ``advised`` holders; nothing for an empty group."""
    if not (group["Named"] or group["Vanished"]):
        return []
    text = _table(_by_state(group["Named"]), group["Vanished"])
    if (more := group["Total"] - group["Vanished"] - len(group["Named"])) > 0:
        text += f"\nand {more} more"
    return [text, *filter(None, ["\n".join(remedies(_by_state(advised)))])]


def after_progress(details: Sequence[str], result: Sequence[str]) -> str:
    """Return the end of an output. Only paragraphs with details need empty lines around them."""
    end = "\n".join(result)
    return "\n" + "\n\n".join([*details, end]) if details else end


def vanished_advice(count: int) -> list[str]:
    """Return the paragraph that ends the holders of vanished machines; none without them."""
    return [_VANISHED + with_own_flags("caserver holders dismiss -vanished")] if count else []


def _by_state(holders: Iterable[Straggler]) -> list[Straggler]:
    return sorted(holders, key=lambda holder: _ORDER.get(state_of(holder), 0))


def _table(holders: Sequence[Straggler], vanished: int) -> str:
    rows = [_row(holder) for holder in holders]
    if vanished:
        rows.append({"Holder": vanished_text(vanished), "State": painted(HolderState.OFFLINE)})
    titles = [
        title for title in ("ID", "Service", "Holder", "State", "Checked", "Cause") if any(title in row for row in rows)
    ]
    return table([titles, *([row.get(title, "") for title in titles] for row in rows)]).rstrip()


def _row(holder: Straggler) -> Mapping[str, str]:
    """An older server knows no ID, and accepts only the whole name."""
    row = {"Service": holder["Service"], "Holder": holder["Holder"], "State": painted(state_of(holder))}
    if "ID" in holder:
        row |= {
            "ID": holder["ID"],
            "Holder": short_name(holder["Holder"]),
            "Checked": "yes" if holder["IsChecked"] else "no",
        }
    cause = holder.get("Problem", "")
    if state_of(holder) == HolderState.OFFLINE and (contact := holder.get("LastContact")):
        cause += f" (last contact: {contact})"
    return row | ({"Cause": cause} if cause else {})


def _ids(holders: Sequence[Straggler]) -> str:
    ids = [*dict.fromkeys(holder.get("ID") or holder["Holder"] for holder in holders)]
    return f"For {first_few(ids, _IDS_MAX)}: "


def remedies(holders: Sequence[Straggler], label: Callable[[Sequence[Straggler]], str] = _ids) -> Iterator[str]:
    """Yield each remedy after the ``label`` of its holders. Holders that share the words get one command each."""
    sharing = defaultdict[tuple[str, str], list["Straggler"]](list)
    for holder in holders:
        if holder.get("Remedy"):
            sharing[holder["Problem"], shared_remedy(holder)].append(holder)
    for (_, words), own in sharing.items():
        lines = [*dict.fromkeys(holder.get("Command", "") for holder in own)]
        if (more := len(lines) - _COMMANDS_MAX) > 0:
            lines[_COMMANDS_MAX:] = [f"and the same for {counted(more, 'other holder')}"]
        # A full stop would be copied with the command.
        yield label(own) + ("\n  ".join([words.rstrip(), *lines]) if lines[1:] else words + (lines[0] or "."))
