"""``connect { pkcs11 { ... } }``: how this server reaches its HSM."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from caserver.common.settings.sources import excess_mode
from caserver.common.text.fields import Fields
from caserver.common.text.quoting import last_argument, printable
from caserver.common.text.text_files import path_setting
from caserver.server.config.device_timeouts import KEY_TIMEOUT, LOGIN_TIMEOUT, SIGN_TIMEOUT
from caserver.server.config.reader import ConfigReader

_KEY_TIMEOUT_MAX = 90.0  # seconds; a whole change of the CA has 120 s
_EXAMPLES = {"module": "/usr/lib/softhsm/libsofthsm2.so", "token": "mesh", "pin_file": "/etc/caserver/pin"}


class DeviceSettings(msgspec.Struct, frozen=True):
    """The token of one server. Its files may be missing: the server then runs without signing."""

    module: Path
    token: str  # its label
    pin_file: Path
    sign_timeout: float = SIGN_TIMEOUT
    login_timeout: float = LOGIN_TIMEOUT  # also to find or destroy a key
    key_timeout: float = KEY_TIMEOUT


def is_uri(text: str) -> bool:
    """Return whether a text is a PKCS#11 URI (RFC 7512), which may contain the PIN."""
    return re.search(r"pkcs11:.*=|pin-value=", text, re.IGNORECASE) is not None


def read_device(reader: ConfigReader, given: Mapping[str, object]) -> DeviceSettings | None:
    """Return the settings; None if there are none, or after a fault."""
    if not given:
        return None
    uris = [key for key in _EXAMPLES if is_uri(str(given.get(key)))]  # no message may repeat them
    fields = reader.section("connect.pkcs11", given, skipped=uris)
    module, pin_file = path_setting(fields, "module"), path_setting(fields, "pin_file", any_form=True)
    token = fields.text("token")
    timeouts = (
        fields.duration("sign_timeout", SIGN_TIMEOUT, low=0.1, high=30.0),
        fields.duration("login_timeout", LOGIN_TIMEOUT, low=1.0, high=60.0),
        fields.duration("key_timeout", KEY_TIMEOUT, low=1.0, high=_KEY_TIMEOUT_MAX),
    )
    for key, example in _EXAMPLES.items():
        if key in uris:
            fields.fault(key, "is a PKCS#11 URI", f'set module, token and pin_file each, such as {key} = "{example}"')
        elif fields.raw(key) in (None, "") and not reader.incomplete:
            fields.fault(key, "missing", f'set it, such as {key} = "{example}"')
    _check_paths(reader, fields, module, pin_file)
    if fields.raw("pin") is not None:
        fields.fault("pin", "does not belong into the settings", "write the PIN into a file, and set pin_file")
    reader.done(fields)
    return (
        DeviceSettings(module, token, pin_file, *timeouts)
        if module and token and pin_file and not fields.faults
        else None
    )


def missing_parts(device: DeviceSettings | None, provider: str | None) -> list[str]:
    """Return a warning for each thing that this machine lacks to sign with its device."""
    if device is None:
        remedy = "add connect { pkcs11 { module, token, pin_file } }"
        return [f"connect.pkcs11: missing, so this server cannot sign; {remedy}"] if provider == "pkcs11" else []
    missing = []
    for key, path in (("module", device.module), ("pin_file", device.pin_file)):
        try:
            path.stat()
        except OSError as exc:
            cause = f"{printable(str(path))}: {exc.strerror}"
            missing.append(f"connect.pkcs11.{key}: {cause}; a server cannot sign without this file")
    return missing


def _check_paths(reader: ConfigReader, fields: Fields, module: Path | None, pin_file: Path | None) -> None:
    for key, path in (("module", module), ("pin_file", pin_file)):
        if path is not None and not path.is_absolute():
            fields.fault(key, f'"{path}" is not absolute', f'write the whole path, such as "{_EXAMPLES[key]}"')
    with suppress(OSError):  # the server reports a missing file at its login
        if pin_file is not None and excess_mode(pin_file.stat()):
            remedy = f"run chmod 600 {last_argument(pin_file)}"
            reader.warnings.append(f"connect.pkcs11.pin_file: other users can read {pin_file}; {remedy}")
