"""The two files by which `secret seal` asks a running server to seal the secrets in its memory anew.

That rescues a secret whose sealing key is gone. The files are in ``data_dir``, so only root and the server's user can ask, who
could both read that memory. A server never does it unasked: a service that fails to open the secret may be an impostor.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from caserver.common.files import read_regular, replacing
from caserver.common.text.fields import Secret
from caserver.server.keys.sealed_secret.sealing import SealFailed, Sealing, sealed

_REQUEST = "reseal.request"
_ANSWER = "reseal.answer"


class Answer(msgspec.Struct, frozen=True):
    """The sealed lines of all secrets in force, or why there are none."""

    lines: tuple[str, ...] = ()
    fault: str = ""


def ask(data_dir: Path) -> None:
    """Leave a request for the next reload; OSError."""
    withdraw(data_dir)
    (data_dir / _REQUEST).touch(0o600, exist_ok=False)  # follows no link


def withdraw(data_dir: Path) -> None:
    """Remove request and answer; OSError."""
    for name in (_REQUEST, _ANSWER):
        if os.path.lexists(data_dir / name):
            (data_dir / name).unlink(missing_ok=True)


def read_answer(data_dir: Path) -> Answer | None:
    """Return the answer, if there is one. Its reader must open the lines, and compare their key IDs."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode(read_regular(data_dir / _ANSWER), type=Answer)
    return None


def answer(secrets: Sequence[Secret], sealing: Sealing, is_cancelled: Callable[[], bool]) -> Answer | None:
    """Answer a request once; None without a request. OSError. It blocks while the commands run."""
    if sealing.data_dir is None or not os.path.lexists(sealing.data_dir / _REQUEST):
        return None
    (sealing.data_dir / _REQUEST).unlink()
    try:
        result = Answer(tuple(line.reveal() for line in sealed(secrets, sealing, is_cancelled)))
    except SealFailed as exc:
        result = Answer(fault=str(exc).encode(errors="replace").decode())
    with replacing(sealing.data_dir / _ANSWER) as file:
        file.write(msgspec.json.encode(result))
    return result
