"""Names the holders that block a change, and the flag that gets past them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.holder_texts import HolderPrinter, named, unknown_holders
from caserver.cli.printers.output import counted
from caserver.health.holders import unserved

if TYPE_CHECKING:
    from caserver.common.answers.holders import Blockers, Holders
    from caserver.common.answers.revocation import RevocationStatus

BLOCKS = "Holder that blocks"
_FORCE_COST = "A program that is cut off still accepts the stolen leaves, and may refuse honest peers"


def revocation_blockers(report: RevocationStatus, retry: Retry, printer: HolderPrinter, *, force: bool) -> list[str]:
    """Return paragraphs about all that a revocation will wait for in vain. The texts must be escaped."""
    blockers = report["Blockers"]
    found = named(blockers, "Holder that -force cuts off" if force else BLOCKS)
    found += unknown_holders(blockers["Unknown"], "the old roots")
    if found and force:
        found.append(f"-force does not wait for them. {_FORCE_COST}.")
    elif found:
        found = [
            "Services accept the stolen leaves as long as these holders block the revocation:",
            *found,
            *ways_past(blockers, retry),
        ]
    return [*found, *_unawaited(report, printer), *unsure(blockers)]


def _unawaited(report: RevocationStatus, printer: HolderPrinter) -> list[str]:
    """Name the programs that a revocation breaks if they still run, because no agent gives them the new root."""
    removed = unserved(report)
    return printer.listed(removed, len(removed), "Holder that nothing waits for")


def ways_past(blockers: Blockers, retry: Retry) -> list[str]:
    """Return the narrowest flag that gets a revocation past each kind of blocker, with its cost."""
    skippable = blockers["Skippable"] if retry.may_skip else 0
    others = blockers["Total"] - skippable
    found = []
    if skippable:
        found.append(
            "A holder that is away catches up when it returns. If its program still runs, it accepts the stolen leaves\n"
            f"until then, and may refuse honest peers. To go on without {_away(skippable)}, run:\n"
            + retry.adding("-skip-away")
        )
    if others or blockers["Unknown"]:
        kinds = [counted(others, "other holder" if skippable else "holder")] if others else []
        kinds += ["the unknown holders"] if blockers["Unknown"] else []
        found.append(
            f"First apply the remedies above. Only if you cannot, -force gets past {' and '.join(kinds)}.\n"
            f"{_FORCE_COST}. To accept that, run:\n" + retry.adding("-force")
        )
    return found


def rotation_blockers(holders: Holders, retry: Retry, *, skips_away: bool) -> list[str]:
    """Return paragraphs about the holders that will not follow a rotation; none if the server does not know them."""
    if not (blockers := holders.get("Blockers")):
        return []
    blockers = awaited_blockers(blockers, skips_away=skips_away)
    found = named(blockers, BLOCKS)
    if found:
        found.insert(0, "These holders will not follow the rotation now, so they block -wait.")
    if blockers["Unknown"]:
        found.append(f"Unknown holders block -wait: {blockers['Unknown']}.")
    return [*found, *skip_advice(blockers["Skippable"], retry), *unsure(blockers)]


def skip_advice(away: int, retry: Retry) -> list[str]:
    """Return the line that follows a rotation without the holders that are away."""
    return [f"To wait for all but {_away(away)}, run:\n{retry.adding('-wait', '-skip-away')}"] if away else []


def awaited_blockers(blockers: Blockers, *, skips_away: bool) -> Blockers:
    """Return the blockers that a rotation waits for."""
    if not skips_away:
        return blockers
    remaining = [holder for holder in blockers["Named"] if not holder["IsSkippable"]]
    total = blockers["Total"] - blockers["Skippable"]
    return {**blockers, "Total": total, "Named": remaining, "Vanished": 0, "Skippable": 0}


def unsure(blockers: Blockers) -> list[str]:
    """Say that the list of blockers may be incomplete."""
    if not blockers["Unsure"]:
        return []
    text = (
        f"The presence of {counted(blockers['Unsure'], 'holder')} is unknown, as for a minute after an election or a restore.\n"
        "Such a holder may block, and -skip-away skips it only if it turns out to be away."
    )
    return [text]


def _away(count: int) -> str:
    return "the holder that is away" if count == 1 else f"the {count} holders that are away"
