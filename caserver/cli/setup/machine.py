"""The steps that install or remove a unit of systemd. All are planned first, so that a refusal changes nothing."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path, PurePath
from textwrap import indent
from zlib import crc32

from caserver.cli.files.out_files import warn_of_file
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.manual.help import SHIPPED
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import HERE, conclude, narrate, next_command
from caserver.cli.printers.streams import flush
from caserver.cli.wording.causes import capitalized
from caserver.common.file_types import exists, is_dir
from caserver.common.files import DRAFT, replacing
from caserver.common.text.text_files import Unreadable, read_text

PROGRAM = "/opt/caserver/bin/caserver"  # in the units of deploy/
_ANY = ".*"  # for a file whose content is known to be dispensable
_STAMP = "# Written by `caserver install`, which replaces this file only while it is unchanged ({:08x}).\n"


def execute(command: Sequence[str]) -> tuple[int, str]:
    """Run a program of the system; return its exit code and output."""
    environ = os.environ | {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}  # `su` leaves them out
    done = subprocess.run(command, capture_output=True, cwd="/", env=environ, check=False)  # noqa: S603
    return done.returncode, (done.stdout + done.stderr).decode(errors="replace").strip()


def reload_fault() -> str:
    """Reload the unit of the server; return why that has failed, or an empty text."""
    try:
        code, output = execute(["systemctl", "reload", "caserver"])
    except OSError as exc:
        code, output = 1, str(exc)
    return f"`systemctl reload caserver` failed: {output}" if code else ""


def unit_word(text: str) -> str:
    """Return a path as one word of a unit."""
    return (text if shlex.quote(text) == text else '"' + re.sub(r'["\\]', r"\\\g<0>", text) + '"').replace("%", "%%")


def _stamped(text: str) -> str:
    return _STAMP.format(crc32(text.encode())) + text


def _is_stamped(found: str | None) -> bool:
    return found is not None and found == _stamped(found.partition("\n")[2])


@dataclass(slots=True)
class Outcome:
    """The effect of the planned steps, for the JSON. It has paths and commands, and never the content of a file."""

    is_changed: bool = False
    written: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    kept: dict[str, str] = field(default_factory=dict)  # path -> reason, if it needs one
    commands: list[str] = field(default_factory=list)
    units: list[dict[str, object]] = field(default_factory=list)
    next: list[dict[str, str]] = field(default_factory=list)

    def add_unit(self, name: str, *, enabled: bool, active: bool, needs_restart: bool = False) -> None:
        """Note the state of a unit after the steps."""
        self.units.append({"Name": name, "Enabled": enabled, "Active": active, "NeedsRestart": needs_restart})


@dataclass(slots=True)
class Machine:
    """The machine below ``root``, and the steps that it needs for ``unit``."""

    unit: str
    program: Sequence[str]  # the command line of caserver
    dry_run: bool = False
    root: Path = Path("/")
    execute: Callable[[Sequence[str]], tuple[int, str]] = execute
    steps: list[tuple[str, Callable[[], object]]] = field(default_factory=list)
    verb: str = "install"  # the command that messages name
    parsed: Parsed = field(default_factory=Parsed)  # for the format of the output
    outcome: Outcome = field(default_factory=Outcome)
    first_start: tuple[str, Callable[[], object]] | None = None  # a step that watches a start which may never end

    def tell(self, text: str) -> None:
        """Print a message about a step."""
        narrate(self.parsed, text)

    def conclude(self, **facts: object) -> None:
        """Print the outcome and further ``facts`` if the user has asked for JSON."""
        outcome = self.outcome
        document = {
            "Changed": outcome.is_changed,
            "DryRun": self.dry_run,
            **facts,
            "Units": outcome.units,
            "Written": outcome.written,
            "Removed": outcome.removed,
            "Kept": [{"Path": path, "Reason": reason} for path, reason in outcome.kept.items()],
            "Commands": outcome.commands,
            "Next": outcome.next,
        }
        conclude(self.parsed, document)

    def plan(self, text: str, step: Callable[[], object], listed: list[str], *items: str) -> None:
        """Plan a step, and add the paths or commands by which it changes the machine to their list in the outcome."""
        self.steps.append((text, step))
        listed.extend(items)
        self.outcome.is_changed |= bool(items)

    def at(self, path: str) -> Path:
        """Return the place of an absolute path."""
        return self.root / path.lstrip("/")

    def read(self, path: str) -> str | None:
        """Return the text of a file; None if it is missing, or closed to a dry run."""
        try:
            return read_text(self.at(path), may_be_empty=True)
        except Unreadable as exc:
            if self.dry_run and isinstance(exc.__cause__, PermissionError):
                complain(f"Warning: only root can check {path}; this plan assumes that it is missing")
            elif not isinstance(exc.__cause__, FileNotFoundError):
                raise
        return None

    def has_systemd(self) -> bool:
        """Whether systemd runs the machine."""
        return is_dir(self.at("/run/systemd/system"))

    def require_root(self) -> None:
        """Refuse another user than root, except for a dry run."""
        if not self.dry_run and self.root.stat().st_uid != os.geteuid():
            raise CommandFailed(f"{self.verb} needs root; run it with sudo, or look at its steps with -dry-run")

    def require(self, *hidden: str, systemd: int = 0) -> None:
        """Refuse a machine on which the unit cannot run; a dry run only warns.

        The unit cannot see below ``hidden``, and needs at least the version ``systemd``.
        """
        self.require_root()
        faults = []
        if not self.has_systemd():
            faults.append("systemd does not run here; start `caserver server` or `caserver workload` in another way")
        elif (version := self._systemd_version()) and version < systemd:
            remedy = "use a newer system, or start `caserver server` in another way"
            faults.append(f"the unit needs systemd {systemd} or later, and this machine has {version}; {remedy}")
        program = Path(self.program[0])
        if places := [each for each in hidden if any(p.is_relative_to(each) for p in (program, program.resolve()))]:
            faults.append(f"the unit hides {places[0]}, so it cannot run {program}; see `caserver help install`")
        if faults and not self.dry_run:
            raise CommandFailed("\n".join(faults))
        for each in faults:
            complain(f"Warning: {each}")

    def _systemd_version(self) -> int | None:
        found = re.match(r"systemd (\d+)", self.execute(["systemctl", "--version"])[1])
        return int(found[1]) if found else None

    def run(self, *command: str, remedy: str = "") -> str:
        """Run a command now; CommandFailed with its output."""
        code, output = self.execute(command)
        if code:
            if command[:2] in (("systemctl", "start"), ("systemctl", "restart")):
                output += "\n" + self.execute(["journalctl", f"--unit={self.unit}", "--lines=15", "--output=cat"])[1]
            remedy = remedy or f"correct that, and run {self.verb} again"
            raise CommandFailed(f"`{shlex.join(command)}` failed; {remedy}:\n{indent(output, '    ')}")
        return output

    def command(self, *command: str) -> None:
        """Plan a command."""
        line = shlex.join(command)
        self.plan(f"run {line}", partial(self.run, *command), self.outcome.commands, line)

    def directory(self, path: str, mode: int = 0o755, owner: str = "") -> None:
        """Plan a directory and its parents, unless they exist."""
        if not os.path.isdir(self.at(path)):  # noqa: PTH112 - may be closed
            make = partial(self.at(path).mkdir, mode, parents=True, exist_ok=True)
            self.plan(f"create {path} ({mode:04o})", make, self.outcome.written, path)
            if owner:
                self.command("chown", owner, str(self.at(path)))

    def file(self, path: str, text: str, mode: int = 0o644, owner: str = "", *, shown: str = "", own: str = "") -> None:
        """Plan to write a file whole, unless it has this text. A dry run prints ``shown`` instead of a secret text.

        A former file is set aside, unless it matches the pattern ``own``.
        """
        if self.read(path) != text:
            self.write(path, text.encode(), mode, owner, shown=shown or text.rstrip(), own=own)

    def edit(self, path: str, text: str, *, shown: str) -> None:
        """Plan a text that contains the former one. The file keeps its mode, and a link to it stays."""
        if not exists(self.at(path)):
            self.file(path, text, shown=shown)
            return
        real = PurePath("/", self.at(path).resolve().relative_to(self.root.resolve()))
        self.file(str(real), text, self.at(path).stat().st_mode & 0o777, shown=shown, own=_ANY)

    def write(self, path: str, data: bytes, mode: int, owner: str, *, shown: str, own: str = "") -> None:
        """Plan to write a file whole, as ``file`` does."""

        def write() -> None:
            self.at(path).parent.mkdir(parents=True, exist_ok=True)
            is_own = re.compile(own.encode(), re.DOTALL).fullmatch
            with replacing(self.at(path), mode=mode, is_own=lambda old: bool(is_own(old)), tell=warn_of_file) as file:
                file.write(data)
                if owner:
                    self.run("chown", owner, f"{self.at(path)}{DRAFT}")

        content = f"\n{indent(shown, '    ')}" if self.dry_run else ""
        self.plan(f"write {path} ({mode:04o} {owner or 'root'}){content}", write, self.outcome.written, path)

    def is_shipped(self, name: str, path: str) -> bool:
        """Whether a file is missing, or an unedited file of ``deploy/``, of this or another release."""
        found = self.read(path)
        return found in (None, self._shipped_text(name)) or _is_stamped(found)

    def stamped(self, path: str, text: str) -> None:
        """Plan to write or refresh a file. An edited file stays."""
        if (found := self.read(path)) is None or _is_stamped(found):
            self.file(path, _stamped(text), own=_ANY)
        else:
            self.outcome.kept[path] = "edited"
            complain(
                f"Warning: kept {path}, which you have edited; to get a new one, move it away and run install again"
            )

    def remove_stamped(self, path: str) -> None:
        """Plan to delete a file of ``stamped``, unless it was edited."""
        if _is_stamped(self.read(path)):
            self.plan(f"delete {path}", self.at(path).unlink, self.outcome.removed, path)

    def _shipped_text(self, name: str) -> str:
        text = (SHIPPED / "deploy" / name).read_text(encoding="utf-8")
        return text.replace(f"={PROGRAM} ", f"={' '.join(map(unit_word, self.program))} ")

    def shipped(self, name: str, path: str, *, user: str = "") -> None:
        """Plan to install or refresh a file of ``deploy/``. An edited file stays. ``user`` must be able to run caserver."""
        text = self._shipped_text(name)
        if not self.is_shipped(name, path):
            self.outcome.kept[path] = "edited"
            remedy = "to get the file of this release, move yours away and run install again"
            complain(f"Warning: kept {path}, which differs from `caserver help deploy/{name}`; {remedy}")
        elif (self.read(path) or "").partition("\n")[2] != text:
            if user:
                probe = ("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "--reset-env", *self.program)
                remedy = (
                    f"the user {user} cannot run caserver; install it with umask 022, as `caserver help install` shows"
                )
                self.steps.append((f"check the program as {user}", partial(self.run, *probe, "version", remedy=remedy)))
            self.file(path, _stamped(text), own=_ANY)

    def take_steps(self) -> None:
        """Name and take each planned step; a dry run only names them."""
        if self.dry_run:
            self.tell("\n".join([*(f"Would {text}" for text, _ in self.steps), "Nothing was changed."]))
            return
        for text, step in self.steps:
            self.tell(capitalized(text))
            flush()
            step()

    def apply(self, *, restart: bool, force: bool = False, start: bool = True) -> None:
        """Take all steps, and start the unit. ``restart``: also if it runs, and its files have changed or ``force`` is set."""
        pending = self.at(f"/run/{self.unit}.installing")  # an interrupted run wrote files that systemd has not read
        changed = bool(self.steps) or exists(pending)
        enabled, active = self._unit_state()
        if changed:
            self.command("systemctl", "daemon-reload")
        if start:
            self._plan_start(enabled=enabled, active=active, restart=restart and (changed or force))
        is_running, needs_restart = start or active, changed and active and not restart
        self.outcome.add_unit(self.unit, enabled=start or enabled, active=is_running, needs_restart=needs_restart)
        if needs_restart or not is_running:
            verb = "restart" if is_running else "enable --now"
            self.outcome.next.append(next_command(HERE, f"systemctl {verb} {self.unit}"))
        if self.dry_run:
            self.take_steps()
            return
        if changed:
            pending.touch()
        self.take_steps()
        pending.unlink(missing_ok=True)
        self._report(is_running=is_running, needs_restart=needs_restart)

    def _unit_state(self) -> tuple[bool, bool]:
        """Return whether the unit is enabled, and whether it is active."""
        if not self.has_systemd():
            return False, False
        enabled, active = (self.execute(["systemctl", each, self.unit])[0] == 0 for each in ("is-enabled", "is-active"))
        return enabled, active

    def _plan_start(self, *, enabled: bool, active: bool, restart: bool) -> None:
        if not enabled:
            self.command("systemctl", "enable", self.unit)
        if not active and self.first_start:
            self.command("systemctl", "stop", self.unit)  # an earlier start may still wait, with former files
            self.command("systemctl", "start", "--no-block", self.unit)
            self.steps.append(self.first_start)
        if not active:
            self.command("systemctl", "start", self.unit)
        elif restart:
            self.command("systemctl", "restart", self.unit)

    def _report(self, *, is_running: bool, needs_restart: bool) -> None:
        if not is_running:
            self.tell(f"{self.unit} is installed. To start it: systemctl enable --now {self.unit}")
        elif self.steps:
            self.tell(f"{self.unit} is running.")
        else:
            self.tell(f"{self.unit} is installed and running; no file changed.")
        if needs_restart:
            self.tell(f"It was not restarted. Run `systemctl restart {self.unit}`, on one server at a time.")
