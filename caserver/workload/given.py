"""The identities that a program has been given, in a file beside its own files.

Only a leaf of a withdrawn root shows whether some programs still trust that root. Without the file, a restart of the agent
would turn such a program into a confirmed one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from caserver.client.files import read_regular, replacing
from caserver.client.leaf import Foreign, Leaf, TrustBundle
from caserver.text.fields import Secret
from caserver.workload.files import opened

_NAME = ".caserver-checked"


class Given(msgspec.Struct, frozen=True):
    """An identity that a program has been given."""

    leaf: Leaf
    bundle: TrustBundle
    foreign: Foreign = ()


def read_given(directory: Path) -> list[Given]:
    """Return the saved identities, the oldest first; none if the file is missing, damaged or of another user."""
    try:
        data = read_regular(directory / _NAME, own=True)
        return msgspec.json.decode(data, type=list[Given], dec_hook=lambda _, key: Secret(key))
    except (OSError, ValueError, RecursionError):
        return []


def write_given(directory: Path, identities: Sequence[Given]) -> None:
    """Save identities with their keys. The delivery reports a directory that cannot be written."""
    with suppress(OSError), opened(directory) as top, replacing(Path(f"/proc/self/fd/{top}", _NAME)) as file:
        file.write(msgspec.json.encode(identities, enc_hook=Secret.reveal))
