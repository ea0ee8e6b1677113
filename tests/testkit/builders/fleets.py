"""States with many hosts, and a leader on such a state."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.daemon.assembly import Server
from caserver.server.operations.request import Request
from caserver.server.state.machine.collector import hide
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.acl import ACLState, ServiceIdentity, Token, new_id, with_hosts, with_tokens
from caserver.server.state.stored.commands import Initialize, RaiseLevel
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.login import HOST_METHOD, Contact, Host
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE
from tests.testkit.builders.states import CLUSTER_ID, NOW, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy
from tests.testkit.rigs.assembled import agent_settings, assembled, write_unchecked
from tests.testkit.rigs.nodes import KEYRING


def with_fleet(acl: ACLState, size: int, now: int) -> ACLState:
    """Add hosts that prove every half hour, one after the other. Each has two valid tokens."""
    hosts, tokens = [], []
    for number in range(size):
        key, service = hashlib.sha256(b"%d" % number).digest(), f"service-{number % 1000}"
        proved_at = now - number * 1800 // size
        name = f"node-{number}.example.com"
        contact = Contact("10.100.100.100", name, "0.2.0", "0" * 8, "0" * 8, now, proved_at)
        hosts.append(Host(new_id(key[:16]), name, (service,), key, now, None, proved_at, 1, 1, contacts=(contact,)))
        for at in (proved_at - 1800, proved_at):
            secret, identities = hashlib.sha256(b"%d %d" % (number, at)).digest(), (ServiceIdentity(service),)
            life = (at, at + 3600, HOST_METHOD, hosts[-1].id, 1, 1)
            tokens.append(Token(new_id(secret[:16]), secret, "token of a host", (), identities, True, *life))
    return with_tokens(with_hosts(acl, hosts), tokens)


@dataclass
class Leader:
    log: FakeLog
    clock: ManualClock
    server: Server

    async def ask(self, request: Request[Any]) -> Any:
        """Run the handler of a request, without the check of the permission."""
        return await write_unchecked(self.server, Caller(request_id=uuid4().hex), request)


async def leader_with(fill: Callable[[ACLState, int], ACLState]) -> Leader:
    """Return a leader with ACLs on. ``fill`` gets its ACLs and the time, and adds to them."""
    log, clock = FakeLog(), ManualClock()
    log.commit(
        Initialize(NOW, CLUSTER_ID, stored(), KEYRING.seal(b"h" * 32, purpose=HMAC_KEY_PURPOSE, nonce=bytes(12)))
    )
    log.commit(RaiseLevel(NOW, HIGHEST_LEVEL))
    config = agent_settings(acl=ACLSettings(enabled=True, default_allow=False))
    server = assembled(log, keyring=KEYRING, clock=clock, entropy=SeededEntropy(), config=config)
    await server.tokens.initialize()
    log._shared.machine = CAStateMachine(replace(log.state, acl=fill(log.state.acl, epoch_seconds(clock))))
    hide(log.state)  # like a state that was loaded
    return Leader(log, clock, server)
