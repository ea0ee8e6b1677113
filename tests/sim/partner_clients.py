"""Clients that add and remove partners, and use JWT-SVIDs, while the cluster fails and is restored.

A key signs no token once a client has seen its successor sign: only the leader signs, and no restore brings a key back.
A partner stays away once a client was told that it is removed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from caserver.server.operations.federation import ChangePartner, Federate
from caserver.server.operations.jwts import ChangeIssuer, RotateJWTKey, SignJWT
from caserver.server.operations.request import Request
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.stored.federation import Endpoint
from caserver.server.state.stored.model import CAState

if TYPE_CHECKING:
    from tests.sim.node import Life
    from tests.sim.workload import Clients

ENABLED = 0.85  # share of changes of the issuer that leave it on


@dataclass
class PartnerClients:
    """These operations of all clients."""

    clients: Clients
    added: list[str] = field(default_factory=list)  # trust domains; each is added once
    removed: set[str] = field(default_factory=set)
    keys: set[str] = field(default_factory=set)  # that have signed
    replaced: set[str] = field(default_factory=set)

    @property
    def kinds(self) -> tuple[tuple[Callable[[Life], Awaitable[None]], int], ...]:
        """Return the possible operations and their weights."""
        changes = self.add_partner, self.change_partner, self.change_issuer, self.rotate_jwt_key
        return (self.sign_jwt, 15), *((each, 4) for each in changes)

    async def _execute(self, life: Life, request: Request[Any]) -> Any:
        caller = life.caller(self.clients.request_id())
        return await self.clients.ask(life, lambda: life.leader.execute(caller, request))

    async def add_partner(self, life: Life) -> None:
        """Add a partner from a file. Any root will do."""
        if (root := life.state.active_root) is not None:
            domain = f"{self.clients.request_id()}.example"
            await self._execute(life, Federate(domain, Endpoint("file"), (self.clients.service(),), bundle=root.pem))
            self.added.append(domain)

    async def change_partner(self, life: Life) -> None:
        """Name another service, or remove a partner."""
        if self.added:
            chance = self.clients.chance
            request = ChangePartner(chance.choice(self.added), chance.choice((None, (self.clients.service(),))))
            await self._execute(life, request)
            self.removed |= set() if request.services else {request.trust_domain}

    async def change_issuer(self, life: Life) -> None:
        """Turn JWT-SVIDs on or off."""
        chance = self.clients.chance
        await self._execute(life, ChangeIssuer(chance.random() < ENABLED, ttl=chance.choice((60, 300))))

    async def rotate_jwt_key(self, life: Life) -> None:
        """Let the next key sign."""
        await self._execute(life, RotateJWTKey(force=True))

    async def sign_jwt(self, life: Life) -> None:
        """Have a token signed."""
        earlier, replaced = {*self.keys}, {*self.replaced}
        key = (await self._execute(life, SignJWT(self.clients.service(), ("shop",)))).key_id
        if key in replaced:
            self.clients.setting.witness.fail(f"{life.name} returned a token of the replaced key {key}")
        self.keys.add(key)
        self.replaced |= earlier - {key}

    def judge(self, state: CAState) -> None:
        """Check the final state."""
        if back := sorted(self.removed.intersection(each.trust_domain for each in partners_of(state))):
            self.clients.setting.witness.fail(f"the removed partners {back} are back")
