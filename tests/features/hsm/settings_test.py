from pathlib import Path

import pytest

from caserver.server.config.device_settings import DeviceSettings
from tests.unit.server.config.agent_config_test import SINGLE, faults, load

DEVICE = {"module": "/opt/vendor/lib.so", "token": "mesh", "pin_file": "/etc/caserver/pin"}


def test_a_server_starts_although_module_and_pin_are_missing(tmp_path):
    config = load({**SINGLE, "connect": {"pkcs11": DEVICE}}, at=tmp_path)

    assert config.connect.pkcs11 == DeviceSettings(Path("/opt/vendor/lib.so"), "mesh", Path("/etc/caserver/pin"))


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({"token": ""}, "connect.pkcs11.token: missing"),
        ({"module": "lib.so"}, "is not absolute"),
        ({"pin_file": "4711"}, "may be the secret itself"),
        ({"pin_file": 4711}, "connect.pkcs11.pin_file"),
        ({"pin": "4711"}, "set pin_file"),
    ],
)
def test_a_fault_is_named_once_and_without_the_pin(tmp_path, changes, fault):
    (found,) = faults({**SINGLE, "connect": {"pkcs11": DEVICE | changes}}, at=tmp_path)

    assert fault in found
    assert "4711" not in found
