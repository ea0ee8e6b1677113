"""Prints the plan or the result of a change of the CA."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_texts import HolderPrinter
from caserver.cli.frame.flags import DRY_RUN, Parsed
from caserver.cli.frame.own_flags import with_own_flags_in
from caserver.cli.printers.output import as_json, complain, counted, escaped, say, say_now, table, warning
from caserver.cli.printers.results import DRY_RUN_DONE
from caserver.common.former_sentences.notes import notes_of
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import change_text
from caserver.errors import COMMANDS

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan, RootChange, SettingChange


ROTATED = "Root rotated!"
UNCHANGED = "Nothing changes: the configuration is already in force."


class PlanPrinter:
    """Prints changes for people: the details, then the warnings, then the result."""

    holders = HolderPrinter()

    def change(self, parsed: Parsed, plan: Plan | None, done: str, blockers: Sequence[str] = ()) -> None:
        """Print the answer to a change. ``done`` is the result of a success, and ``blockers`` are paragraphs of a dry run."""
        if parsed.text("format") == "json":
            say(as_json(plan or {}))
            if blockers:
                complain("\n" + "\n\n".join(blockers))
        elif plan and plan.get("Faults"):
            notes = notes_of(plan.get("Warnings"), plan.get("WarningCodes"))
            commands = [command for note in notes for command in note.names(COMMANDS)]
            say("This change would be refused:\n\n" + with_own_flags_in("\n".join(plan["Faults"]), commands))
        elif parsed.switch(DRY_RUN.name):
            say_now(self._planned(escaped(plan), blockers))
        else:
            say_now(self._done(escaped(plan), done))

    def rotation(self, parsed: Parsed, plan: Plan | None) -> None:
        """Print the answer to `rotate`."""
        if (shown := _rotation_as_text(parsed, plan)) is None:
            self.change(parsed, plan, ROTATED)
        else:
            say_now(self._rotation(*shown))

    def rotation_before_wait(self, parsed: Parsed, plan: Plan | None) -> list[str]:
        """Print the answer to `rotate -wait` as progress, and return the warnings, which follow the wait."""
        if (shown := _rotation_as_text(parsed, plan)) is None:
            self.change(parsed, plan, ROTATED)
            return []
        say_now(self._rotation_begun(*shown))
        return warning_lines(shown[0])

    def _planned(self, plan: Plan | None, blockers: Sequence[str]) -> str:
        body = [*details(plan, dry_run=True, with_ids=with_short_ids), *blockers]
        if is_unchanged(plan):
            return _in_order(body, warning_lines(plan), UNCHANGED)
        return _in_order(["The plan:", *body], warning_lines(plan), DRY_RUN_DONE)

    def _done(self, plan: Plan | None, done: str) -> str:
        if plan and (rotation := plan.get("Rotation")):
            lines = [*_changes(plan), _rotated(rotation), f"Reason: {plan['Reason']}", *_effects(plan, rotation)]
            return _in_order(["\n".join(lines)], warning_lines(plan), done)
        body = details(plan, dry_run=False, with_ids=with_short_ids)
        return _in_order(body, warning_lines(plan), UNCHANGED if is_unchanged(plan) else done)

    def _rotation(self, plan: Plan, rotation: RootChange) -> str:
        return "\n".join([*_effects(plan, rotation), *warning_lines(plan), _rotated(rotation)])

    def _rotation_begun(self, plan: Plan, rotation: RootChange) -> str:
        return "\n".join([_rotated(rotation), *_effects(plan, rotation)])


def _rotation_as_text(parsed: Parsed, plan: Plan | None) -> tuple[Plan, RootChange] | None:
    """Return the escaped plan with its new root; None if there is no new root, or the user wants JSON."""
    if parsed.text("format") == "json" or not plan or plan.get("Faults"):
        return None
    shown = escaped(plan)
    return (shown, rotation) if (rotation := shown.get("Rotation")) else None


def _in_order(paragraphs: Sequence[str], warnings: Sequence[str], result: str) -> str:
    return "\n\n".join(filter(None, [*paragraphs, "\n".join(warnings), result]))


def with_short_ids(text: str) -> str:
    """Return a text with the beginning of each root ID, which all commands accept."""
    return re.sub(r"\b[0-9a-f]{2}(?::[0-9a-f]{2}){19}\b(?!:[0-9a-f])", lambda found: found[0][:ROOT_ID_SHOWN], text)


def _rotated(rotation: RootChange) -> str:
    return with_short_ids(f"Root rotated: {rotation['FromRootID'] or '(none)'} -> {rotation['ToRootID']}")


def _effects(plan: Plan, rotation: RootChange) -> Iterator[str]:
    if rotation["Leaves"]:
        yield f"Running services get new leaves within {rotation['ReissueSeconds']} s."
    if rotation["OldRootRemovedAt"]:
        yield f"The old root stays trusted until {rotation['OldRootRemovedAt']}."
    yield from plan["Effects"]


def warning_lines(plan: Plan | None) -> list[str]:
    """Return a line for each warning of an escaped plan."""
    return [warning(text) for text in (plan and plan.get("Warnings")) or ()]


def is_unchanged(plan: Plan | None) -> bool:
    """Return whether the request asks for what is in force already."""
    return bool(plan and plan.get("Effect") == "nothing")


def details(plan: Plan | None, *, dry_run: bool, with_ids: Callable[[str], str] = str) -> list[str]:
    """Return the paragraphs of an escaped plan, without its warnings. ``with_ids`` gets no values of settings."""
    if not plan or not plan.get("Effect"):
        return []
    return [*_changes(plan), *(with_ids("\n".join(lines)) for lines in _paragraphs(plan, dry_run=dry_run) if lines)]


def _paragraphs(plan: Plan, *, dry_run: bool) -> Iterator[list[str]]:
    of_former_root = plan["Effect"] == "store" and not plan["Changes"]
    yield list(plan["Effects"])
    if plan["Effect"] != "nothing" and not of_former_root:
        yield _root_lines(plan, dry_run=dry_run)
    if dry_run or of_former_root:
        yield [f"{number}. {step}" for number, step in enumerate(plan["Steps"], 1)]
    if dry_run and plan["Permissions"]:
        yield ["The token of Vault needs:", *(f"  {line}" for line in plan["Permissions"])]


def _changes(plan: Plan) -> list[str]:
    rows = list(map(_change_row, plan["Changes"]))
    return [table(rows).rstrip()] if rows else []


def _change_row(change: SettingChange) -> Sequence[str]:
    text = change_text(change["From"], change["To"])
    return change["Key"], text + (" (back to its default)" if change["Omitted"] else "")


def _root_lines(plan: Plan, *, dry_run: bool) -> list[str]:
    reason = plan["Reason"]
    rotation = plan.get("Rotation")
    if rotation is None and plan["Effect"] == "rotate":
        return [f"The root was replaced: {reason}."]
    if rotation is None:
        renewed = f"The root stays; its intermediate is renewed: {reason}."
        return [renewed if plan["Effect"] == "renew" else "The root stays."]
    lines = [
        f"Root: {rotation['FromRootID'] or '(none)'} -> {rotation['ToRootID'] or 'a new one'}",
        f"Reason: {reason}",
        f"Handshakes: {counted(rotation['ChainCertificates'], 'certificate')}, about {rotation['ChainBytes']} bytes",
        f"Leaves: {rotation['Leaves']}, replaced within {rotation['ReissueSeconds']} s",
    ]
    if rotation["OldRootRemovedAt"]:
        lines.append(f"The old root {'would be' if dry_run else 'is'} removed after {rotation['OldRootRemovedAt']}")
    return lines
