"""The screen of ``caserver status``: whether anything is wrong, and what is next.

The verdict comes from the servers. Anything that could not be read is unknown.
"""

from __future__ import annotations

import re
import sys
import textwrap
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from caserver.cli.ca.checkup import Checkup, label
from caserver.cli.ca.holders import awaited, status_of
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.style import respelled
from caserver.cli.printers.colour import Colour, padded, paint
from caserver.cli.printers.lists import relative
from caserver.cli.printers.output import counted, left, with_short_remedies
from caserver.cli.printers.progress import size_of
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few, printable
from caserver.health.facts import HOSTS, NO_ACL_READ, TOO_OLD
from caserver.health.holders import revocation_facts
from caserver.pki.checks import Check, Severity, as_documents

EXIT_CODES = {"healthy": 0, "warning": 0, "problem": 1, "unknown": 2}
_COLOURS = {"healthy": Colour.GOOD, "warning": Colour.WARNING, "problem": Colour.BAD, "unknown": Colour.WARNING}
_WIDTH, _HEIGHT = 100, 23  # the 24th line has the prompt
_TITLE, _LABEL = 12, 6  # columns before a fact, and before a problem or the next step
_LONG = 4  # lines of the first problem, and of the next step
_NAMED = 3
_COMMAND = re.compile(r"(?<=: )caserver [^;,]+|`caserver [^`]+`")
_TO_KNOW = {
    TOO_OLD: "to check everything, upgrade the servers: caserver help upgrading",
    NO_ACL_READ: "to check everything, use a token that also has acl:read: -token-file=FILE",
}
_AUTOMATIC = {"Remove": "removes", "Renew": "renews", "Replace": "replaces"}  # first words of actions in the forecast


class Verdict:
    """The state of the CA at one moment."""

    def __init__(self, api: API, status: Any = None) -> None:
        """Ask the servers; CommandFailed if none answers. ``status`` is the answer of ``/v1/connect/ca/status``, if known."""
        checkup = Checkup(api)
        self._unread: dict[str, str] = {}
        # Before the verdict, because this request renews an outdated count of the holders.
        self._status = status or self._read(api, "the roots and services", "/v1/connect/ca/status")
        judgement = checkup.judge()
        self._seen = checkup.facts
        self._refusal = checkup.refusal
        self._unread = {**judgement.unread, **self._unread}
        self._partners = self._read_partners(api) if checkup.partners is None else checkup.partners
        if self._refusal:
            self._unread = {"the CA": self._refusal.result}
        checks = [check for check in judgement.checks if check is not self._refusal]
        judgement = judgement._replace(checks=checks, unread=self._unread)
        self._is_dev = judgement.is_dev
        self._findings = judgement.findings
        self._faults = sum(not check.is_warning for check in self._findings)
        self.word = judgement.word  # one of ``EXIT_CODES``
        self.headline = judgement.headline

    def _read(self, api: API, subject: str, path: str) -> Any:
        try:
            return api.get("", path, stale="")
        except CommandFailed as exc:
            if status_of(exc) == HTTPStatus.NOT_FOUND and path.endswith("partners"):  # an older release has none
                return {"Partners": []}
            self._unread[subject] = str(exc)
            return {}

    def _read_partners(self, api: API) -> list[str] | None:
        answer = self._read(api, "the partners", "/v1/connect/ca/partners")
        return [partner["TrustDomain"] for partner in answer["Partners"]] if answer else None

    def document(self) -> Any:
        """Return the verdict as JSON, followed by the members of ``/v1/connect/ca/status``."""
        return {
            "Verdict": self.word,
            "Checks": with_short_remedies(as_documents(self._findings)),
            "NotChecked": [{"Subject": subject, "Reason": reason} for subject, reason in self._unread.items()],
            "Next": respelled(self._next(), sys.stdout),
            **({"Revocation": with_short_remedies(self._seen.revocation)} if self._seen.revocation else {}),
            **with_short_remedies(self._status),
        }

    def text(self) -> str:
        """Return the screen."""
        width = max(2 * _TITLE, min(_WIDTH, size_of(sys.stdout).columns))
        most = 1 if width == _WIDTH else _LONG  # a narrow terminal gets more lines instead of fewer words
        facts = [line for title, text in self._facts() for line in _item(title, text, _TITLE, width, most)]
        step = _item(paint("Next:", Colour.STRONG), self._next(), _LABEL, width, _LONG)
        problems = self._problems(width, _HEIGHT - len(facts) - len(step) - 4)  # the headline, and three empty lines
        parts = ([paint(self.headline, _COLOURS[self.word])], problems, facts, step)
        return "\n\n".join("\n".join(each) for each in parts if each)

    def _problems(self, width: int, room: int) -> list[str]:
        items = [(label(each), f"{each.name}: {each.result}") for each in self._findings]
        unknown = [(paint("?", Colour.WARNING), f"{subject}: {why}") for subject, why in self._unread.items()]
        items[self._faults : self._faults] = unknown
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
        if hint := seen.upgrade.get("Hint"):
            yield "Upgrade", hint
        if not status:
            yield "Root CA", seen.bundle["ActiveRootID"][:ROOT_ID_SHOWN] or "none yet"
            return
        yield from self._roots()
        yield "Services", self._services()
        if seen.hosts or HOSTS in self._unread:
            yield "Hosts", self._hosts()
        yield "Partners", "unknown" if self._partners is None else first_few(self._partners, _NAMED) or "none"
        yield "Backups", self._backups()
        if seen.revocation:
            yield from revocation_facts(seen.revocation)
        elif status.get("Revoking"):
            yield "Revocation", "unfinished: services may still accept the stolen leaves"
        elif status["Rotation"]:
            yield "Rotation", self._rotation()

    def _servers(self) -> str:
        if self._is_dev:
            return "1 development server; it keeps everything in memory, so do not use it in production"
        if not (servers := self._seen.health.get("Servers")):
            return "unknown"
        running = f"{sum(each['SerfStatus'] == 'alive' for each in servers)} of {len(servers)} connected"
        if (leader := next((each["Name"] for each in servers if each["Leader"]), None)) is None:
            return f"{running}; there is no leader, so the CA signs nothing"
        spare = self._seen.health["FailureTolerance"]
        return f"{running}, leader {leader}; {f'{spare} may fail' if spare else 'the next failure stops the CA'}"

    def _roots(self) -> Iterator[tuple[str, str]]:
        roots = self._status["Roots"]
        if (active := next((each for each in roots if each["Active"]), None)) is None:
            yield "Root CA", "none yet"
            return
        yield "Root CA", f"{active['ID'][:ROOT_ID_SHOWN]}, {self._ends(active['NotAfter'])}"
        chain = [f"the intermediate {self._ends(ends)}"] if (ends := active.get("ChainEndsAt")) else []
        if chain := chain + ["a CSR waits for: caserver roots install-chain FILE"] * bool(self._status.get("CSRWaits")):
            yield "Chain", "; ".join(chain)
        if former := [each for each in roots if not each["Active"]]:
            last = max(each["RemovedAt"] or each["NotAfter"] for each in former)
            names = first_few([each["ID"][:ROOT_ID_SHOWN] for each in former], _NAMED)
            yield "Old roots", f"{names}; trusted for up to {self._left(last)}"

    def _services(self) -> str:
        status, holders = self._status, self._seen.holders
        parts = [f"{status['Services']} with a valid leaf" if status["Services"] else "none has a leaf yet"]
        parts += [f"{len(status['DeniedServices'])} denied"] if status["DeniedServices"] else []
        parts += [f"{counted(holders['Failing'], 'holder')} failing"] if holders.get("Failing") else []
        return "; ".join(parts)

    def _hosts(self) -> str:
        if not (hosts := self._seen.hosts):
            return "unknown"
        absent = ("Away", "Vanished", "Gone") if "Away" in hosts else ("Silent",)
        parts = [f"{hosts['Joined']} joined" if hosts["Joined"] else "none has joined yet"]
        parts += [f"{hosts[each]} {each.lower()}" for each in ("Failing", *absent) if hosts.get(each)]
        parts += [counted(hosts["JoinTokens"], "open invitation")] if hosts.get("JoinTokens") else []
        return "; ".join(parts)

    def _backups(self) -> str:
        if not (backups := self._status.get("Backups")):
            return "unknown"
        if not backups["Enabled"]:
            return "no automatic backups"
        if not backups["LastAt"]:
            return f"automatic; {self._status['Node']} has not written one yet"
        return f"automatic; {self._status['Node']} wrote the last one {relative(backups['LastAt'], self._seen.now)}"

    def _rotation(self) -> str:
        rotation = self._status["Rotation"]
        text = f"{rotation['Moved']} of {counted(rotation['Services'], 'service')} moved to the new root"
        if behind := self._seen.holders.get("HoldersBehind"):  # a service has moved once it has a new leaf
            text += f"; waiting for {awaited(behind, self._seen.holders['Holders'])}"
        return text + ("; it is unknown who else needs the old root" if rotation.get("Unknown", True) else "")

    def _next(self) -> str:
        """Return the most useful step, or the next event."""
        if self._faults and self._findings[0].severity is Severity.PENDING:
            return "stop no further server; to wait for the outcome, run: caserver doctor"
        if self._faults:
            return ("solve the first problem: " if len(self._findings) > 1 else "") + _remedy(self._findings[0])
        if self._refusal:
            return self._refusal.remedy
        if self._unread:
            return _TO_KNOW.get(next(iter(self._unread.values())), "try again; `caserver doctor` may show the cause")
        if self._findings:
            return ("for the first warning, " if len(self._findings) > 1 else "") + _remedy(self._findings[0])
        return self._next_while_healthy()

    def _next_while_healthy(self) -> str:
        if self._seen.holders.get("HoldersBehind"):
            return "wait until all services have the new root; to follow them, run: caserver status -watch"
        if not (self._status.get("Services") or self._seen.hosts.get("Joined")):
            if self._seen.hosts:
                return "let the first host join: caserver invite HOST -service=NAME -out=FILE"
            return "get a first certificate: caserver cert web"
        return self._next_event()

    def _next_event(self) -> str:
        for each in self._seen.forecast["Events"]:
            subject, action, wait = each["Subject"], each["Action"], self._left(each["ActAt"])
            if not each["Automatic"]:
                return f"nothing to do for {wait}. Then {action[:1].lower()}{action[1:]}"
            if (verb := _AUTOMATIC.get(action.partition(" ")[0])) and not subject.startswith("HTTPS"):  # that is daily
                when = "Soon" if wait == "expired" else f"In {wait}"
                return f"nothing to do. {when}, caserver {verb} the {subject[:1].lower()}{subject[1:]}."
        return "nothing to do."

    def _left(self, instant: str) -> str:
        return left(instant, self._seen.now)

    def _ends(self, instant: str) -> str:
        return "has expired" if (time := self._left(instant)) == "expired" else f"expires in {time}"


def _remedy(check: Check) -> str:
    """Return a remedy. If it refers to the command in the result, and that command is the whole repair, name it."""
    _, has_command, command = check.result.rpartition("run: ")
    if not has_command or ";" in command or "FILE" in command:
        return check.remedy
    return re.sub(r"the command( in the reason|(?= with -dry-run))", lambda _: f"`{command}`", check.remedy)


def _item(title: str, text: str, indent: int, width: int, most: int) -> list[str]:
    """Return a text beside its title, in ``most`` lines at most. A command stays in one line, so that it can be copied."""
    text = printable(respelled(text, sys.stdout).replace(".\n", ". ").replace("\n", "; "))
    text = _COMMAND.sub(lambda found: found[0].replace(" ", "\0") if len(found[0]) < width - indent else found[0], text)
    wrapped = textwrap.wrap(text, width - indent, max_lines=most, placeholder=" ...", break_on_hyphens=False)
    lines = [each.replace("\0", " ") for each in wrapped]
    return [padded("" if number else title, indent) + line for number, line in enumerate(lines)]
