"""The settings that must be equal on all servers: the value that servers compare, and the harm of a difference."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from caserver.common.net.ip_addresses import is_ip
from caserver.server.config.addresses import is_wildcard
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.known_keys import SHARED_KEYS
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored.acl import ACLMode

_OWN_ADDRESS = "its own address"


class OwnSettings(NamedTuple):
    """The settings of one server, and what the state makes of them."""

    config: AgentConfig
    creates_token: bool = False  # its ``initial_management`` becomes a token when this server leads
    acl_mode: ACLMode | None = None  # in force; None: unknown


class Comparison(NamedTuple):
    """How servers compare a setting."""

    value: Callable[[OwnSettings], str | None]  # never a secret; None: the value of this server does not matter
    harm: str  # of a difference; it follows "so"


def _https_port(own: OwnSettings) -> str | None:
    """Servers on one machine need different ports."""
    peers, port = own.config.peers, own.config.ports.https
    shares_machine = len({each.address for each in peers.values()}) < len(peers)
    return None if port is None or shares_machine else str(port)


def _https_address(own: OwnSettings) -> str | None:
    """The addresses differ, but hosts get each server's own. Behind NAT or a name, only loopback is known to be wrong."""
    config = own.config
    if not config.https_servers():
        return None
    listening = [each for each in config.listen.https if isinstance(each, str)]
    if config.own_address in listening or any(map(is_wildcard, listening)):
        return _OWN_ADDRESS
    is_local = is_ip(config.own_address) and config.bind_addr == config.own_address
    return "only another address" if is_local or not config.public_https else _OWN_ADDRESS


def _authorize_default(own: OwnSettings) -> str:
    """Without the setting, the ACL mode decides."""
    value, mode = own.config.connect.authorize_default, own.acl_mode
    if value is None and mode is not None:
        value = "deny" if mode.enabled and not mode.default_allow else "allow"
    return f'"{value}"' if value else "not set"


COMPARISONS: Mapping[str, Comparison] = {
    "datacenter": Comparison(
        lambda own: f'"{own.config.datacenter}"',
        "a server that differs from the leader may get no leaves for its clients",
    ),
    "performance.raft_multiplier": Comparison(
        lambda own: str(own.config.raft_multiplier), "a fast server may start an election while a slow one still leads"
    ),
    "addresses.https": Comparison(
        _https_address,
        "hosts and partners cannot reach a server that does not listen at the address of its `peer` block",
    ),
    "ports.https": Comparison(
        _https_port, "hosts and partners cannot reach every server, because each server tells them its own port for all"
    ),
    "tls.auto": Comparison(
        lambda own: None if own.config.tls is None else str(own.config.auto_tls).lower(),
        "a client that trusts the HTTPS certificate of one server may refuse the others",
    ),
    "connect.authorize_default": Comparison(
        _authorize_default,
        "one server may allow a connection that another one denies",
    ),
    "acl.tokens.initial_management": Comparison(
        lambda own: "an unknown token" if own.creates_token else "no unknown token",
        "an election can create a further management token",
    ),
    "audit.file": Comparison(
        lambda own: "set" if own.config.audit.file else "not set",
        "the audit trail lacks all leaves and changes while a server without that setting leads",
    ),
    "audit.required": Comparison(
        lambda own: str(own.config.audit.required).lower() if own.config.audit.file else None,
        "it depends on the leader whether a leaf is issued without its line in the audit trail",
    ),
}
require_rows("COMPARISONS", declared=SHARED_KEYS, rows=COMPARISONS)


def shared_values(own: OwnSettings) -> dict[str, str]:
    """Return the values that this server must share with the others, by key."""
    return {key: value for key, each in COMPARISONS.items() if (value := each.value(own)) is not None}
