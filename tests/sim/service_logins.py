"""Clients that log in with JWTs, and hosts that join, while the cluster fails.

A join token admits only its number of keys. Tokens of a deleted auth method or host get no leaf, which ``service_tokens`` checks.
A playbook gets no join token for the name of a deleted host, also after a restore, until an operator readmits the name.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.common.text.fields import Secret
from caserver.pki.host_proof import make_proof
from caserver.server.operations.grants import ChangeGrant, Names, RenewLeaves
from caserver.server.operations.login import (
    CreateBindingRule,
    CreateJoinToken,
    EndBar,
    EnsureInvited,
    Join,
    LogIn,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveHost,
    UpdateHost,
)
from caserver.server.state.machine.name_bars import bar_on_name
from caserver.server.state.stored.acl import new_id
from caserver.server.state.stored.level_numbers import NAME_BARS_LEVEL, NAMES_LEVEL
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig
from caserver.server.state.stored.name_bar import NameBar
from tests.sim.service_tokens import Grant, ServiceToken
from tests.testkit.builders import jwts

if TYPE_CHECKING:
    from tests.sim.node import Life
    from tests.sim.service_tokens import TokenClients

KEYS = ("own", "shared")  # a key for one join token, or the same for all, as in former releases
USES = 2
CONFIG = JWTConfig(
    bound_audiences=(jwts.AUDIENCE,), bound_issuer=jwts.ISSUER, jwt_validation_pub_keys=(jwts.public_pem(),)
)
JWT = jwts.sign(jwts.claims_at(0, exp=2**33))


@dataclass
class JoinToken:
    """One join token, and the keys that got a token with it since the latest restore."""

    secret: str
    host: Grant
    restores: int
    keys: set[str] = field(default_factory=set)


@dataclass
class Listed:
    """A host in the inventory of a playbook."""

    name: str
    is_barred: bool = False  # a server has applied the bar
    is_readmitted: bool = False  # a client has sent that request


@dataclass
class LoginClients:
    """Logins of all clients."""

    tokens: TokenClients
    methods: list[Grant] = field(default_factory=list)
    join_tokens: list[JoinToken] = field(default_factory=list)
    groups: dict[str, set[str]] = field(default_factory=dict)  # secret of a join token for several -> its hosts
    inventory: list[Listed] = field(default_factory=list)

    @property
    def kinds(self) -> tuple[tuple[Callable[[Life], Awaitable[None]], int], ...]:
        """Return the possible operations and their weights."""
        return (
            (self.make_method, 2),
            (self.log_in, 5),
            (self.delete_method, 1),
            (self.make_join_token, 2),
            (self.join, 5),
            (self.update_host, 1),
            (self.grant, 2),
            (self.delete_host, 1),
            (self.join_group, 3),
            (self.run_playbook, 5),
        )

    def _id(self) -> str:
        return new_id(self.tokens.clients.entropy.bytes(16))

    async def make_method(self, life: Life) -> None:
        """Create an auth method whose JWTs get one service."""
        method = Grant(self._id(), self.tokens.clients.service())
        self.methods.append(method)
        await self.tokens.write(life, PutAuthMethod(AuthMethod(method.id, "", "", 3600, "", CONFIG), "jwt"))
        await self.tokens.write(life, CreateBindingRule(BindingRule(self._id(), "", method.id, "", method.service)))
        method.known = True

    async def log_in(self, life: Life) -> None:
        """Exchange a JWT for a token."""
        if not self.methods:
            return
        method = self.tokens.clients.chance.choice(self.methods)
        token = ServiceToken(self._id(), Grant(self._id(), method.service), method)
        self.tokens.made.append(token)
        await self.tokens.write(life, LogIn(method.id, Secret(JWT), {}, token.grant.id, Secret(token.secret)))
        token.grant.known = True

    async def delete_method(self, life: Life) -> None:
        """Delete an auth method, which ends all its tokens."""
        if self.methods:
            method = self.tokens.clients.chance.choice(self.methods)
            await self.tokens.delete(life, method, RemoveAuthMethod(method.id))

    async def make_join_token(self, life: Life) -> None:
        """Create a join token for one service."""
        made = JoinToken(self._id(), Grant(self._id(), self.tokens.clients.service()), self.tokens.restores)
        self.join_tokens.append(made)
        host = made.host
        await self.tokens.write(life, CreateJoinToken(host.id, Secret(made.secret), (host.service,), "", 86400))
        host.known = True

    async def join(self, life: Life) -> None:
        """Join with one of two keys, also with a join token that was used."""
        if not self.join_tokens:
            return
        chance, restores = self.tokens.clients.chance, self.tokens.restores
        used, name = chance.choice(self.join_tokens), chance.choice(KEYS)
        number = int(used.secret[:8], 16) if name == "own" else 0
        key = ec.derive_private_key(number + 1, ec.SECP256R1())
        proof = Secret(make_proof(key, int(life.node.clock.now().timestamp())))
        accessor, secret = self._id(), self._id()
        answer = await self.tokens.write(life, Join(proof, Secret(used.secret), accessor, Secret(secret)))
        if answer.token.subject != used.host.id:  # the host has joined with another join token
            return
        self.tokens.made.append(ServiceToken(secret, Grant(accessor, used.host.service, known=True), used.host))
        if (used.restores, self.tokens.restores) == (restores, restores):
            used.keys.add(name)
        if len(used.keys) > 1:
            self.tokens.clients.setting.witness.fail(f"two keys joined with the join token of {used.host.service}")

    async def join_group(self, life: Life) -> None:
        """Join with a new key and a join token for several hosts, which not even a restore refills."""
        if life.state.level < NAMES_LEVEL:  # the API refuses such a join token
            return
        chance = self.tokens.clients.chance
        if not self.groups or chance.random() < 0.15:
            secret = self._id()
            await self.tokens.write(life, CreateJoinToken(self._id(), Secret(secret), ("group",), "", 86400, uses=USES))
            self.groups[secret] = set()
        secret, key = next(reversed(self.groups)), ec.derive_private_key(chance.randrange(2, 2**64), ec.SECP256R1())
        proof = Secret(make_proof(key, int(life.node.clock.now().timestamp())))
        answer = await self.tokens.write(life, Join(proof, Secret(secret), self._id(), Secret(self._id())))
        self.groups[secret].add(answer.token.subject)
        if len(self.groups[secret]) > USES:
            self.tokens.clients.setting.witness.fail(f"a join token for {USES} hosts has admitted more")

    async def run_playbook(self, life: Life) -> None:
        """Invite a listed host unless it has joined, and let it join. Sometimes an operator deletes or readmits it."""
        if life.state.level < NAME_BARS_LEVEL:
            return
        chance = self.tokens.clients.chance
        witness = self.tokens.clients.setting.witness
        if not self.inventory or chance.random() < 0.15:
            self.inventory.append(Listed(f"listed-{len(self.inventory)}"))
        listed = chance.choice(self.inventory[-2:])
        if listed.is_barred and chance.random() < 0.2:
            listed.is_readmitted = True
            await self.tokens.write(life, EndBar(NameBar(listed.name, 0).id))
        must_refuse = listed.is_barred
        secret = Secret(self._id())
        request = EnsureInvited(listed.name, ("listed",), "", Names(), self._id(), secret, 86400)
        host = (await self.tokens.write(life, request)).host
        if must_refuse and not listed.is_readmitted:
            witness.fail(f"a playbook has got the barred name {listed.name}")
        if len(life.state.acl.hosts_named(listed.name)) > 1:
            witness.fail(f"several hosts have the name {listed.name}")
        if host.expires_at is not None:
            key = ec.derive_private_key(chance.randrange(2, 2**64), ec.SECP256R1())
            proof = Secret(make_proof(key, int(life.node.clock.now().timestamp())))
            await self.tokens.write(life, Join(proof, secret, self._id(), Secret(self._id())))
        if chance.random() < 0.5:
            await self.tokens.write(life, RemoveHost(host.id))
        if bar_on_name(life.state, listed.name):
            listed.is_barred = True
            witness.count("barred names seen")

    async def update_host(self, life: Life) -> None:
        """Rename a host, and give it a second service or take that away."""
        if self.join_tokens:
            chance = self.tokens.clients.chance
            host = chance.choice(self.join_tokens).host
            services = (host.service, "second")[: chance.choice((1, 2))]
            await self.tokens.write(life, UpdateHost(host.id, services, f"host-{chance.randrange(9)}", None))

    async def grant(self, life: Life) -> None:
        """Let a service or a host claim one of a few addresses, or renew the leaves of the service."""
        chance, service = self.tokens.clients.chance, self.tokens.clients.service()
        names = Names(ip_addresses=(f"192.0.2.{chance.randrange(3)}",))
        hosts = [UpdateHost(each.host.id, None, None, None, names) for each in self.join_tokens[-2:]]
        requests = [ChangeGrant(service, names, chance.choice((0, 3000))), RenewLeaves(service), *hosts]
        await self.tokens.write(life, chance.choice(requests))

    async def delete_host(self, life: Life) -> None:
        """Delete a host, which ends all its tokens."""
        if self.join_tokens:
            host = self.tokens.clients.chance.choice(self.join_tokens).host
            await self.tokens.delete(life, host, RemoveHost(host.id))
