"""Names the holders that block a change, and prints the command line that gets past them."""

from __future__ import annotations

import shlex
from typing import NamedTuple

from caserver.cli.ca.holders import Report, listed, named
from caserver.cli.calls.api import API_FLAGS
from caserver.cli.frame.flags import DRY_RUN, Parsed
from caserver.cli.printers.output import counted
from caserver.common.text.quoting import printable, without_password
from caserver.health.holders import unserved

BLOCKS = "Holder that blocks"
_FORCE_COST = "A program that is cut off still accepts the stolen leaves, and may refuse honest peers"


class Retry(NamedTuple):
    """The command to which advice adds a flag."""

    line: str = "caserver connect ca revoke -continue"
    may_skip: bool = False  # the cluster level has -skip-away

    def adding(self, *flags: str) -> str:
        """Return an indented line to copy."""
        present = shlex.split(self.line)
        return "  " + " ".join([self.line, *(flag for flag in flags if flag not in present)])


def same_line(words: str, parsed: Parsed) -> str:
    """Return the command of a dry run for a shell, without -dry-run."""
    return _line(words, parsed, [name for name in parsed.given if name != DRY_RUN.name])


def next_line(words: str, parsed: Parsed, *kept: str) -> str:
    """Return another command for a shell. It has the user's flags that reach the servers, and the ``kept`` ones."""
    wanted = {*kept, *(flag.name for flag in API_FLAGS)}
    return _line(words, parsed, [name for name in parsed.given if name in wanted])


def _line(words: str, parsed: Parsed, names: list[str]) -> str:
    flags = []
    for name in names:
        value = parsed.given[name]
        if isinstance(value, bool):
            flags += [f"-{name}"] if value else []
        elif (name, value) != ("format", "text"):
            values = value if isinstance(value, list) else [value]
            flags += [f"-{name}={shlex.quote(_shown(name, text))}" for text in values]
    return " ".join(["caserver", words, *flags])


def _shown(flag: str, value: str) -> str:
    """Keep secrets out of the output, which often ends in a log."""
    if flag == "token" and value:
        return "TOKEN"
    return printable(without_password(value) if flag == "http-addr" else value)


def revocation_blockers(report: Report, retry: Retry, *, force: bool) -> list[str]:
    """Return paragraphs about all that a revocation will wait for in vain. The texts must be escaped."""
    blockers = report["Blockers"]
    found = named(blockers, "Holder that -force cuts off" if force else BLOCKS)
    if blockers["Unknown"]:
        found.append(f"It is unknown who else needs the old roots: {blockers['Unknown']}.")
    if found and force:
        found.append(f"-force does not wait for them. {_FORCE_COST}.")
    elif found:
        found = [
            "Services accept the stolen leaves as long as these holders block the revocation:",
            *found,
            *ways_past(blockers, retry),
        ]
    return [*found, *_unawaited(report), *unsure(blockers)]


def _unawaited(report: Report) -> list[str]:
    """Name the programs that a revocation breaks if they still run, because no agent gives them the new root."""
    removed = unserved(report)
    return listed(removed, len(removed), "Holder that nothing waits for")


def ways_past(blockers: Report, retry: Retry) -> list[str]:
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
        remedy = "Repair what you can" if others else "Check your services with `caserver connect ca doctor -tls`"
        found.append(
            f"{remedy}. Otherwise only -force gets past {' and '.join(kinds)}.\n{_FORCE_COST}. To accept that, run:\n"
            + retry.adding("-force")
        )
    return found


def rotation_blockers(holders: Report, retry: Retry, *, skips_away: bool) -> list[str]:
    """Return paragraphs about the holders that will not follow a rotation; none if the server does not know them."""
    if not (blockers := holders.get("Blockers")):
        return []
    if skips_away:
        blockers = without_skippable(blockers)
    found = named(blockers, BLOCKS)
    if found:
        found.insert(0, "These holders will not follow the rotation now, so they block -wait.")
    if blockers["Unknown"]:
        found.append(f"Unknown holders block -wait: {blockers['Unknown']}.")
    return [*found, *skip_advice(blockers["Skippable"], retry), *unsure(blockers)]


def skip_advice(away: int, retry: Retry) -> list[str]:
    """Return the line that follows a rotation without the holders that are away."""
    return [f"To wait for all but {_away(away)}, run:\n{retry.adding('-wait', '-skip-away')}"] if away else []


def without_skippable(blockers: Report) -> Report:
    """Return the blockers that remain with -skip-away."""
    remaining = [holder for holder in blockers["Named"] if not holder["IsSkippable"]]
    total = blockers["Total"] - blockers["Skippable"]
    return {**blockers, "Total": total, "Named": remaining, "Vanished": 0, "Skippable": 0}


def unsure(blockers: Report) -> list[str]:
    """Say that the list of blockers may be incomplete."""
    if not blockers["Unsure"]:
        return []
    text = (
        f"The presence of {counted(blockers['Unsure'], 'holder')} is unknown, as for a minute after an election, or with older releases.\n"
        "Such a holder may block, and -skip-away skips it only if it turns out to be away."
    )
    return [text]


def _away(count: int) -> str:
    return "the holder that is away" if count == 1 else f"the {count} holders that are away"
