"""One server under the real sandbox of its unit: the first doctor, and the example of guides/hsm.md."""

import re

import pytest

from tests.testkit.manual import section
from tests.testkit.processes import hosts
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.wheel import DOCTOR, install_wheel

pytestmark = [pytest.mark.story, pytest.mark.slow, pytest.mark.program]

AGAIN = "caserver install /etc/caserver; systemctl restart caserver"
# Reads a device with the mounts and the user of the service.
OPEN_DEVICE = (
    "nsenter --target $(systemctl show -p MainPID --value caserver) --mount setpriv --reuid=caserver head -c 1 /dev/hsm"
)


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    if not (hosts.TREE / "usr/bin/softhsm2-util").exists():
        pytest.skip("needs the Debian package softhsm2")
    directory = tmp_path_factory.mktemp("hsm")
    with hosts.booted(directory / "hosts", ("ca1",)) as site:
        install_wheel(site, directory / "source")
        host = site["ca1"]
        host.run(f"caserver init -out=cluster ca1={host.address}; . cluster/admin.env")
        said = host.run(f"caserver install cluster/ca1; {DOCTOR}")
        assert ("has a leader and a root" in said, "FAIL" in said) == (True, False), said
        yield host


def test_the_example_of_the_guide_signs_with_a_token_that_root_has_made(host):
    (settings,) = re.findall(r"(?s)```hcl\n(.+?) *```", section("guides/hsm.md#move-to-the-hsm"))
    host.path("/etc/caserver/conf.d/hsm.hcl").write_text(settings)
    host.run(
        "install -d -m 2770 -g softhsm /var/lib/softhsm /var/lib/softhsm/tokens; "  # as the package does
        "for label in mesh mesh2; do softhsm2-util --init-token --free --label $label --pin 4711 --so-pin 4712; done; "
        f"echo 4711 | install -o caserver -m 0400 /dev/stdin /etc/caserver/pin; {AGAIN}"
    )
    wait_for("the server", lambda: host.attempt(DOCTOR).returncode == 0 or None)

    host.run("caserver connect ca update Provider=pkcs11; caserver connect ca leaf web")

    assert '"pkcs11"' in host.run("caserver connect ca get-config")
    assert sorted(host.run("stat -c %U /var/lib/softhsm/tokens/*").split()) == ["caserver", "root"]
    assert "no file changed" in host.run("caserver install /etc/caserver")


def test_only_a_module_with_a_device_gets_the_devices(host):
    host.run("cp -a /dev/zero /dev/hsm")
    assert host.attempt(OPEN_DEVICE).returncode != 0
    settings = 'connect { pkcs11 { module = "/usr/lib/libvendor.so", token = "a", pin_file = "/etc/caserver/pin" } }'
    host.path("/etc/caserver/conf.d/hsm.hcl").write_text(settings)

    host.run(AGAIN)

    host.run(OPEN_DEVICE)
    limits = host.run("systemctl show -p DeviceAllow -p DevicePolicy -p ProtectClock caserver")
    assert sorted(limits.split()) == ["DevicePolicy=auto", "ProtectClock=no"]
