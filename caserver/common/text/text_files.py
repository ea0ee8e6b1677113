"""Read text files as editors, shells and other programs save them.

UTF-8, UTF-16 and UTF-32 work, with any line ends and with a byte order mark. In a PEM file, text outside the blocks is
ignored, and so is a block in a comment. A key and its certificates may share a file.

People also give a secret in place of the path of its file. ``checked_path`` refuses that, and never repeats the value.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO, NoReturn

from caserver.common.file_types import is_file
from caserver.common.text import forms, pem
from caserver.common.text.fields import REDACTED, Fields, Secret
from caserver.common.text.forms import decode as decode  # noqa: PLC0414 - for the readers of other text
from caserver.common.text.quoting import first_few, printable

_REMEDIES: dict[int | None, str] = {  # if the path is not the cause
    errno.EIO: "repair its disk",
    errno.EMFILE: "raise the limit for open files (LimitNOFILE, or `ulimit -n`)",
    errno.ENFILE: "raise the machine's limit for open files (fs.file-max)",
}
_REFUSES_STREAMS = ContextVar("refuses streams", default=False)
STANDARD_INPUT = "/dev/stdin"
MAX_BYTES = 8 << 20  # the CA bundle of an operating system has about 1 MiB
_CONTENT_MAX = 4096  # characters that are searched in place of a path
_STRING = re.compile(r'"(?>(?:[^"\\]|\\.)*)(")?')  # also one that does not end
_COMMENT = re.compile(r"(?<!\S)(?:#|//|/\*)")
# Forms that no path has. The first four are also found behind a directory, which a caller may have put in front.
_CONTENTS = (
    (r"caserver-join-[0-9]+/.*:[0-9]", "a join string"),
    (r"-----BEGIN|PRIVATE KEY-----|LS0tLS1CRUdJTi", "PEM"),
    (r"eyJ[\w-]{8,}\.[\w-]+\.", "a JWT"),
    (r"\bhv[sbr]\.[\w-]{20}|\b[sbr]\.[A-Za-z0-9]{24}", "a token of Vault"),
    (r"^[\"']?[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}[\"']?$", "a token or secret ID"),
    (r"[A-Za-z0-9+/]{38}=(?![\w/.-])|^M[A-Za-z0-9+/\s]{60,}=*$|^(?=.*[0-9])[A-Za-z0-9]{20,}$", "a secret"),
    (r'^\{\s*"', "JSON"),
)


class Unreadable(OSError):
    """A file cannot be used. ``strerror`` is the cause, and never quotes the content."""

    def __init__(self, path: Path | str, cause: str, remedy: str, errno: int | None = None) -> None:
        super().__init__(errno, cause, str(path))
        self.problem, self.remedy = f"cannot read {path} ({cause})", remedy

    def __str__(self) -> str:
        return f"{self.problem}; {self.remedy}"


class NotAPath(Unreadable):
    """A value is no path, and may be the content of a file. The error holds no part of it."""

    def __init__(
        self, cause: str, remedy: str = "write the content into a file, and give the path of that file"
    ) -> None:
        super().__init__(REDACTED, cause, remedy)


def content_kind(given: str) -> str:
    """Return what ``given`` looks like, such as "a JWT", if that is the content of a file and not a path."""
    text = given.strip()[:_CONTENT_MAX]
    return next((kind for pattern, kind in _CONTENTS if re.search(pattern, text)), "")


def checked_path(given: str | Path, *, any_form: bool = False, within: Path | None = None) -> Path:
    """Return a path that messages may repeat; NotAPath if there is no such file, and it may be the secret itself.

    ``any_form`` is for passwords, PINs and other secrets without a form of their own. A missing file then needs a
    directory: an existing one, or one that is absolute and below the root. A relative path begins at ``within``.
    """
    path = Path(within or "", given)
    if os.path.lexists(path):
        return path
    if "\0" in str(given):  # the system would raise ValueError
        raise NotAPath("it has a null byte", "remove that character from the path") from None
    kind = content_kind(str(given))
    is_placed = path.parent.name and (path.is_absolute() or os.path.isdir(path.parent))  # noqa: PTH112 - never raises
    is_placed = is_placed or str(given).startswith("./")  # which Path drops
    if kind or "\n" in str(given).strip() or (any_form and not is_placed):
        raise NotAPath(
            f"this looks like {kind}: it is the content, not a file"
            if kind
            else "there is no such file; its name is not shown, because it may be the secret itself"
        ) from None  # a traceback would show the path in the error of ``open``
    return path


def path_setting(fields: Fields, key: str, *, any_form: bool = False) -> Path | None:
    """Return the ``checked_path`` in a setting; None if there is none, or after a fault."""
    text = fields.text(key)
    try:
        return checked_path(text, any_form=any_form) if text else None
    except NotAPath as exc:
        fields.fault(key, str(exc.strerror), exc.remedy)
        return None


def open_binary(file: Path) -> BinaryIO:
    """Open a file; Unreadable."""
    try:  # a socket, or the pipe of another user, cannot be opened again by its name
        return os.fdopen(os.dup(0), "rb") if file == Path(STANDARD_INPUT) else file.open("rb")
    except OSError as exc:
        _refuse(file, exc)


def _refuse(path: Path | str, exc: OSError) -> NoReturn:
    checked_path(path)
    remedy = _REMEDIES.get(exc.errno, "check the path and its permissions")
    raise Unreadable(path, str(exc.strerror), remedy, exc.errno) from exc


class IsStream(Exception):
    """A path names a pipe or a device, whose content can be read only once."""


@contextmanager
def refusing_streams() -> Iterator[None]:
    """Let ``read_bytes`` raise IsStream instead of waiting for a writer, or taking input that is meant for a reload."""
    token = _REFUSES_STREAMS.set(True)
    try:
        yield
    finally:
        _REFUSES_STREAMS.reset(token)


def read_bytes(file: Path | None, limit: int = MAX_BYTES) -> bytes:
    """Return the content of a file or, for None, of standard input; Unreadable. ``limit`` is a multiple of 1 MiB."""
    path = file or "standard input"
    if file is None and sys.stdin is None:
        raise Unreadable(path, "it is closed", "name a file, or pipe the content into the command")
    try:
        if _REFUSES_STREAMS.get() and (
            file is None or stat.S_IFMT(file.stat().st_mode) in {stat.S_IFIFO, stat.S_IFCHR, stat.S_IFSOCK}
        ):
            raise IsStream
        with nullcontext(sys.stdin.buffer) if file is None else file.open("rb") as source:
            raw = source.read(limit + 1)
    except OSError as exc:
        _refuse(path, exc)
    if len(raw) > limit:
        raise Unreadable(path, f"larger than {limit >> 20} MiB", "check that this is the right file")
    return raw


def read_text(
    file: Path | None, *, may_be_empty: bool = False, limit: int = MAX_BYTES, may_be_der: bool = False
) -> str:
    """Return the text of a file or, for None, of standard input; Unreadable. ``limit`` is in bytes, a multiple of 1 MiB."""
    return as_text(read_bytes(file, limit), file or "standard input", may_be_empty=may_be_empty, may_be_der=may_be_der)


def as_text(raw: bytes, path: Path | str, *, may_be_empty: bool = False, may_be_der: bool = False) -> str:
    """Like ``read_text``, for the content of a file. With ``may_be_der``, DER and bare base64 become PEM."""
    try:
        binary = forms.binary_as_pem(raw)
        text = binary or (forms.unwrapped(decode(raw)) if may_be_der else decode(raw))
    except forms.WrongForm as exc:
        raise _wrong(path, exc) from None
    if binary and not may_be_der:
        kind = pem.blocks(binary)[0].label
        raise Unreadable(path, f"it is binary: {kind} in DER", "check that this is the right file")
    if problem := _encoding_problem(text):
        raise Unreadable(path, problem, "save it as UTF-8")
    if not (may_be_empty or text.strip()):
        raise Unreadable(path, "it is empty", "check the command that wrote it")
    return text


def _wrong(path: Path | str, refusal: forms.WrongForm) -> Unreadable:
    return Unreadable(path, refusal.cause, refusal.remedy.replace(" FILE", f" {shlex.quote(str(path))}"))


def _encoding_problem(text: str) -> str | None:
    """Letters of an unknown encoding are accepted only where they mean nothing: in comments and beside PEM blocks."""
    if "\0" in text:
        return "it is not text"
    is_pem, is_value = "-----BEGIN " in text, "\n" not in text.strip()  # a password may look like a comment
    for number, line in enumerate(text.split("\n"), 1):
        if "\ufffd" in line:
            before = _STRING.sub(lambda found: "" if found[1] else '"', line.partition("\ufffd")[0])
            code, *comment = _COMMENT.split(before, maxsplit=1)
            if is_value or '"' in code or not (comment or is_pem):
                return f"line {number} is not UTF-8 text"
    return None


def read_certificates(path: Path) -> str:
    """Return the certificates in a file of any form as clean PEM; Unreadable if there is none."""
    return _certificates(path, read_text(path, may_be_der=True))


def read_key(path: Path) -> Secret:
    """Return the private key in a file as clean PEM; Unreadable unless there is exactly one."""
    remedy = f"give one unencrypted key in PEM, as `openssl pkey -in {shlex.quote(str(path))}` prints it"
    text = read_text(path, may_be_der=True)
    try:
        return Secret(pem.private_key(text))
    except ValueError as exc:
        raise Unreadable(path, str(exc), remedy) from None


def read_directory(directory: Path) -> str:
    """Return the certificates of all files in a directory that have some; Unreadable."""
    try:
        files = sorted(each for each in directory.iterdir() if is_file(each))
    except OSError as exc:
        _refuse(directory, exc)
    return "".join(map(_certificates_if_any, files))


def _certificates_if_any(path: Path) -> str:
    """Pass over the keys, CRLs and notes that lie beside certificates, but not over a certificate in PEM that is cut off.

    A SPIFFE bundle does not count: it may be that of a partner, and earlier releases passed over it.
    """
    raw = read_bytes(path)
    try:
        text = as_text(raw, path, may_be_empty=True, may_be_der=True)
        if _is_bundle(text):
            _warn_once(path, "it is a SPIFFE bundle, which does not count in a directory; give it as the CA file")
        elif pem.has_certificate_blocks(text) or pem.ignored_in_chain(text):
            return _certificates(path, text)
    except Unreadable as exc:
        if pem.has_certificate(decode(raw)):
            raise
        _warn_once(path, f"it is passed over: {exc.strerror}; {exc.remedy}")
    return ""


def _is_bundle(text: str) -> bool:
    with suppress(forms.WrongForm):
        return any(each.document for each in forms.sections(text))
    return False


def read_authorities(file: Path | None, directory: Path | None) -> list[str]:
    """Return the certificates of a CA file and a directory; Unreadable if a given directory leaves nothing to trust."""
    texts = (read_certificates(file) if file else "", read_directory(directory) if directory else "")
    found = [*filter(None, texts)]
    if directory is not None and not found:
        raise Unreadable(directory, "it has no certificate", "put CA certificates in PEM there")
    return found


@lru_cache(maxsize=4)  # clients read their files for each call
def _certificates(path: Path, text: str) -> str:
    try:
        found = "".join(forms.certificates_of(parts := forms.sections(text)))
    except forms.WrongForm as exc:
        raise _wrong(path, exc) from None
    if ignored := forms.ignored(text):
        _warn_once(path, ignored)
    if len(domains := sorted({printable(each.domain[:255]) or "an unnamed one" for each in parts})) > 1:
        _warn_once(path, f"it has the roots of several trust domains, and all of them count: {first_few(domains)}")
    return found


@lru_cache(maxsize=64)  # clients read their files for each call
def _warn_once(path: Path, warning: str) -> None:
    import logging  # noqa: PLC0415 - loads slowly, and most files need no warning

    logging.getLogger("caserver").warning("%s: %s", printable(str(path)), warning)
