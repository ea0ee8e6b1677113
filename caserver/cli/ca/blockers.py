"""Names the holders that block a change, and the one way past them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.holder_texts import group_of, paragraphs, unknown_holders, without_reload
from caserver.cli.printers.output import counted
from caserver.health.holders import has_own_remedy, lasting_blockers, return_of, unserved

if TYPE_CHECKING:
    from caserver.common.answers.holders import Blockers, Holders
    from caserver.common.answers.revocation import RevocationStatus

_COST = "accept the stolen leaves, and may refuse honest peers"


def revocation_blockers(report: RevocationStatus, retry: Retry, *, force: bool) -> list[str]:
    """Return paragraphs about all that a revocation will wait for in vain. The texts must be escaped."""
    blockers = report["Blockers"]
    advised = [holder for holder in blockers["Named"] if not retry.may_skip or has_own_remedy(holder)]
    found = paragraphs(blockers, advised=advised) + unknown_holders(blockers["Unknown"], "the old roots")
    if found and force:
        found.insert(0, f"-force cuts off these holders. Their programs then still {_COST}:")
    elif found:
        found = ["Services accept the stolen leaves as long as the revocation waits for:", *found]
        found += way_past(blockers, retry)
    return found + unsure(blockers)


def unreached(report: RevocationStatus) -> list[str]:
    """Name the programs that a revocation breaks if they run, because nothing gives them the new root."""
    holders = [*without_reload(report), *unserved(report)]
    found = paragraphs(group_of(holders), advised=holders)
    return [f"The revocation may not reach these programs. They would then {_COST}:", *found] if found else []


def way_past(blockers: Blockers, retry: Retry) -> list[str]:
    """Return the line that goes on without the offline holders, with its cost; none if there is no such holder."""
    if not (offline := blockers["Skippable"] if retry.may_skip else 0):
        return []
    them, programs = ("it", "its program") if offline == 1 else ("them", "their programs")
    text = (
        f"For {_offline(offline)}, {return_of(blockers)}, or go on without {them}.\n"
        f"In that case, {programs} may accept the stolen leaves and refuse honest peers. To go on, run:"
    )
    return [f"{text}\n{retry.adding('-skip-away')}"]


def last_resort(others: int, retry: Retry, *, has_unknown: bool) -> list[str]:
    """Return the line that cuts off the blockers that no skip covers; none if there is none."""
    kinds = [counted(others, "holder")] if others > 0 else []
    kinds += ["the unknown holders"] if has_unknown else []
    if not kinds:
        return []
    text = (
        f"First apply the remedies above. Only if you cannot, -force gets past {' and '.join(kinds)}.\n"
        f"Programs that are cut off still {_COST}. To accept that, run:"
    )
    return [f"{text}\n{retry.adding('-force')}"]


def needs_operator(report: RevocationStatus) -> bool:
    """Return whether a revocation waits only for leaves that were fetched once. No further wait can change that."""
    blockers = report["Blockers"]
    behind = [holder for holder in report["Behind"] if not holder.get("IsSkipped")]
    if not (behind and all(holder.get("IsFetchedOnce") for holder in behind)):
        return False
    return 0 < blockers["Skippable"] == blockers["Total"] and not (blockers["Vanished"] or report["Moving"])


def rotation_blockers(holders: Holders, retry: Retry, *, skips_away: bool, is_cross_signed: bool) -> list[str]:
    """Return paragraphs about the holders that will not follow a rotation; none if the server does not know them."""
    if not (blockers := holders.get("Blockers")):
        return []
    blockers = awaited_blockers(blockers, skips_away=skips_away, is_cross_signed=is_cross_signed)
    found = paragraphs(blockers, advised=[holder for holder in blockers["Named"] if not holder["IsSkippable"]])
    if found:
        found.insert(0, "These holders will not follow the rotation now, so they block -wait:")
    if blockers["Unknown"]:
        found.append(f"Unknown holders block -wait: {blockers['Unknown']}.")
    return [*found, *skip_advice(blockers["Skippable"], retry), *unsure(blockers)]


def skip_advice(offline: int, retry: Retry) -> list[str]:
    """Return the line that follows a rotation without the offline holders."""
    text = f"Bring {_offline(offline)} back, or wait only for the others:"
    return [f"{text}\n{retry.adding('-wait', '-skip-away')}"] if offline else []


def awaited_blockers(blockers: Blockers, *, skips_away: bool, is_cross_signed: bool) -> Blockers:
    """Return the blockers that a rotation waits for."""
    if not skips_away:
        return lasting_blockers(blockers) if is_cross_signed else blockers
    remaining = [holder for holder in blockers["Named"] if not holder["IsSkippable"]]
    total = blockers["Total"] - blockers["Skippable"]
    return {**blockers, "Total": total, "Named": remaining, "Vanished": 0, "Skippable": 0}


def unsure(blockers: Blockers) -> list[str]:
    """Say that the list of blockers may be incomplete."""
    if not (count := blockers["Unsure"]):
        return []
    return [
        f"{counted(count, 'holder')} may still reconnect after a change among the servers, or turn out to be offline."
    ]


def _offline(count: int) -> str:
    return "the offline holder" if count == 1 else f"the {count} offline holders"
