"""The identities that a program has been given, in a file that only the agent can read.

Only a leaf of a withdrawn root shows whether some programs still trust that root. Without the file, a restart of the agent
would turn such a program into a confirmed one. The file also has the addresses at which a handshake has worked, so that a
restart does not excuse a broken program as one with another protocol.
"""

from __future__ import annotations

import glob
import hashlib
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from caserver.client.effect import Tags, path_of
from caserver.client.leaf import Foreign, Leaf, TrustBundle
from caserver.client.state_file import is_no_file
from caserver.common.files import read_regular, replacing
from caserver.common.text.fields import Secret
from caserver.host.workload.files import opened
from caserver.host.workload.settings import Settings, Workload

Address = tuple[str, int]
_CHECKED = ".checked-"
_FORMER_MAX = 4  # identities of earlier times that are kept


class Given(msgspec.Struct, frozen=True):
    """An identity that a program has been given."""

    leaf: Leaf
    bundle: TrustBundle
    foreign: Foreign = ()


class _Entry(Given, frozen=True):
    """An identity in the file. Release 0.4.0 reads the file as a list of ``Given``, so each entry has the addresses."""

    worked_at: tuple[Address, ...] = ()


def last_of_each_root(identities: Iterable[Given]) -> list[Given]:
    """Return the identities to keep, the oldest first. After a withdrawal, only such a leaf shows that its root is gone."""
    found = dict[Tags, Given]()
    for given in identities:
        if root := path_of(given.leaf.chain, given.bundle)[:1]:
            found.pop(root, None)
            found[root] = given
    return [*found.values()][-_FORMER_MAX:]


def given_files(workload: Workload, state_file: Path | None) -> tuple[Path, ...]:
    """Return the places for the file of a service, the best one first: beside the state file, and where its key already is."""
    name = _CHECKED + hashlib.sha256(workload.service.encode()).hexdigest()[:16]  # the service's own may be too long
    beside = state_file.with_name(state_file.name + name) if state_file and not is_no_file(state_file) else None
    return tuple(filter(None, (beside, workload.directory and workload.directory / f".caserver{name}")))


def delete_unused(settings: Settings) -> None:
    """Delete the files of services that are not checked any more."""
    found = {path for each in settings.workloads for path in given_files(each, None)}
    with suppress(OSError):  # as in ``write_given``
        if (state_file := settings.state_file) is not None:
            found |= {*state_file.parent.glob(glob.escape(state_file.name + _CHECKED) + "[0-9a-f]" * 16)}
    for unused in found.difference(*(given_files(each, state_file) for each in settings.workloads if each.check)):
        with suppress(OSError):
            unused.unlink()


def read_given(paths: Sequence[Path]) -> list[Given]:
    """Return the saved identities, the oldest first. A file that is missing, damaged or of another user has none."""
    return [Given(entry.leaf, entry.bundle, entry.foreign) for entry in _read(paths)]


def read_worked_at(paths: Sequence[Path]) -> set[Address]:
    """Return the addresses at which a handshake has worked."""
    return {address for entry in _read(paths) for address in entry.worked_at}


def _read(paths: Sequence[Path]) -> list[_Entry]:
    found = list[_Entry]()
    for path in paths:
        with suppress(OSError, ValueError, RecursionError):
            data = read_regular(path, own=True)
            found += msgspec.json.decode(data, type=list[_Entry], dec_hook=lambda _, key: Secret(key))
    return found


def write_given(paths: Sequence[Path], identities: Sequence[Given], worked_at: Collection[Address] = ()) -> None:
    """Save identities with their keys in the first place, and then delete the other files.

    The agent reports a state file that cannot be written.
    """
    path, *others = paths
    entries = [_Entry(given.leaf, given.bundle, given.foreign, tuple(sorted(worked_at))) for given in identities]
    with suppress(OSError):
        with opened(path.parent) as top, replacing(Path(f"/proc/self/fd/{top}", path.name)) as file:
            file.write(msgspec.json.encode(entries, enc_hook=Secret.reveal))
        for each in others:
            each.unlink()
