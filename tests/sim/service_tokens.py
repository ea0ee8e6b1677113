"""Clients that create, use and delete tokens while the cluster fails.

Once a client was told that a token is deleted, no server may accept it for a leaf. No token may get leaves of another
service. Of the conditional writes that have read the same policy, at most one may succeed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.operations.acl import (
    CloneToken,
    CreatePolicy,
    CreateToken,
    PolicyFields,
    RemovePolicy,
    RemoveToken,
    TokenFields,
    UpdatePolicy,
    UpdateToken,
)
from caserver.server.operations.ca import IssuedLeaf, LeavesSigned, SignLeaves
from caserver.server.operations.request import Request
from caserver.server.state.stored.acl import ServiceIdentity, new_id
from caserver.server.state.stored.level_numbers import CAS_LEVEL

if TYPE_CHECKING:
    from tests.sim.node import Life
    from tests.sim.workload import Clients

NEWEST = 0.5  # share of deletions that delete the newest token
DELETED = 0.3  # share of requests with a deleted token
OWN = 0.8  # share of requests for the service of the token


@dataclass
class Grant:
    """A token, or a policy, auth method or host behind it, that grants leaves of one service."""

    id: str
    service: str
    known: bool = False  # a client was told that it exists
    deleted_at: int | None = None  # number of restores when a client was told that it is deleted


@dataclass
class ServiceToken:
    """One token."""

    secret: str
    grant: Grant
    policy: Grant | None = None  # or auth method or host

    def is_deleted(self, restores: int) -> bool:
        """Whether a client was told that it is deleted, and no restore brought it back."""
        return any(each is not None and each.deleted_at == restores for each in (self.grant, self.policy))


@dataclass
class TokenClients:
    """Token operations of all clients."""

    clients: Clients
    made: list[ServiceToken] = field(default_factory=list)
    policies: list[Grant] = field(default_factory=list)

    @property
    def kinds(self) -> tuple[tuple[Callable[[Life], Awaitable[None]], int], ...]:
        """Return the possible operations and their weights."""
        return (
            (self.make_token, 6),
            (self.make_policy, 3),
            (self.use_token, 20),
            (self.edit_token, 3),
            (self.edit_policy, 3),
            (self.delete_token, 4),
            (self.delete_policy, 1),
        )

    async def make_token(self, life: Life) -> None:
        """Create a token for one service: by service identity, by a policy, or by cloning."""
        clients = self.clients
        accessor, secret = (new_id(clients.entropy.bytes(16)) for _ in range(2))
        kind = clients.chance.choice(("service", "policy", "clone"))
        if kind == "clone" and self.made:
            model = clients.chance.choice(self.made)
            token = ServiceToken(secret, Grant(accessor, model.grant.service), model.policy)
            request: Request[Any] = CloneToken(model.grant.id, accessor, Secret(secret), "")
        elif kind == "policy" and self.policies:
            policy = clients.chance.choice(self.policies)
            token = ServiceToken(secret, Grant(accessor, policy.service), policy)
            request = CreateToken(accessor, Secret(secret), TokenFields(policies=((policy.id, ""),)))
        else:
            token = ServiceToken(secret, Grant(accessor, clients.service()))
            fields = TokenFields(service_identities=(ServiceIdentity(token.grant.service),))
            request = CreateToken(accessor, Secret(secret), fields)
        self.made.append(token)
        await self.write(life, request)
        token.grant.known = True

    async def make_policy(self, life: Life) -> None:
        """Create a policy for the leaves of one service."""
        policy = Grant(new_id(self.clients.entropy.bytes(16)), self.clients.service())
        self.policies.append(policy)
        rules = f'service "{policy.service}" {{ policy = "write" }}'
        await self.write(life, CreatePolicy(policy.id, PolicyFields(name=policy.id, rules=rules)))
        policy.known = True

    async def edit_token(self, life: Life) -> None:
        """Change the description of a token."""
        if not self.made:
            return
        token = self.clients.chance.choice(self.made)
        description = self.clients.request_id()
        if token.policy is None:
            fields = TokenFields(description=description, service_identities=(ServiceIdentity(token.grant.service),))
        else:
            fields = TokenFields(description=description, policies=((token.policy.id, ""),))
        await self.write(life, UpdateToken(token.grant.id, fields))

    async def edit_policy(self, life: Life) -> None:
        """Send two conditional writes after one read of a policy."""
        stored = [found for policy in self.policies if (found := life.state.acl.policies.get(policy.id))]
        if not stored or life.state.level < CAS_LEVEL:
            return
        policy = self.clients.chance.choice(stored)
        restores = self.restores
        witness = self.clients.setting.witness
        for description in ("first", "second"):  # a refusal ends the operation
            fields = PolicyFields(name=policy.name, description=description, rules=policy.rules)
            await self.write(life, UpdatePolicy(policy.id, fields, cas=policy.modify_index))
            witness.count("conditional writes")
        if restores == self.restores:
            witness.fail(f"a conditional write at {life.name} overwrote a change of the policy {policy.id}")

    async def delete_token(self, life: Life) -> None:
        if self.made:
            # Often the newest: some servers may not know it yet.
            late = self.clients.chance.random() < NEWEST
            grant = (self.made[-1] if late else self.clients.chance.choice(self.made)).grant
            await self.delete(life, grant, RemoveToken(grant.id))

    async def delete_policy(self, life: Life) -> None:
        """Delete a policy, which takes its permission from all its tokens."""
        if self.policies:
            grant = self.clients.chance.choice(self.policies)
            await self.delete(life, grant, RemovePolicy(grant.id))

    async def delete(self, life: Life, grant: Grant, request: Request[Any]) -> None:
        """Send a deletion, and note when it was acknowledged."""
        known, restores = grant.known, self.restores
        await self.write(life, request)
        if known and restores == self.restores:
            grant.deleted_at = restores

    async def write(self, life: Life, request: Request[Any]) -> Any:
        """Send a write like a client, and return the answer."""
        caller = life.caller(self.clients.request_id())
        return await self.clients.ask(life, lambda: life.leader.execute(caller, request))

    async def use_token(self, life: Life) -> None:
        """Request a leaf with a token, for its own service or another one."""
        trust_domain = life.state.trust_domain
        if trust_domain is None or not self.made:
            return
        restores = self.restores
        deleted = [each for each in self.made if each.is_deleted(restores)]
        token = self.clients.chance.choice(deleted if deleted and self.clients.chance.random() < DELETED else self.made)
        service = token.grant.service if self.clients.chance.random() < OWN else self.clients.service()
        gone, ruled = token.is_deleted(restores), life.state.acl.mode is not None
        csr = self.clients.csr(trust_domain, service)
        caller = Caller(token=Secret(token.secret), source="sim")
        answer = await self.clients.ask(life, lambda: life.leader.execute(caller, SignLeaves((csr,))))
        if not isinstance(answer, LeavesSigned) or not isinstance(answer.results[0], IssuedLeaf):
            return
        witness = self.clients.setting.witness
        witness.count("leaves received by token")
        if not ruled:  # the leader may have used its own file, without ACLs
            return
        if service != token.grant.service:
            witness.fail(f"a token of {token.grant.service} got a leaf of {service} at {life.name}")
        if gone and restores == self.restores:
            witness.fail(f"a token of {service} that was deleted before got a leaf at {life.name}")

    @property
    def restores(self) -> int:
        """Number of restores so far."""
        return len(self.clients.setting.witness.restored)
