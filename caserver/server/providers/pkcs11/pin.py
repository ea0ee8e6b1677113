"""The PIN of the token, and the memory of a wrong one. A token locks itself after a few wrong PINs."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from caserver.common.environment import Entropy
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import ProviderUnavailable
from caserver.remedies import outside
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Login, Refuser, Result

REFUSED_FILE, UNANSWERED_FILE = "refused_pin", "unanswered_login"  # in data_dir
_SALT_BYTES, _HASH_BYTES = 16, 32  # the hash begins with its salt

_log = structlog.get_logger("caserver.providers.pkcs11.pin")


class _Refusal(msgspec.Struct, frozen=True):
    """A wrong PIN, as it is stored and told to other servers."""

    hashed: bytes
    token: str  # the label that is part of the hash
    refuser: Refuser

    def is_of(self, pin: str) -> bool:
        return self.hashed == _hashed(self.token, pin, self.hashed[:_SALT_BYTES])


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
    """Reads the PIN for each login. The methods use the disk, so they run on a worker, and those of a login one at a time.

    Only the content of the PIN's file counts: systemd and Kubernetes write it anew at each start.
    """

    def __init__(self, settings: DeviceSettings, data_dir: Path | None, entropy: Entropy) -> None:
        self._settings = settings
        self._entropy = entropy
        self._refused = _Record(data_dir, REFUSED_FILE)  # a salted hash, then the Refuser as JSON
        self._unanswered = _Record(data_dir, UNANSWERED_FILE)  # empty, so that no disk has a hash of the right PIN
        self._accepted: str | None = None

    def is_new(self, pin: str) -> bool:
        """Return whether the token has yet to accept a PIN."""
        return pin != self._accepted

    def read(self) -> str:
        """Return the PIN; ProviderUnavailable if it must not be tried."""
        path = self._settings.pin_file
        try:
            pin = read_text(path).strip()
        except Unreadable as exc:
            raise ProviderUnavailable(f"pin_file: {exc.problem}").with_remedy(outside(exc.remedy)) from exc
        if "\n" in pin:
            remedy = outside(f"write only the PIN into {path}")
            raise ProviderUnavailable(f"pin_file: {path} has several lines").with_remedy(remedy)
        if (refusal := self._stored()) and refusal.is_of(pin):
            raise self._error(refusal.refuser)
        return pin

    def refusal(self) -> bytes:
        """Return the record for other servers. One that was only learnt is not passed on, or nobody could remove it."""
        found = self._stored()
        return msgspec.json.encode(found) if found and not found.refuser.server else b""

    def login(self, pin: str, refusals: Mapping[str, bytes]) -> Login:
        """Return the job for a login that begins now. ``refusals`` are those of other servers, by name."""
        known = {name: msgspec.json.decode(each, type=_Refusal) for name, each in refusals.items()}
        refusers = [
            msgspec.structs.replace(each.refuser, server=name) for name, each in known.items() if each.is_of(pin)
        ]
        doubt = "" if self._unanswered.read() is None else self._unanswered.removal
        self._unanswered.write(b"")
        settings = self._settings
        return Login(str(settings.module), settings.token, pin, doubt, tuple(refusers), settings.key_timeout)

    def note(self, login: Login, result: Result) -> None:
        """Remember the answer to a login; ProviderUnavailable if it has failed."""
        if result.refuser:
            self._accepted = None
            hashed = _hashed(login.token, login.pin, self._entropy.bytes(_SALT_BYTES))
            if (error := self._refused.write(hashed + msgspec.json.encode(result.refuser))) is not None:
                _log.error("cannot remember the wrong PIN; correct pin_file before a restart", error=str(error))
        if result.refuser or not (result.problem and login.doubt):
            self._unanswered.remove()
        if result.problem:
            raise self._error(result.refuser) if result.refuser else failure_of(result)
        self._accepted = login.pin
        self._refused.remove()

    def _stored(self) -> _Refusal | None:
        if not (record := self._refused.read()):
            return None
        try:
            refuser = msgspec.json.decode(record[_HASH_BYTES:], type=Refuser)
        except ValueError:  # release 0.3.0 has stored only the hash
            refuser = Refuser()
        return _Refusal(record[:_HASH_BYTES], self._settings.token, refuser)

    def _error(self, refuser: Refuser) -> ProviderUnavailable:
        other = refuser.server
        again = f"first let {other} try it, then {self._refused.removal}" if other else self._refused.removal
        remedy = outside(f"write the right PIN into {self._settings.pin_file}")
        return ProviderUnavailable(
            f'the token "{self._settings.token}" has refused the PIN in {self._settings.pin_file}'
            f"{f' when {other} tried it' if other else ''}, and it is not tried again"
        ).with_remedy(remedy.otherwise(outside(again), "only if that PIN is right"))


def failure_of(result: Result) -> ProviderUnavailable:
    """Return the error for the problem of a job."""
    error = ProviderUnavailable(printable(result.problem))
    return error.with_remedy(outside(printable(result.remedy))) if result.remedy else error


def _hashed(token: str, pin: str, salt: bytes) -> bytes:
    return salt + hashlib.scrypt(
        f"{token}\n{pin}".encode(), salt=salt, n=2**14, r=8, p=1, dklen=_HASH_BYTES - _SALT_BYTES
    )
