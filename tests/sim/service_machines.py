"""Machines that join with JWTs, and thieves with copies of them, while the cluster fails.

A machine has one key, until an operator or its own departure frees its place. A barred machine gets no token and no leaf,
also after a restore.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.pki.host_proof import make_proof
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import IssuedLeaf, SignLeaves
from caserver.server.operations.login import (
    BeginBar,
    CreateBindingRule,
    Depart,
    EndBar,
    Join,
    LogIn,
    PutAuthMethod,
    RemoveHost,
)
from caserver.server.state.machine.bars import is_barred
from caserver.server.state.stored.acl import new_id
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL
from caserver.server.state.stored.login import AuthMethod, BindingRule, Principal
from tests.sim.service_logins import CONFIG
from tests.sim.service_tokens import TokenClients
from tests.testkit.builders import jwts

ISSUER, SERVICE = "https://machines.test", "machine"
METHODS = {"machines": "machine", "role": UNSET}  # name -> MachineClaim


@dataclass
class Machine:
    name: str
    restores: int  # at its first request
    hosts: set[str] = field(default_factory=set)
    secrets: list[str] = field(default_factory=list)  # of all its tokens
    freed: int = 0  # requests that may have freed its place
    is_readmitted: bool = False  # a client has sent that request

    @property
    def principal(self):
        return Principal(ISSUER, "machine", self.name)

    @property
    def jwt(self):
        return Secret(
            jwts.sign(
                {"iss": ISSUER, "aud": jwts.AUDIENCE, "sub": "role", "machine": self.name, "exp": 2**33, "nbf": 0}
            )
        )


@dataclass
class MachineClients:
    tokens: TokenClients
    machines: list[Machine] = field(default_factory=list)
    barred: set[str] = field(default_factory=set)  # a server has applied the bar

    @property
    def kinds(self):
        """Return the possible operations and their weights."""
        return (
            (self.machine_joins, 120),
            (self.machine_logs_in, 50),
            (self.machine_signs, 50),
            (self.machine_ends, 80),
        )

    def _id(self):
        return new_id(self.tokens.clients.entropy.bytes(16))

    def _some(self):
        if not self.machines or self.tokens.clients.chance.random() < 0.1:
            self.machines.append(Machine(f"vm-{len(self.machines)}", self.tokens.restores))
        return self.tokens.clients.chance.choice(self.machines[-2:])

    async def _set_up(self, life):
        for name, claim in METHODS.items():
            if life.state.level >= MACHINES_LEVEL and not life.state.acl.rules_of(name):
                config = replace(CONFIG, bound_issuer=ISSUER, machine_claim=claim)
                await self.tokens.write(life, PutAuthMethod(AuthMethod(name, "", "", 3600, "", config), "jwt"))
                await self.tokens.write(life, CreateBindingRule(BindingRule(self._id(), "", name, "", SERVICE)))

    def _succeeded(self, machine, what, *, was_barred):
        witness = self.tokens.clients.setting.witness
        witness.count(f"{what} of machines")
        if was_barred and not machine.is_readmitted:
            witness.fail(f"the barred machine {machine.name} got {what}")

    async def _token(self, life, machine, request):
        was_barred = machine.name in self.barred
        answer = await self.tokens.write(life, request)
        machine.secrets.append(request.secret.reveal())
        self._succeeded(machine, "tokens", was_barred=was_barred)
        return answer.token

    async def machine_joins(self, life):
        """Join with a new key, as the machine or a thief does."""
        await self._set_up(life)
        if life.state.level < MACHINES_LEVEL:
            return
        machine, key = (
            self._some(),
            ec.derive_private_key(self.tokens.clients.chance.randrange(2, 2**64), ec.SECP256R1()),
        )
        proof = Secret(make_proof(key, int(life.node.clock.now().timestamp())))
        token = await self._token(
            life, machine, Join(proof, None, self._id(), Secret(self._id()), "machines", machine.jwt)
        )
        machine.hosts.add(token.subject)
        if (
            len(machine.hosts) > 1 + machine.freed + self.tokens.restores - machine.restores
        ):  # a backup may lack the method
            self.tokens.clients.setting.witness.fail(f"a copied JWT has taken the place of {machine.name}")

    async def machine_logs_in(self, life):
        machine, method = self._some(), self.tokens.clients.chance.choice([*METHODS])
        await self._token(life, machine, LogIn(method, machine.jwt, {}, self._id(), Secret(self._id())))

    async def machine_signs(self, life):
        machine, clients = self._some(), self.tokens.clients
        if not (machine.secrets and life.state.trust_domain and life.state.acl.mode):
            return
        caller, was_barred = Caller(Secret(clients.chance.choice(machine.secrets)), "sim"), machine.name in self.barred
        request = SignLeaves((clients.csr(life.state.trust_domain, SERVICE),))
        answer = await clients.ask(life, lambda: life.leader.execute(caller, request))
        if isinstance(answer.results[0], IssuedLeaf):
            self._succeeded(machine, "leaves", was_barred=was_barred)

    async def machine_ends(self, life):
        """Bar, dismiss, shut down or readmit a machine."""
        machine, clients = self._some(), self.tokens.clients
        host, kind = (
            life.state.acl.host_of(machine.principal),
            clients.chance.choice(("bar", "bar", "dismiss", "leave")),
        )
        machine.freed += host is None or kind != "bar"
        if host is None and kind == "dismiss":
            machine.is_readmitted = True
            await self.tokens.write(life, EndBar(machine.principal.id))
        elif host is None and kind == "leave":
            await self.tokens.write(life, BeginBar("machines", machine.name))
        elif host is not None and kind == "leave" and machine.secrets:
            caller = Caller(Secret(machine.secrets[-1]), "sim", clients.request_id())
            await clients.ask(life, lambda: life.leader.execute(caller, Depart()))
        elif host is not None:
            await self.tokens.write(life, RemoveHost(host.id, kind == "dismiss" or UNSET))
        if is_barred(life.state, machine.principal):
            self.barred.add(machine.name)
            clients.setting.witness.count("bars seen")
