from pathlib import Path

import pytest

from caserver.errors import InvalidConfig
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.labels import trial_label
from tests.testkit.builders.formats import parse_initial
from tests.testkit.builders.server_configs import SINGLE, faults, load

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
        ({"token": "pkcs11:token=mesh?pin-value=4711"}, "token: is a PKCS#11 URI"),
        ({"module": "PKCS11:module-path=/opt/lib.so;token=mesh?pin-value=4711"}, "module: is a PKCS#11 URI"),
        ({"pin_file": "pkcs11:?pin-value=4711"}, "pin_file: is a PKCS#11 URI"),
        ({"key_timeout": "5m"}, "connect.pkcs11.key_timeout"),
    ],
)
def test_a_fault_is_named_once_and_without_the_pin(tmp_path, changes, fault):
    (found,) = faults({**SINGLE, "connect": {"pkcs11": DEVICE | changes}}, at=tmp_path)

    assert fault in found
    assert "4711" not in found


def test_timeouts_are_settings(tmp_path):
    timeouts = {"sign_timeout": "4s", "login_timeout": "20s", "key_timeout": "1m"}

    found = load({**SINGLE, "connect": {"pkcs11": DEVICE | timeouts}}, at=tmp_path).connect.pkcs11

    assert (found.sign_timeout, found.login_timeout, found.key_timeout) == (4, 20, 60)


@pytest.mark.parametrize(("mode", "expected"), [(0o600, 0), (0o644, 1)])
def test_a_pin_file_that_others_can_read_gets_a_warning(tmp_path, mode, expected):
    (pin := tmp_path / "pin").touch()
    pin.chmod(mode)

    config = load({**SINGLE, "connect": {"pkcs11": DEVICE | {"pin_file": str(pin)}}}, at=tmp_path)

    assert sum(f"pin_file: other users can read {pin}" in each for each in config.warnings) == expected


@pytest.mark.parametrize(
    ("label", "fault"),
    [
        ("pkcs11:object=root?pin-value=4711", "URI"),
        ("caserver-2a3b4c5d-dry-run", "dry run"),
        (trial_label("2a3b4c5d-1111-2222-3333-444444444444"), "dry run"),
    ],
)
def test_a_key_label_is_neither_a_uri_nor_that_of_a_dry_run(label, fault):
    with pytest.raises(InvalidConfig, match=fault) as caught:
        parse_initial("pkcs11", {"key_label": label})

    assert "4711" not in caught.value.detail


def test_the_label_of_a_token_is_no_secret(tmp_path):
    (file := tmp_path / "0.json").touch()
    file.chmod(0o644)

    config = load({**SINGLE, "connect": {"pkcs11": DEVICE}}, at=tmp_path)

    assert not [each for each in config.warnings if "contains a secret" in each]
