"""SoftHSM for ``scripts/devcluster hsm``: all servers share one token, in which the first leader makes the CA key."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from tests.testkit.processes.cluster import CONFIGURATION, Cluster
from tests.testkit.programs.softhsm import LABEL, MODULE, PIN, SoftHSM

CONNECT = {"ca_provider": "pkcs11"}
Say = Callable[[str], None]


def token(directory: Path, say: Say) -> SoftHSM:
    """Create an empty token."""
    device = SoftHSM(directory / "softhsm")
    say(f'SoftHSM has the empty token "{LABEL}" in {device.tokens} (PIN {PIN})')
    return device


def show(cluster: Cluster, device: SoftHSM, say: Say) -> None:
    """Print the provider, and the private keys of the token."""
    say(f"provider: {cluster.leader().get(CONFIGURATION).json()['Provider']}")
    for label, protections in device.protections():
        say(f"pkcs11-tool lists the key {label}: {', '.join(protections)}")


def invitation(cluster: Cluster, device: SoftHSM) -> str:
    """Return commands to try with the token."""
    leader = cluster.leader()
    link = device.directory / leader.name / "tokens"
    return f"""
Look into the token:

  export SOFTHSM2_CONF={device.directory}/softhsm2.conf
  pkcs11-tool --module {MODULE} --token-label {LABEL} --login --pin {PIN} --list-objects

Take it from the leader {leader.name}, which then hands over, and give it back:

  mv {link} {link}.away
  .venv/bin/caserver doctor -http-addr={leader.url}    (after some seconds)
  mv {link}.away {link}
"""
