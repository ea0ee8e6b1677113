"""The PIN of the token, and the memory of a wrong one. A token locks itself after a few wrong PINs."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from pathlib import Path

import structlog

from caserver.config.device_settings import DeviceSettings
from caserver.environment import Entropy
from caserver.errors import ProviderUnavailable
from caserver.text.fields import Secret
from caserver.text.text_files import Unreadable, read_text

REFUSED_FILE = "refused_pin"  # in data_dir
_SALT_BYTES = 16

_log = structlog.get_logger(__name__)


class Pin:
    """Reads the PIN for each login. The methods use the disk, so they run on a worker, one at a time.

    The record of a wrong PIN is a salted hash. Only the content of the PIN's file counts: systemd and Kubernetes write it
    anew at each start. An empty record stands for a login that has had no answer.
    """

    def __init__(self, settings: DeviceSettings, data_dir: Path | None, entropy: Entropy) -> None:
        self._settings = settings
        self._file = None if data_dir is None else data_dir / REFUSED_FILE
        self._entropy = entropy
        self._unsaved: bytes | None = None  # a record that is in no file

    def for_login(self) -> tuple[Secret, bool]:
        """Return the PIN, and whether the last login had no answer; ProviderUnavailable if it must not be tried."""
        path = self._settings.pin_file
        try:
            pin = Secret(read_text(path).strip())
        except Unreadable as exc:
            raise ProviderUnavailable(f"pin_file: {exc}") from exc
        if "\n" in pin.reveal():
            raise ProviderUnavailable(f"pin_file: {path} has several lines; write only the PIN into it")
        if (record := self._record()) and record == self._hashed(pin, record[:_SALT_BYTES]):
            raise self._refusal()
        self._keep(b"")
        return pin, record == b""

    def forget(self) -> None:
        """Note that the token has counted no wrong PIN."""
        self._unsaved = None
        if self._file is not None:
            with suppress(OSError):
                self._file.unlink()

    def note_refused(self, pin: Secret) -> ProviderUnavailable:
        """Remember a wrong PIN, and return the error."""
        if error := self._keep(self._hashed(pin, self._entropy.bytes(_SALT_BYTES))):
            _log.error("cannot remember the wrong PIN; correct pin_file before a restart", error=str(error))
        return self._refusal()

    def _keep(self, record: bytes) -> OSError | None:
        self._unsaved = record
        if self._file is not None:
            try:
                self._file.touch(mode=0o600)
                self._file.write_bytes(record)
            except OSError as exc:
                return exc
            self._unsaved = None
        return None

    def _record(self) -> bytes | None:
        try:
            return self._file.read_bytes() if self._file and self._unsaved is None else self._unsaved
        except FileNotFoundError:
            return None
        except OSError as exc:
            raise ProviderUnavailable(f"cannot read {self._file} ({exc.strerror}), so the PIN is not tried") from exc

    def _hashed(self, pin: Secret, salt: bytes) -> bytes:
        text = f"{self._settings.token}\n{pin.reveal()}".encode()
        return salt + hashlib.scrypt(text, salt=salt, n=2**14, r=8, p=1, dklen=16)

    def _refusal(self) -> ProviderUnavailable:
        again = f"remove {self._file}" if self._file and not self._unsaved else "restart this server"
        return ProviderUnavailable(
            f'the token "{self._settings.token}" has refused the PIN in {self._settings.pin_file}, and it is not tried '
            f"again; write the right one into that file. To try the same one once more, {again}"
        )
