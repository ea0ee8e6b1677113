"""``connect { pkcs11 { ... } }``: how this server reaches its HSM."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from caserver.common.text.text_files import path_setting
from caserver.server.config.reader import ConfigReader

_EXAMPLES = {"module": "/usr/lib/softhsm/libsofthsm2.so", "token": "mesh", "pin_file": "/etc/caserver/pin"}


class DeviceSettings(msgspec.Struct, frozen=True):
    """The token of one server. Its files may be missing: the server then runs without signing."""

    module: Path
    token: str  # its label
    pin_file: Path


def read_device(reader: ConfigReader, given: Mapping[str, object]) -> DeviceSettings | None:
    """Return the settings; None if there are none, or after a fault."""
    if not given:
        return None
    fields = reader.section("connect.pkcs11", given)
    module, pin_file = path_setting(fields, "module"), path_setting(fields, "pin_file", any_form=True)
    token = fields.text("token")
    for key, example in _EXAMPLES.items():
        if fields.raw(key) in (None, "") and not reader.incomplete:
            fields.fault(key, "missing", f'set it, such as {key} = "{example}"')
    for key, path in (("module", module), ("pin_file", pin_file)):
        if path is not None and not path.is_absolute():
            fields.fault(key, f'"{path}" is not absolute', f'write the whole path, such as "{_EXAMPLES[key]}"')
    if fields.raw("pin") is not None:
        fields.fault("pin", "does not belong into the settings", "write the PIN into a file, and set pin_file")
    reader.done(fields)
    return DeviceSettings(module, token, pin_file) if module and token and pin_file and not fields.faults else None
