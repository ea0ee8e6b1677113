"""Identities in one file, with which a client continues after a restart.

Without ``state_dir`` or ``state_file``, the file of a workload agent lies beside the files or the socket of a service, and
has no private keys.
"""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

import msgspec
from msgspec.structs import replace

from caserver.client.leaf import Identities
from caserver.client.model.bundles import Bundles
from caserver.common.files import read_regular, replacing
from caserver.common.text.fields import Secret

_BEGINNING = b'{"version":0,"bundle":'

_log = logging.getLogger("caserver.client")


def read_state(path: Path) -> Identities:
    """Return the saved identities; none if the file is missing, damaged or of another user."""
    try:
        return msgspec.json.decode(read_regular(path, own=True), type=Identities, dec_hook=lambda _, key: Secret(key))
    except FileNotFoundError:
        return Identities()
    except (OSError, ValueError, RecursionError) as exc:
        cause = "it is a link, which is never followed; give the path of the file itself" if path.is_symlink() else exc
        _log.warning("starting without the state file %s: %s", path, cause)
        return Identities()


def is_no_file(path: Path) -> bool:
    """Return whether the user wants no state file, and so has named /dev/null."""
    return path.is_char_device()


def write_state(path: Path, identities: Identities) -> bool:
    """Save identities with their keys, unless the file has them. Return whether it was written; OSError if that fails."""
    leaves = {**identities.unused, **identities.leaves}
    stored: dict[str, object] = {"version": 0, "bundle": identities.bundle, "leaves": leaves, "trust": identities.trust}
    if (bundles := replace(identities.bundles, untouched=frozenset())) != Bundles():
        stored["bundles"] = bundles
    data = msgspec.json.encode(stored, enc_hook=Secret.reveal)
    with contextlib.suppress(OSError):
        if is_no_file(path) or read_regular(path, own=True) == data:
            return False
    with replacing(path, is_own=_is_state) as file:
        file.write(data)
    return True


def _is_state(data: bytes) -> bool:
    """Whether a file begins as the state file of every release does. It may be cut off."""
    return _BEGINNING.startswith(data[: len(_BEGINNING)])
