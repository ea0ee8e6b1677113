"""Prints the plan or the result of a change of the CA."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_texts import HolderPrinter
from caserver.cli.frame.flags import DRY_RUN, Parsed
from caserver.cli.printers.output import as_json, counted, escaped, say, say_now, table, warning
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.text.fields import ROOT_ID_SHOWN

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan, RootChange, SettingChange


ROTATED = "Root rotated!"
_UNCHANGED = "Nothing changes: the configuration is already in force."
_RESTARTS = (NoteCode.RESTART_FOR_ROOTS, NoteCode.REJECTION_WITHOUT_RESTART)  # two effects that become one warning
_RESTART = (
    "restart programs that read roots only at their start, such as etcd and Mosquitto.\n"
    "         Otherwise they will reject new leaves. exec_roots can do it: caserver help workload"
)


class PlanPrinter:
    """Prints changes for people."""

    holders = HolderPrinter()

    def change(self, parsed: Parsed, plan: Plan | None, done: str) -> None:
        """Print the answer to a change. ``done`` is the first line after a success."""
        dry_run = parsed.switch(DRY_RUN.name)
        if parsed.text("format") == "json":
            say(as_json(plan or {}))
        elif plan and plan.get("Faults"):
            say("This change would be refused:\n\n" + "\n".join(plan["Faults"]))
        else:
            say_now(self._text(escaped(plan), done, dry_run=dry_run))

    def _text(self, plan: Plan | None, done: str, *, dry_run: bool) -> str:
        if dry_run or not plan or not (rotation := plan.get("Rotation")):
            return in_full(plan, done, dry_run=dry_run, with_ids=self._with_ids)
        return "\n".join([self._new_root(_without_warnings(plan), rotation, done, is_expected=False), *_warnings(plan)])

    def _with_ids(self, text: str) -> str:
        return with_short_ids(text)

    def _new_root(self, plan: Plan, rotation: RootChange, done: str, *, is_expected: bool) -> str:
        """Return the result of a change that has replaced the root."""
        if is_expected:
            return "\n".join([_rotated(rotation), *_effects(plan, rotation)])
        reason = f"Reason: {plan['Reason']}"
        return "\n".join([done, *_changes(plan), _rotated(rotation), reason, *_effects(plan, rotation)])

    def rotation(self, parsed: Parsed, plan: Plan | None) -> str:
        """Print the result of `rotate`, and return the warnings that the caller prints after its wait."""
        shown = escaped(plan)
        if (
            parsed.text("format") == "json"
            or not shown
            or shown.get("Faults")
            or not (rotation := shown.get("Rotation"))
        ):
            self.change(parsed, plan, ROTATED)
            return ""
        say_now(self._new_root(_without_warnings(shown), rotation, ROTATED, is_expected=True))
        return "\n".join(_warnings(shown))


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


def _without_warnings(plan: Plan) -> Plan:
    """Return a plan without the sentences that ``_warnings`` prints."""
    effects = notes_of(plan["Effects"], plan.get("EffectCodes"))
    return {**plan, "Effects": [effect for effect in effects if effect.code not in _RESTARTS], "Warnings": []}


def _warnings(plan: Plan) -> list[str]:
    """Return the warnings of a rotation, after an empty line."""
    texts = list(plan["Warnings"])
    if any(effect.code in _RESTARTS for effect in notes_of(plan["Effects"], plan.get("EffectCodes"))):
        texts.append(_RESTART)
    return ["", *map(warning, texts)] if texts else []


def in_full(plan: Plan | None, done: str, *, dry_run: bool, with_ids: Callable[[str], str] = str) -> str:
    """Return all that an escaped plan says. ``with_ids`` gets the sentences, but not the values of settings."""
    head = "Nothing has changed yet. The plan:" if dry_run else done
    if not plan or not plan.get("Effect"):
        return head
    if plan["Effect"] == "nothing":
        head = _UNCHANGED if dry_run else f"{done}\n\n{_UNCHANGED}"  # scripts look for Consul's line
    paragraphs = [with_ids("\n".join(lines)) for lines in _paragraphs(plan, dry_run=dry_run) if lines]
    return "\n\n".join([head, *_changes(plan), *paragraphs])


def _paragraphs(plan: Plan, *, dry_run: bool) -> Iterator[list[str]]:
    of_former_root = plan["Effect"] == "store" and not plan["Changes"]
    yield list(plan["Effects"])
    if plan["Effect"] != "nothing" and not of_former_root:
        yield _root_lines(plan, dry_run=dry_run)
    if dry_run or of_former_root:
        yield [f"{number}. {step}" for number, step in enumerate(plan["Steps"], 1)]
    if dry_run and plan["Permissions"]:
        yield ["The token of Vault needs:", *(f"  {line}" for line in plan["Permissions"])]
    if plan["Warnings"]:
        yield ["Warnings:", *(f"  {text}" for text in plan["Warnings"])]


def _changes(plan: Plan) -> list[str]:
    rows = list(map(_change_row, plan["Changes"]))
    return [table(rows).rstrip()] if rows else []


def _change_row(change: SettingChange) -> Sequence[str]:
    former = change["From"] or "(none)"
    wanted = change["To"] or "(none)"
    text = f"{former} -> {wanted}" if former != wanted else "replaced"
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
