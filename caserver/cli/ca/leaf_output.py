"""Writes the files of ``caserver cert`` and ``sign``. They replace a former leaf and its key, and no other key."""

from __future__ import annotations

import glob
import os
import sys
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from caserver.cli.files.out_files import output_file
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import CommandFailed
from caserver.common.file_marks import FOR_A_CSR, is_marked, mark
from caserver.common.file_types import is_file
from caserver.common.files import DRAFT, KEPT, IsOwn, read_regular
from caserver.common.text import pem
from caserver.common.text.text_files import read_text


def write_leaf(cert_out: str, key_out: str, certificate: bytes, key: bytes) -> None:
    """Write the named files, or none of them. One name for both gets the certificate and the key."""
    if not (cert_out or key_out):
        return
    if cert_out and key_out and os.path.realpath(cert_out) == os.path.realpath(key_out):
        cert_out, key = "", certificate + key
    _protect_key(cert_out)
    is_own_certificate: IsOwn = partial(_has_mark, Path(cert_out))
    is_own_key: IsOwn = partial(is_marked, Path(key_out))
    if _needs_content_check(cert_out, is_own_certificate) or _needs_content_check(key_out, is_own_key):
        is_own_certificate, is_own_key = _content_checks(cert_out, key_out, certificate, is_for_csr=not key)
    try:
        with ExitStack() as files:
            if key_out:
                file = files.enter_context(output_file(Path(key_out), is_own_key))
                file.write(key)
                file.flush()  # a full disk fails before the certificate changes
            if cert_out:
                files.enter_context(output_file(Path(cert_out), is_own_certificate, mode=0o644)).write(certificate)
    except OSError as exc:
        name = str(exc.filename2 or exc.filename or key_out or cert_out).removesuffix(DRAFT)
        raise ActionFailed(Action("write {name}", name=name), str(exc.strerror)) from exc
    if key_out:
        mark(Path(key_out), key)
    if cert_out:
        mark(Path(cert_out), certificate if key else FOR_A_CSR + certificate)


def refuse_occupied(name: str, service: str) -> None:
    """Refuse a file that a running workload agent keeps for another service. Its program would get the wrong identity."""
    path = Path(name)
    if sys.platform == "linux" and os.path.islink(path) and path.readlink() == Path("current", path.name):  # noqa: PTH114 - never raises
        from caserver.host.workload.occupancy import other_service  # noqa: PLC0415 - as in ``_content_checks``
        from caserver.host.workload.settings import Workload  # noqa: PLC0415

        other, is_occupied = other_service(Workload(service, directory=path.parent))
        if is_occupied:
            raise CommandFailed(f"a running workload agent keeps {name} for {other}; name a file in another directory")


def _has_mark(path: Path, data: bytes) -> bool:
    return is_marked(path, data) or is_marked(path, FOR_A_CSR + data)


def _needs_content_check(name: str, has_mark: IsOwn) -> bool:
    """Whether a file exists that its mark does not show to be a former output."""
    with suppress(OSError):
        return not has_mark(read_regular(Path(name)))
    return os.path.lexists(name)


def _content_checks(cert_out: str, key_out: str, certificate: bytes, *, is_for_csr: bool) -> tuple[IsOwn, IsOwn]:
    """Return the checks that recognize a former certificate and a former key by their content."""
    from caserver.client import leaf_files  # noqa: PLC0415 - `cert` is a daily command, and rarely needs it

    leaves = [certificate]
    with suppress(OSError):  # the former leaf shows that the former key is its own
        leaves += [read_regular(Path(cert_out).resolve())] if is_file(Path(cert_out)) else []
    was_sent = False
    with suppress(OSError):  # now, because the certificate is replaced first
        was_sent = leaf_files.may_be_sent_key(read_regular(Path(key_out)), Path(cert_out or key_out))
    copies = []
    for name in (key_out, *glob.glob(f"{glob.escape(cert_out)}{KEPT}*")):  # noqa: PTH207 - the name is no pattern
        with suppress(OSError):
            copies.append(read_regular(Path(name)))

    def is_own_certificate(data: bytes) -> bool:
        if not leaf_files.is_leaf_file(data):
            return False
        is_superseded = is_for_csr and leaf_files.has_new_key(data, certificate)  # the operator has changed the key
        return is_superseded or leaf_files.has_no_needed_key(data, Path(cert_out), copies)

    def is_own_key(data: bytes) -> bool:
        return is_marked(Path(key_out), data) or (was_sent and leaf_files.is_leaf_file(data, leaves))

    return is_own_certificate, is_own_key


def _protect_key(name: str) -> None:
    """Refuse to write a certificate over a file that has a key and no certificate: the flags are probably swapped."""
    with suppress(OSError):  # writing reports it
        text = read_text(Path(name)) if is_file(Path(name)) else ""
        if "PRIVATE KEY-----" in text and not pem.has_certificate(text):
            raise CommandFailed(f"-cert-out: {name} holds a private key, which would be lost; name another file")
