from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.common.net.unix_socket import UnixSocket
from caserver.errors import Misdirected
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon import endpoints
from caserver.server.keys.https_ca import HttpsCA
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.rigs.nodes import KEYRING

BROWSER = {"accept-language": "en"}


def read_endpoints(settings):
    return endpoints.read_endpoints(settings, HttpsCA(KEYRING), datetime.now(UTC))


def config(**flags: object) -> AgentConfig:
    given = {key.replace("__", "."): value for key, value in flags.items()}
    return AgentConfig.load([], flags={"dev": True, **given}, environ={}, hostname="n1")


def test_each_address_has_its_listener(tmp_path: Path) -> None:
    pair = WebCA(tmp_path).issue("a")
    made = read_endpoints(
        config(
            client_addr=f"127.0.0.1 0.0.0.0 unix://{tmp_path}/s",
            addresses__https="::1",
            cert_file=str(pair.cert),
            key_file=str(pair.key),
        )
    )

    assert [(each.address, each.tls is not None, each.exposed) for each in made.listeners] == [
        (("127.0.0.1", 8500), False, False),
        (("0.0.0.0", 8500), False, True),  # noqa: S104 - what the test is about
        (UnixSocket(tmp_path / "s"), False, False),
        (("::1", 8501), True, False),
    ]


def test_a_disabled_port_keeps_unix_sockets() -> None:
    made = read_endpoints(config(client_addr="127.0.0.1 unix:///run/s", ports__http=-1))

    assert [each.address for each in made.listeners] == [UnixSocket(Path("/run/s"))]


def test_a_browser_may_use_the_names_of_the_certificate(tmp_path: Path) -> None:
    pair = WebCA(tmp_path).issue("a", hosts=("ca.example", "10.1.1.1"))
    hosts = read_endpoints(config(cert_file=str(pair.cert), key_file=str(pair.key))).hosts

    for name in ("ca.example", "n1:8500", "localhost"):
        hosts.check("GET", {"host": name, **BROWSER})
    with pytest.raises(Misdirected):
        hosts.check("GET", {"host": "other.example", **BROWSER})


def test_a_browser_may_use_the_name_that_a_single_server_advertises() -> None:
    read_endpoints(config(advertise_addr="ca.internal")).hosts.check("GET", {"host": "ca.internal:8500", **BROWSER})
