"""The screen of ``caserver status``: the verdict, the problems, the facts and the next step."""

from __future__ import annotations

import re
import sys
import textwrap
from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING

from caserver.cli.ca.checkup import label
from caserver.cli.ca.holder_narrator import awaited
from caserver.cli.ca.holders import still_awaited
from caserver.cli.ca.next_step import next_step
from caserver.cli.ca.verdict import Verdict
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, padded, paint
from caserver.cli.printers.lists import relative
from caserver.cli.printers.output import counted, left
from caserver.cli.printers.progress import size_of
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few, printable
from caserver.health.cluster import tolerance
from caserver.health.facts import HOSTS
from caserver.health.holders import revocation_facts
from caserver.pki.checks import as_documents

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import CAStatus, RotationStatus

_COLOURS = {"healthy": Colour.GOOD, "warning": Colour.WARNING, "problem": Colour.BAD, "unknown": Colour.WARNING}
_WIDTH, _HEIGHT = 100, 23  # the 24th line has the prompt
_TITLE, _LABEL = 12, 6  # columns before a fact, and before a problem or the next step
_LONG = 4  # lines of the first problem
_STEP_MAX = 420  # characters of the next step. A part of a remedy may do harm, so it is never cut.
_NAMED = 3
_COMMAND = re.compile(r"(?<=: )caserver [^;,]+|`caserver [^`]+`")


class Screen:
    """Shows one verdict."""

    def __init__(self, verdict: Verdict) -> None:
        self._judgement = verdict.judgement
        self._seen = verdict.facts
        self._status = verdict.status
        self._partners = verdict.partners
        self._next = next_step(verdict)

    def document(self) -> dict[str, object]:
        """Return the verdict as JSON, followed by the members of ``/v1/connect/ca/status``."""
        document: dict[str, object] = {
            "Verdict": self._judgement.word,
            "Checks": as_documents(self._judgement.findings),
            "NotChecked": self._judgement.not_checked,
            "Next": self._next,
        }
        if self._seen.revocation:
            document["Revocation"] = self._seen.revocation
        if self._status:
            document.update(self._status)
        return document

    def text(self) -> str:
        """Return the screen."""
        width = max(2 * _TITLE, min(_WIDTH, size_of(sys.stdout).columns))
        most = 1 if width == _WIDTH else _LONG  # a narrow terminal gets more lines instead of fewer words
        facts = [line for title, text in self._facts() for line in _item(title, text, _TITLE, width, most)]
        advice = (
            self._next
            if len(self._next) <= _STEP_MAX
            else f"to read the remedy, run: {with_own_flags('caserver doctor')}"
        )
        step = _item(paint("Next:", Colour.STRONG), advice, _LABEL, width, None)
        problems = self._problems(width, _HEIGHT - len(facts) - len(step) - 4)  # the headline, and three empty lines
        parts = ([paint(self._judgement.headline, _COLOURS[self._judgement.word])], problems, facts, step)
        return "\n\n".join("\n".join(each) for each in parts if each)

    def _problems(self, width: int, room: int) -> list[str]:
        findings = self._judgement.findings
        faults = sum(not check.is_warning for check in findings)
        items = [(label(check), f"{check.name}: {check.result}") for check in findings]
        items[faults:faults] = [
            (paint("?", Colour.WARNING), f"{subject}: {gap.reason}") for subject, gap in self._judgement.unread.items()
        ]
        lines: list[str] = []
        for number, (mark, text) in enumerate(items):
            new = _item(mark, text, _LABEL, width, 2 if number else _LONG)
            if number and len(lines) + len(new) + (number < len(items) - 1) > room:
                return [*lines, f"{'':{_LABEL}}and {len(items) - number} more; `caserver doctor` explains them"]
            lines += new
        return lines

    def _facts(self) -> Iterator[tuple[str, str]]:
        seen, status = self._seen, self._status
        yield "Servers", self._servers()
        if seen.upgrade and (hint := seen.upgrade["Hint"]):
            yield "Upgrade", hint
        if not status:
            yield "Root CA", seen.bundle["ActiveRootID"][:ROOT_ID_SHOWN] or "none yet"
            return
        yield from self._roots(status)
        yield "Services", self._services(status)
        if seen.hosts or HOSTS in self._judgement.unread:
            yield "Hosts", self._hosts()
        yield "Partners", "unknown" if self._partners is None else first_few(self._partners, _NAMED) or "none"
        yield "Backups", self._backups(status)
        if seen.revocation:
            yield from revocation_facts(seen.revocation)
        elif status.get("Revoking"):
            yield "Revocation", "unfinished: services may still accept the stolen leaves"
        elif status["Rotation"]:
            yield "Rotation", self._rotation(status["Rotation"])

    def _servers(self) -> str:
        if self._judgement.is_dev:
            return "1 development server; it keeps everything in memory, so do not use it in production"
        if not (self._seen.health and (servers := self._seen.servers)):
            return "unknown"
        running = f"{sum(each['SerfStatus'] == 'alive' for each in servers)} of {len(servers)} connected"
        if (leader := next((each["Name"] for each in servers if each["Leader"]), None)) is None:
            return f"{running}; this server knows no leader, so it signs nothing"
        return f"{running}, leader {leader}; {tolerance(self._seen.health, self._judgement.checks)}"

    def _roots(self, status: CAStatus) -> Iterator[tuple[str, str]]:
        roots = status["Roots"]
        if (active := next((each for each in roots if each["Active"]), None)) is None:
            yield "Root CA", "none yet"
            return
        yield "Root CA", f"{active['ID'][:ROOT_ID_SHOWN]}, {self._ends(active['NotAfter'])}"
        chain = [f"the intermediate {self._ends(ends)}"] if (ends := active.get("ChainEndsAt")) else []
        if chain := chain + ["a CSR waits for its certificate, which `caserver roots install-chain` takes"] * bool(
            status.get("CSRWaits")
        ):
            yield "Chain", "; ".join(chain)
        if former := [each for each in roots if not each["Active"]]:
            last = max(each["RemovedAt"] or each["NotAfter"] for each in former)
            names = first_few([each["ID"][:ROOT_ID_SHOWN] for each in former], _NAMED)
            yield "Old roots", f"{names}; trusted for up to {self._left(last)}"

    def _services(self, status: CAStatus) -> str:
        holders = self._seen.holders
        parts = [f"{status['Services']} with a valid leaf" if status["Services"] else "none has a leaf yet"]
        parts += [f"{len(status['DeniedServices'])} denied"] if status["DeniedServices"] else []
        parts += [f"{counted(holders['Failing'], 'holder')} failing"] if holders and holders.get("Failing") else []
        return "; ".join(parts)

    def _hosts(self) -> str:
        if not (hosts := self._seen.hosts):
            return "unknown"
        counts = {"failing": hosts.get("Failing")}
        if hosts.get("Away") is None:  # an older server knows only the logins
            counts["silent"] = hosts["Silent"]
        else:
            counts["offline"] = hosts["Away"] + hosts["Vanished"] + hosts["Gone"] + hosts.get("RunOnce", 0)
        parts = [f"{hosts['Joined']} joined" if hosts["Joined"] else "none has joined yet"]
        parts += [f"{count} {word}" for word, count in counts.items() if count]
        parts += [counted(hosts["JoinTokens"], "open invitation")] if hosts.get("JoinTokens") else []
        return "; ".join(parts)

    def _backups(self, status: CAStatus) -> str:
        if not (backups := status.get("Backups")):
            return "unknown"
        if not backups["Enabled"]:
            return "no automatic backups"
        if not backups["LastAt"]:
            return f"automatic; {status['Node']} has no backup yet"
        return f"automatic; {status['Node']} wrote the last one {relative(backups['LastAt'], self._seen.now)}"

    def _rotation(self, rotation: RotationStatus) -> str:
        text = f"{rotation['Moved']} of {counted(rotation['Services'], 'service')} moved to the new root"
        holders = self._seen.holders
        # A service has moved once it has a new leaf.
        if holders and (behind := still_awaited(holders)):
            text += f"; waiting for {awaited(behind, holders['Holders'])}"
        if holders and (working := holders.get("KeepWorking", {}).get("Total")):
            text += f"; {counted(working, 'old leaf', 'old leaves')} fetched once"
        return text + ("; it is unknown who else needs the old root" if rotation.get("Unknown", True) else "")

    def _left(self, instant: str) -> str:
        return left(instant, self._seen.now)

    def _ends(self, instant: str) -> str:
        return "has expired" if (time := self._left(instant)) == "expired" else f"expires in {time}"


def _item(title: str, text: str, indent: int, width: int, most: int | None) -> list[str]:
    """Return a text beside its title, in ``most`` lines at most.

    A command stays in one line, so that it can be copied. Without a limit, that line may be longer than ``width``.
    """
    room = width - indent if most else inf
    text = printable(text.replace(".\n", ". ").replace(":\n", ": ").replace("\n", "; "))
    text = _COMMAND.sub(lambda found: found[0].replace(" ", "\0") if len(found[0]) < room else found[0], text)
    wrapped = textwrap.wrap(
        text, width - indent, max_lines=most, placeholder=" ...", break_on_hyphens=False, break_long_words=bool(most)
    )
    lines = [each.replace("\0", " ") for each in wrapped]
    return [padded("" if number else title, indent) + line for number, line in enumerate(lines)]
