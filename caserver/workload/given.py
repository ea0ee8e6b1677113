"""The identities that a program has been given, in a file beside the state file.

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


class Given(msgspec.Struct, frozen=True):
    """An identity that a program has been given."""

    leaf: Leaf
    bundle: TrustBundle
    foreign: Foreign = ()


def given_file(directory: Path, service: str) -> Path:
    """Return the file of a service. Its name may be too long for a file."""
    return directory / f".caserver-checked-{hashlib.sha256(service.encode()).hexdigest()[:16]}"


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
