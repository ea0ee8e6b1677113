"""Warnings for plans about the keys in a device whose roots go."""

from __future__ import annotations

from collections.abc import Iterable

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.server.state.machine.inheritance import is_inherited_key
from caserver.server.state.stored.model import CARoot, CAState, KeyName


def destroys(state: CAState, name: KeyName) -> bool:
    """Return whether the cluster destroys a key after its last use."""
    return name.made and not is_inherited_key(state, name)


def key_warnings(state: CAState, roots: Iterable[CARoot]) -> list[Note]:
    """Say which keys of these roots are destroyed, and which inherited ones stay."""
    made = [root.key_name for root in roots if root.key_name and root.key_name.made]
    found = []
    if doomed := [each.label for each in made if destroys(state, each)]:
        found.append(
            Note(
                NoteCode.DEVICE_DESTROYS_KEYS,
                f"the device destroys {first_few(doomed)} after the next automatic backup. A new cluster from an earlier backup "
                "then signs nothing, so copy or save a new one",
                labels=doomed,
            )
        )
    if inherited := [each.label for each in made if not destroys(state, each)]:
        found.append(
            Note(
                NoteCode.INHERITED_KEYS_STAY,
                f"this cluster leaves {first_few(inherited)} in the device, because it came with a backup; if no other cluster "
                "needs it, destroy it with the tool of the vendor",
                labels=inherited,
            )
        )
    return found
