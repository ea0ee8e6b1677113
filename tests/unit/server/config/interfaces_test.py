from __future__ import annotations

import pytest

from caserver.server.config.interfaces import expand, local_interfaces
from tests.testkit.builders.server_configs import MACHINE


@pytest.mark.parametrize(
    ("template", "result"),
    [
        ('{{ GetInterfaceIP "eth1" }}', "192.168.7.8"),
        ('{{GetInterfaceIP "eth0"}}', "10.1.2.3"),
        ("{{ GetPrivateIP }}", "10.1.2.3"),
        ("{{ GetPublicIP }}", "8.8.4.4"),
        ("127.0.0.1 {{ GetPrivateIP }}", "127.0.0.1 10.1.2.3"),
        ("no template", "no template"),
    ],
)
def test_a_template_becomes_an_address_of_the_machine(template: str, result: str) -> None:
    assert expand(template, MACHINE) == result


@pytest.mark.parametrize(
    ("template", "fault"),
    [
        ('{{ GetInterfaceIP "eth9" }}', "matches no address of this machine"),
        ("{{ GetPublicIP }}", "matches no address of this machine"),
        ('{{ env "HOME" }}', "is not supported, only"),
        ('{{ GetPrivateInterfaces | attr "name" }}', "is not supported, only"),
        ("{{ }}", "is not supported, only"),
    ],
)
def test_an_unusable_template_is_an_error(template: str, fault: str) -> None:
    machine = [each for each in MACHINE if not each.address.is_global]

    with pytest.raises(ValueError, match=fault):
        expand(template, machine)


def test_this_machine_has_a_loopback_address() -> None:
    assert expand('{{ GetInterfaceIP "lo" }}', local_interfaces()) == "127.0.0.1"
