"""Seals and opens cluster secrets with the two commands of the operator, and believes neither of them.

The seal command gets one secret as its 44 characters of base64, without a line end. The open command gets exactly what the
seal command has printed. Every call blocks while a command runs, so a server makes it on a thread.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from msgspec import Struct

from caserver.commands import System
from caserver.common.systems import require
from caserver.common.text.fields import Secret
from caserver.errors import Corrupt
from caserver.server.keys.keyring import decode_secret
from caserver.server.keys.sealed_secret.lines import is_sealed, key_id, sealed_bytes, sealed_line

BLOCK = "cluster_secret_seal"  # in the settings
NO_COMMANDS = f"the secret is sealed, but there is no command that opens it; set {BLOCK} {{ seal_with, open_with }}"


class SealFailed(Corrupt):
    """A secret was not sealed or opened. Anybody may see ``cause``; the whole text also has the command's standard error."""

    def __init__(self, cause: str, said: str = "") -> None:
        super().__init__(f"{cause}; it said: {said}" if said else cause)
        self.cause = cause


class Sealing(Struct, frozen=True):
    """The commands of one server."""

    seal_with: tuple[str, ...]
    open_with: tuple[str, ...]
    timeout: float  # seconds for one run
    check_interval: float  # seconds between two checks by a running server
    sources: tuple[Path, ...] = ()  # the files with the commands; none for flags
    data_dir: Path | None = None  # root runs the commands as its owner

    __repr__ = object.__repr__  # an argument may be a credential


def opened(
    lines: Iterable[Secret], sealing: Sealing | None, is_cancelled: Callable[[], bool] = bool
) -> tuple[Secret, ...]:
    """Return the secrets in these lines; SealFailed. A plain line runs no command."""
    return tuple(_open(each, sealing, is_cancelled) if is_sealed(each) else each for each in lines)


def sealed(
    lines: Iterable[Secret], sealing: Sealing | None, is_cancelled: Callable[[], bool] = bool
) -> tuple[Secret, ...]:
    """Return the lines to store; SealFailed. With commands, each plain line is sealed, and proven to open again."""
    return tuple(line if sealing is None or is_sealed(line) else _seal(line, sealing, is_cancelled) for line in lines)


def fingerprint(lines: Iterable[Secret], sealing: Sealing) -> str:
    """Return a public name for these lines and their open command, by which a server says what it has tried."""
    parts = [(key_id(each), is_sealed(each) and sealed_bytes(each)) for each in lines]
    return hashlib.sha256(repr((parts, sealing.open_with)).encode()).hexdigest()[:12]


def _open(line: Secret, sealing: Sealing | None, is_cancelled: Callable[[], bool]) -> Secret:
    """Only the secret that was sealed passes: with another one, a server would start a CA that no backup fits."""
    if sealing is None:
        raise SealFailed(NO_COMMANDS)
    output = _run(
        "open_with", sealing.open_with, sealed_bytes(line), sealing, key=key_id(line), is_cancelled=is_cancelled
    )
    secret = Secret(output.strip().decode(errors="replace"))
    try:
        decode_secret(secret.reveal())
    except ValueError:
        raise SealFailed(
            f"open_with printed {len(output)} bytes that are no cluster secret; it must print only the 44 characters that "
            "seal_with has read"
        ) from None
    if key_id(secret) != key_id(line):
        raise SealFailed(
            f"open_with printed another secret (key {key_id(secret)}) than was sealed (key {key_id(line)}); it must "
            "decrypt its standard input"
        )
    return secret


def _seal(secret: Secret, sealing: Sealing, is_cancelled: Callable[[], bool]) -> Secret:
    output = _run(
        "seal_with", sealing.seal_with, secret.reveal().encode(), sealing, key=key_id(secret), is_cancelled=is_cancelled
    )
    if _shows(output, secret):
        raise SealFailed("seal_with printed the secret itself, or only encoded it; give a command that encrypts")
    line = sealed_line(secret, output)
    _open(line, sealing, is_cancelled)
    return line


def _shows(output: bytes, secret: Secret) -> bool:
    """Return whether the output has the secret in plain, in hex or in base64. That finds mistakes, not a weak cipher."""
    text, joined = secret.reveal().encode(), re.sub(rb"\s|\\[nr]", b"", output)
    for form in (text.rstrip(b"="), decode_secret(secret.reveal())):
        # The ends of base64 depend on the bytes around the secret.
        encodings = (base64.b64encode, base64.urlsafe_b64encode)
        encoded = [encode(bytes(shift) + form)[4:-4] for shift in range(3) for encode in encodings]
        if form in output or form.hex().encode() in joined.lower() or any(each in joined for each in encoded):
            return True
    return False


def _has_id(key: str, text: str) -> bool:
    """Recognize a secret by its ID, which also works at a start, when the secret is still unknown."""
    try:
        return key_id(Secret(text)) == key
    except ValueError:
        return False


def _run(
    name: str,
    words: Sequence[str],
    given: bytes,
    sealing: Sealing,
    *,
    key: str,
    is_cancelled: Callable[[], bool] = bool,
) -> bytes:
    """Return the output of a command; SealFailed. ``key`` is the ID of the secret that its errors must not show."""
    require(System.UNIX, "a sealed secret", SealFailed)
    from caserver.common import command_output, programs  # noqa: PLC0415 - only a sealed secret needs them
    from caserver.server.keys.sealed_secret import users  # noqa: PLC0415

    user = users.service_user(sealing.data_dir)
    if os.geteuid() == 0 and (fault := users.foreign_writer(sealing.sources, user.pw_uid if user else 0)):
        raise SealFailed(f"root does not run {name}, because {fault}")
    program = programs.without_values(words[0])
    who = f"{name} ({program}, as the user {user.pw_name})" if user else f"{name} ({program})"
    try:
        return command_output.run(
            words, given, timeout=sealing.timeout, user=user, is_cancelled=is_cancelled, is_secret=partial(_has_id, key)
        )
    except command_output.NoOutput as exc:
        raise SealFailed(f"{who} {exc}", exc.said) from None
    except OSError as exc:  # such as too many open files
        raise SealFailed(f"{who} cannot run: {exc.strerror}") from None
