"""Configuration files of servers, their faults, and the network interfaces of a machine."""

from __future__ import annotations

import base64
import ipaddress
import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig, ConnectSettings
from caserver.server.config.interfaces import Interface
from caserver.server.providers.vault.settings import VaultLocal
from tests.testkit.builders.formats import parse_initial

SECRET = base64.b64encode(bytes(range(32))).decode()
TOKEN = "6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"
OTHER_SECRET = base64.b64encode(bytes(range(1, 33))).decode()
PEERS = {"n1": {"address": "10.0.0.1"}, "n2": {"address": "10.0.0.2"}, "n3": {"address": "10.0.0.3"}}
SINGLE = {"data_dir": "/var/lib/none", "connect": {"enabled": True}}
CLUSTER = {**SINGLE, "peer": PEERS, "node_name": "n1", "cluster_secret": SECRET}


def check(connect: ConnectSettings) -> None:
    local = VaultLocal.from_environ({}, file_dir=connect.file_dir)
    parse_initial(connect.ca_provider, connect.ca_config, local=local)


def load(
    *documents: object, flags: Mapping[str, object] | None = None, environ: Mapping[str, str] | None = None, at: Path
) -> AgentConfig:
    """Load documents (HCL text, or mappings as JSON) in order."""
    paths = []
    for number, each in enumerate(documents):
        path = at / f"{number}.{'hcl' if isinstance(each, str) else 'json'}"
        path.touch(mode=0o600)
        path.write_text(each if isinstance(each, str) else json.dumps(each))
        paths.append(str(path))
    return AgentConfig.load(paths, flags=flags or {}, environ=environ or {}, hostname="host", check_ca=check)


def faults(
    *documents: object, flags: Mapping[str, object] | None = None, environ: Mapping[str, str] | None = None, at: Path
) -> list[str]:
    with pytest.raises(InvalidConfig) as caught:
        load(*documents, flags=flags, environ=environ, at=at)
    return [line.removeprefix(f"{at}/") for line in caught.value.detail.splitlines()]


def interface(name: str, address: str, *, default: bool = False) -> Interface:
    return Interface(name, ipaddress.ip_address(address), default)


MACHINE = [
    interface("lo", "127.0.0.1"),
    interface("lo", "::1"),
    interface("eth0", "fd00::5", default=True),
    interface("eth0", "10.1.2.3", default=True),
    interface("eth0", "fe80::1", default=True),
    interface("eth1", "192.168.7.8"),
    interface("ppp0", "8.8.4.4", default=True),
]
