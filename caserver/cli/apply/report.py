"""Prints a plan, as text or as JSON."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from difflib import SequenceMatcher

from caserver.cli.apply import hcl
from caserver.cli.apply.plan import Change, Plan
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import warning
from caserver.common.text.quoting import first_few, printable

_SIGNS = {"create": "+", "update": "~", "delete": "-"}
_CONTEXT = 2  # unchanged lines around a changed one


def plan_text(plan: Plan) -> str:
    """Return the changes, and all that follows from them."""
    paragraphs = [list(_change_lines(change)) for change in plan.changes]
    if plan.access:
        paragraphs.append(["Access:", *(f"  {printable(' '.join(access))}" for access in plan.access)])
    paragraphs.append(sentences(plan.effects))
    paragraphs.append([warning(text) for text in sentences(plan.warnings)])
    if plan.undeclared:
        titles = first_few([hcl.heading(kind, name) for kind, name in plan.undeclared])
        paragraphs.append([f"The cluster also has {titles}. Only -prune deletes them."])
    return "".join("\n".join(lines) + "\n\n" for lines in paragraphs if lines)


def sentences(texts: Iterable[str]) -> list[str]:
    """Return each text once, in one line, and with the short names of commands."""
    return [printable(text) for text in dict.fromkeys(texts)]


def counts(plan: Plan, create: str, update: str, delete: str) -> str:
    """Return the number of objects for each action, with these words."""
    found = Counter(change.action for change in plan.changes)
    return f"{found['create']} {create}, {found['update']} {update}, {found['delete']} {delete}"


def _change_lines(change: Change) -> Iterator[str]:
    yield paint(f"{_SIGNS[change.action]} {change.title}", Colour.STRONG)
    old = list(hcl.statements(change.before or {}))
    new = list(hcl.statements(change.after or {}))
    for number, group in enumerate(SequenceMatcher(None, old, new).get_grouped_opcodes(_CONTEXT)):
        if number:
            yield "      ..."
        for tag, old_start, old_end, new_start, new_end in group:
            if tag == "equal":
                yield from (f"      {line}".rstrip() for line in old[old_start:old_end])
            else:
                yield from (paint(f"    - {line}".rstrip(), Colour.BAD) for line in old[old_start:old_end])
                yield from (paint(f"    + {line}".rstrip(), Colour.GOOD) for line in new[new_start:new_end])


def plan_document(plan: Plan, unfinished: Collection[Change]) -> dict[str, object]:
    """Return the members of the JSON that describe a plan."""
    return {
        "Changes": [
            {
                "Kind": change.kind,
                "Name": change.name,
                "Action": change.action,
                "Before": change.before,
                "After": change.after,
                "Done": change not in unfinished,
            }
            for change in plan.changes
        ],
        "Access": [{"Who": access.who, "Change": access.change, "What": access.what} for access in plan.access],
        "Effects": sentences(plan.effects),
        "Warnings": sentences(plan.warnings),
        "Undeclared": [{"Kind": kind, "Name": name} for kind, name in plan.undeclared],
    }
