"""The identities that a program has been given, in a file that only the agent can read.

Only a leaf of a withdrawn root shows whether some programs still trust that root. Without the file, a restart of the agent
would turn such a program into a confirmed one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from caserver.client.files import read_regular, replacing
from caserver.client.leaf import Foreign, Leaf, TrustBundle
from caserver.text.fields import Secret
from caserver.workload.files import opened
from caserver.workload.settings import Settings, Workload

_CHECKED = ".checked-"


class Given(msgspec.Struct, frozen=True):
    """An identity that a program has been given."""

    leaf: Leaf
    bundle: TrustBundle
    foreign: Foreign = ()


def given_file(workload: Workload, state_file: Path | None) -> Path:
    """Return the file of a service: beside a state file that the settings name, or where its key already is."""
    name = _CHECKED + hashlib.sha256(workload.service.encode()).hexdigest()[:16]  # the service's own may be too long
    if state_file is not None:
        return state_file.with_name(state_file.name + name)
    if workload.directory is None:
        raise ValueError("check needs state_file or directory")
    return workload.directory / f".caserver{name}"


def delete_unused(settings: Settings) -> None:
    """Delete the files of services that are not checked any more."""
    found = {given_file(each, None) for each in settings.workloads if each.directory}
    with suppress(OSError):  # as in ``write_given``
        if (state_file := settings.state_file) is not None:
            found |= {each for each in state_file.parent.iterdir() if each.name.startswith(state_file.name + _CHECKED)}
    for each in found - {given_file(each, state_file) for each in settings.workloads if each.check}:
        with suppress(OSError):
            each.unlink()


def read_given(path: Path) -> list[Given]:
    """Return the saved identities, the oldest first; none if the file is missing, damaged or of another user."""
    try:
        data = read_regular(path, own=True)
        return msgspec.json.decode(data, type=list[Given], dec_hook=lambda _, key: Secret(key))
    except (OSError, ValueError, RecursionError):
        return []


def write_given(path: Path, identities: Sequence[Given]) -> None:
    """Save identities with their keys. The agent reports a state file that cannot be written."""
    with suppress(OSError), opened(path.parent) as top, replacing(Path(f"/proc/self/fd/{top}", path.name)) as file:
        file.write(msgspec.json.encode(identities, enc_hook=Secret.reveal))
