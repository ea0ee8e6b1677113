"""The part of ``install`` for a machine that joins with a JWT of its platform.

The agent joins, not ``install``. So the JWT command runs as it will later, and the machine keeps trying without an operator.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from caserver.cli.files.places import MACHINE_STRING, WORKLOAD
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.setup.machine import Machine
from caserver.common.join_string import Invitation, MachineString

_SOURCES = ("jwt_command", "jwt_file")


def machine_string(invitation: Invitation | None) -> MachineString | None:
    """Return the invitation if it is a machine string."""
    return invitation if isinstance(invitation, MachineString) else None


def machine_settings(
    parsed: Parsed, invitation: Invitation | None, present: Mapping[str, object]
) -> dict[str, str | bool]:
    """Return the settings that workload.hcl lacks for the flags; ``present`` are those that it has."""
    given = machine_string(invitation)
    if invitation and not given and present.get("join_file") == MACHINE_STRING:  # the agent would undo that join
        raise CommandFailed(
            f"this machine joins with a JWT; to use a join string, first remove join_file from {WORKLOAD}"
        )
    wanted = _wanted(parsed, has_string=given is not None)
    if wanted and not given and present.get("join_file") != MACHINE_STRING:
        raise UsageError("-jwt-command, -jwt-file and -ephemeral need a machine string, from `caserver invite -method`")
    if given and not any(each in wanted or each in present for each in _SOURCES):
        raise UsageError("a machine string needs -jwt-command or -jwt-file; see `caserver help machines`")
    if re.match("/(var/)?tmp/", str(wanted.get("jwt_file"))):
        raise UsageError("-jwt-file: the unit has a /tmp of its own; give a file elsewhere, such as below /run")
    if differing := [key for key, value in wanted.items() if present.get(key, value) != value]:
        raise CommandFailed(f"{WORKLOAD} has another {' and '.join(differing)}; edit that file, and run install again")
    return {key: value for key, value in wanted.items() if key not in present}


def _wanted(parsed: Parsed, *, has_string: bool) -> dict[str, str | bool]:
    wanted: dict[str, str | bool] = {"join_file": MACHINE_STRING} if has_string else {}
    if parsed.text("jwt-command"):
        wanted["jwt_command"] = parsed.text("jwt-command")
    if parsed.text("jwt-file"):
        wanted["jwt_file"] = str(Path(parsed.text("jwt-file")).absolute())
    if parsed.switch("ephemeral"):
        wanted["ephemeral"] = True
    return wanted


def plan_machine_string(machine: Machine, given: MachineString) -> None:
    """Plan the file from which the agent joins. A new string replaces the former one."""
    machine.file(MACHINE_STRING, f"{given.reveal()}\n", own=r"caserver-machine-\S+\n")
