"""The PIN of the token, and the memory of a wrong one. A token locks itself after a few wrong PINs."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from pathlib import Path

import structlog

from caserver.common.environment import Entropy
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import ProviderUnavailable
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Login, Result

REFUSED_FILE, UNANSWERED_FILE = "refused_pin", "unanswered_login"  # in data_dir
_SALT_BYTES = 16

_log = structlog.get_logger("caserver.providers.pkcs11.pin")


class _Record:
    """Bytes that outlast a restart; only in memory if their file cannot be written."""

    def __init__(self, data_dir: Path | None, name: str) -> None:
        self._file = None if data_dir is None else data_dir / name
        self._unsaved: bytes | None = None

    @property
    def removal(self) -> str:
        """How an operator removes it."""
        return f"remove {self._file}" if self._file and self._unsaved is None else "restart this server"

    def read(self) -> bytes | None:
        try:
            return self._file.read_bytes() if self._file and self._unsaved is None else self._unsaved
        except FileNotFoundError:
            return None
        except OSError as exc:
            raise ProviderUnavailable(f"cannot read {self._file} ({exc.strerror}), so the PIN is not tried") from exc

    def write(self, content: bytes) -> OSError | None:
        self._unsaved = content
        if self._file is not None:
            try:
                self._file.touch(mode=0o600)
                self._file.write_bytes(content)
            except OSError as exc:
                return exc
            self._unsaved = None
        return None

    def remove(self) -> None:
        self._unsaved = None
        if self._file is not None:
            with suppress(OSError):
                self._file.unlink()


class Pin:
    """Reads the PIN for each login. The methods use the disk, so they run on a worker, one at a time.

    Only the content of the PIN's file counts: systemd and Kubernetes write it anew at each start.
    """

    def __init__(self, settings: DeviceSettings, data_dir: Path | None, entropy: Entropy) -> None:
        self._settings = settings
        self._entropy = entropy
        self._refused = _Record(data_dir, REFUSED_FILE)  # a salted hash
        self._unanswered = _Record(data_dir, UNANSWERED_FILE)  # empty, so that no disk has a hash of the right PIN

    def login(self) -> Login:
        """Return the job for a login that begins now; ProviderUnavailable if the PIN must not be tried."""
        path = self._settings.pin_file
        try:
            pin = read_text(path).strip()
        except Unreadable as exc:
            raise ProviderUnavailable(f"pin_file: {exc}") from exc
        if "\n" in pin:
            raise ProviderUnavailable(f"pin_file: {path} has several lines; write only the PIN into it")
        if (record := self._refused.read()) and record == self._hashed(pin, record[:_SALT_BYTES]):
            raise self._refusal()
        doubt = "" if self._unanswered.read() is None else self._unanswered.removal
        self._unanswered.write(b"")
        return Login(str(self._settings.module), self._settings.token, pin, doubt)

    def note(self, login: Login, result: Result) -> None:
        """Remember the answer to a login; ProviderUnavailable if it has failed."""
        if result.is_wrong_pin:
            error = self._refused.write(self._hashed(login.pin, self._entropy.bytes(_SALT_BYTES)))
            if error is not None:
                _log.error("cannot remember the wrong PIN; correct pin_file before a restart", error=str(error))
        if result.is_wrong_pin or not (result.problem and login.doubt):
            self._unanswered.remove()
        if result.problem:
            raise self._refusal() if result.is_wrong_pin else ProviderUnavailable(printable(result.problem))
        self._refused.remove()

    def _hashed(self, pin: str, salt: bytes) -> bytes:
        text = f"{self._settings.token}\n{pin}".encode()
        return salt + hashlib.scrypt(text, salt=salt, n=2**14, r=8, p=1, dklen=16)

    def _refusal(self) -> ProviderUnavailable:
        return ProviderUnavailable(
            f'the token "{self._settings.token}" has refused the PIN in {self._settings.pin_file}, and it is not tried '
            f"again; write the right one into that file. To try the same one once more, {self._refused.removal}"
        )
