"""The clients of a simulated cluster. They check that their answers fit together."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from typing import Any

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, CommitUnknown, Conflict, InvalidConfig, NotLeader, ProviderUnavailable
from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from caserver.server.holders.identity import holder_of
from caserver.server.node.leaf_cache import CachedLeaf
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    InstallChain,
    MakeCSR,
    Plan,
    PlannedRequest,
    ReadRevocation,
    Revoke,
    RotateRoot,
    SignLeaves,
    Terms,
    UndoRotation,
)
from caserver.server.operations.cluster import FinishUpgrade, ReadAt, ReadIndex, ReadServers, TransferLeadership
from caserver.server.operations.revocation import DismissHolders, Orders
from caserver.server.raft.ports import Leadership
from caserver.server.state.machine.removals import barred_roots
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import CAState, Index, Stolen
from tests.sim.defects import is_expected, named, traced
from tests.sim.node import DATACENTER, Life, Setting
from tests.sim.partner_clients import PartnerClients
from tests.sim.service_logins import LoginClients
from tests.sim.service_machines import MachineClients
from tests.sim.service_tokens import TokenClients
from tests.testkit.builders.company import Company
from tests.testkit.doubles.fakes import SeededEntropy

RESTORES = 0.06  # share of requests that save or restore a snapshot, if enabled
KEYS = 4  # for each service
CONDITIONAL = 0.3  # share of changes that require a certain current configuration
ROTATIONS = 0.2  # share of changes that only ask for a new root
FORCED = 0.1  # share of changes without cross-signing
HOLDER = holder_of(None, "192.0.2.1")
MANUAL = 0.25  # share of revocations without orders
ORDERS = (Orders(), Orders(hold=True), Orders(skip_away=True), Orders(settle=0.0, skip_away=True))
TIMEOUT = 25.0  # seconds for a request
SERVICES = ("web", "api", "db", "mail", "cache")
_SERVER = {"Address": "https://vault:8200", "Token": "s.t"}
NAMED = {"LeafDNSNames": "{service}.mesh"}
CONFIGURATIONS: tuple[dict[str, Any], ...] = (
    {"LeafCertTTL": "1h"},
    {"LeafCertTTL": "2h"} | NAMED,
    {"LeafCertTTL": "1h", "PrivateKeyType": "ec", "PrivateKeyBits": 384},
    {"LeafCertTTL": "1h", "PrivateKeyType": "ec", "PrivateKeyBits": 256},
    {**_SERVER, "LeafCertTTL": "1h", "RootPKIPath": "root-a", "IntermediatePKIPath": "inter-a"},
    {**_SERVER, "LeafCertTTL": "1h", "RootPKIPath": "root-b", "IntermediatePKIPath": "inter-a"} | NAMED,
    {**_SERVER, "LeafCertTTL": "1h", "RootPKIPath": "root-b", "IntermediatePKIPath": "inter-b"},
)
OUTAGES = (0.5, 3.0, 40.0)  # seconds that the external server may be down at most


class GaveUp(Exception):
    """The client timed out or its server died: the outcome is unknown."""


def index_of(state: CAState, _leadership: Leadership) -> Index:
    """Select the index."""
    return state.index


@dataclass
class Change:
    """A change of the CA configuration that a client requested."""

    request_id: str
    clocks: int  # number of clock changes before it; servers remember a request ID for ten minutes of the wall clock
    request: PlannedRequest
    expected: int | None  # required index of the current configuration, from query or body
    in_progress: int = 0  # tries without an answer
    unknown: bool = False
    forgotten: bool = False  # clocks changed during a try, so servers may have forgotten its request ID
    applied_at: int | None = None  # index that a client received
    rejected: bool = False


@dataclass
class Clients:
    """All clients."""

    setting: Setting
    chance: random.Random
    entropy: SeededEntropy
    clocks_set: Callable[[], int]
    changes: list[Change] = field(default_factory=list)
    csrs: dict[tuple[str, str, int], str] = field(default_factory=dict)  # by trust domain, service and number
    restores: random.Random | None = None  # decides when a client saves or restores a snapshot; None: never
    saved: bytes | None = None
    company: Company | None = None
    running: int = 0
    guarded: bool = False  # whether ACLs are enabled
    outside: Context = field(default_factory=copy_context)  # of no process

    def __post_init__(self) -> None:
        self.tokens = TokenClients(self)
        self.logins = LoginClients(self.tokens)
        self.machines: MachineClients | None = None
        self.partners = PartnerClients(self)

    def request_id(self) -> str:
        return self.entropy.bytes(16).hex()

    def service(self) -> str:
        return self.chance.choice(SERVICES)

    def csr(self, trust_domain: str, service: str) -> str:
        """Return a CSR. Clients reuse a few keys, because new ones take long."""
        place = trust_domain, service, self.chance.randrange(KEYS)
        known = self.csrs.get(place)
        if known is None:
            key = self.entropy.private_key("ec", 256)
            known = self.csrs[place] = make_csr(key, ServiceID(trust_domain, DATACENTER, service).uri)
        return known

    def act(self, life: Life) -> None:
        """Send one random request to ``life``."""
        if self.restores is not None and self.restores.random() < RESTORES:
            saves = self.saved is None or self.restores.random() < 0.5
            self.setting.note(f"client {'save' if saves else 'restore'} at {life.name}")
            self.setting.loop.create_task(self._one(self.save if saves else self.restore, life))
            return
        kinds: tuple[tuple[Callable[[Life], Awaitable[None]], int], ...] = (
            (self.leaf, 25),
            (self.sign, 25),
            (self.follow, 3),
            (self.read, 30),
            (self.servers, 2),
            (self.transfer, 2),
            (self.finish_upgrade, 3),
            (self.barrier, 20),
            (self.change, 3),
            (self.change_root, 1),
            (self.revoke, 1),
            (self.install_chain, 1),
            (self.repeat, 2),
            (self.outage, 1),
            (self.lose_answers, 1),
            (self.lose_signer, 1),
            (self.new_root, 1),
            *((kind, weight if self.guarded else 0) for kind, weight in (*self.tokens.kinds, *self.logins.kinds)),
            *(self.machines.kinds if self.machines and self.guarded else ()),
            *(self.partners.kinds if self.restores is not None else ()),
        )
        (kind,) = self.chance.choices([each for each, _ in kinds], weights=[weight for _, weight in kinds])
        self.start(kind, life)

    def start(self, kind: Callable[[Life], Awaitable[None]], life: Life) -> asyncio.Task[None]:
        """Start one client."""
        self.setting.note(f"client {kind.__name__} at {life.name}")
        return self.setting.loop.create_task(self._one(kind, life))

    async def _one(self, kind: Callable[[Life], Awaitable[None]], life: Life) -> None:
        self.running += 1
        try:
            await kind(life)
            self.setting.witness.count(f"{kind.__name__} answered")
        except (CaserverError, GaveUp) as exc:
            self.setting.note(f"client {kind.__name__} got {type(exc).__name__}")
        finally:
            self.running -= 1

    async def ask(self, life: Life, work: Callable[[], Awaitable[Any]]) -> Any:
        """Run work in a process and wait for the answer like a client outside of it."""
        loop = self.setting.loop
        reply: asyncio.Future[Any] = loop.create_future()
        life.replies[reply] = None

        async def serve() -> None:
            try:
                result: Any = await work()
            except Exception as exc:  # noqa: BLE001 - the client gets every error
                result = exc
                if life.alive and not is_expected(exc):
                    self.setting.witness.fail(
                        f"unexpected exception for a client of {life.name}: {named(exc)}", traced(exc)
                    )
            if life.alive:
                loop.call_later(0.0005, _answer, reply, result, context=self.outside)

        task = loop.create_task(serve(), context=life.process.context.copy())
        task.add_done_callback(lambda _: life.replies.pop(reply, None))
        timer = loop.call_later(TIMEOUT, _answer, reply, GaveUp())
        try:
            return await reply
        except ConnectionResetError as exc:
            raise GaveUp from exc
        finally:
            timer.cancel()

    # -- requests

    async def leaf(self, life: Life) -> None:
        """Read a leaf with its key."""
        service = self.chance.choice(SERVICES)
        cached = await self.ask(life, lambda: life.leaf_cache.leaf(life.caller(), service))
        if not cached.hit:
            self.setting.witness.client_saw(cached.leaf.index)

    async def follow(self, life: Life) -> None:
        """Read a leaf, then wait for its renewal or the end of the blocking query."""
        service, wait = self.service(), self.chance.uniform(0.0, 0.8 * TIMEOUT)

        async def work() -> tuple[CachedLeaf, CachedLeaf]:
            first = await life.leaf_cache.leaf(life.caller(), service)
            return first, await life.leaf_cache.leaf(life.caller(), service, after=first.leaf.index, wait=wait)

        first, second = await self.ask(life, work)
        if second.leaf.index < first.leaf.index and first.leaf.index > max(self.setting.witness.restored, default=0):
            self.setting.witness.fail(f"{life.name} returned leaf {second.leaf.index} after leaf {first.leaf.index}")

    async def servers(self, life: Life) -> None:
        """Read the status of the servers from the leader."""
        consistent, lists = self.chance.random() < 0.5, self.setting.witness.lists
        answer = await self.ask(life, lambda: life.leader.execute(life.caller(), ReadServers(consistent=consistent)))
        shown = {each.name for each in answer.servers}  # with connected servers that are not listed
        if not any(shown >= {*servers} if lists.may_change else shown == {*servers} for servers in lists.seen):
            self.setting.witness.fail(f"{life.name} lists the servers {answer.servers}")

    async def finish_upgrade(self, life: Life) -> None:
        """Raise the cluster level, which is refused while a server of the former release is left."""
        await self.ask(life, lambda: life.leader.execute(life.caller(), FinishUpgrade()))

    async def transfer(self, life: Life) -> None:
        """Transfer leadership."""
        leader = life.log.leadership.leader
        if leader is None:
            return
        to = self.chance.choice((None, *self.setting.witness.lists.servers))
        request = TransferLeadership(to=to, away_from=leader)
        moved = await self.ask(life, lambda: life.leader.execute(life.caller(), request))
        if to is not None and moved.leader != to:
            self.setting.witness.fail(f"leadership was transferred to {moved.leader} instead of {to}")

    async def sign(self, life: Life) -> None:
        """Have CSRs signed."""
        trust_domain = life.state.trust_domain
        if trust_domain is None:
            return
        csrs = tuple(self.csr(trust_domain, self.service()) for _ in range(self.chance.choice((1, 1, 3))))
        await self.ask(life, lambda: life.leader.execute(life.caller(), SignLeaves(csrs)))

    async def read(self, life: Life) -> None:
        """Read consistently: the answer must be as new as every earlier answer to any client."""
        witness = self.setting.witness
        known = witness.acknowledged_index

        async def work() -> int:
            answer = await life.leader.execute(life.caller(), ReadIndex(consistent=True))
            assert isinstance(answer, ReadAt)
            index = life.state.index
            while index < answer.index:
                index = await life.log.changed(index_of, index)
            return index

        index = await self.ask(life, work)
        if index < known:
            witness.fail(f"a consistent read at {life.name} saw index {index} after {known} was acknowledged")
        witness.client_saw(index)

    async def barrier(self, life: Life) -> None:
        """Prove the leadership of a server that believes to lead."""
        witness = self.setting.witness
        if not life.log.leadership.is_leader:
            return
        known = witness.acknowledged_index

        async def work() -> int:
            await life.log.barrier()
            return life.state.index

        index = await self.ask(life, work)
        if index < known:
            witness.fail(f"{life.name} proved its leadership and saw index {index} after {known} was acknowledged")

    async def save(self, life: Life) -> None:
        """Save a snapshot."""
        if life.state.active_root is not None:
            self.saved = b"".join(await self.ask(life, lambda: life.backups.save(life.state)))

    async def restore(self, life: Life) -> None:
        """Restore the last snapshot."""
        data = self.saved or b""
        index, _ = await self.ask(life, lambda: life.backups.restore(life.caller(), data))
        if index not in self.setting.witness.restored:
            self.setting.witness.fail(f"a restore was acknowledged at index {index}, but took no effect there")
        self.setting.witness.client_saw(index)

    async def change(self, life: Life) -> None:
        """Change the CA configuration."""
        configuration = life.state.configuration
        index = 0 if configuration is None else configuration.modify_index
        config = self.chance.choice(CONFIGURATIONS)
        if self.chance.random() < ROTATIONS:
            await self.begin(life, RotateRoot(cas=index or None), index or None)
            return
        given: dict[str, Any] = {"Provider": "vault" if "Address" in config else "consul", "Config": config}
        expected, cas = None, None
        if index and self.chance.random() < CONDITIONAL:
            expected = index
            cas = index if self.chance.random() < 0.5 else None
            given |= {} if cas else {"ModifyIndex": index}
        if self.chance.random() < FORCED:
            given["ForceWithoutCrossSigning"] = True
        await self.begin(life, ChangeConfiguration(Secret(json.dumps(given)), cas=cas), expected)

    async def change_root(self, life: Life) -> None:
        """Return to the former root, or distrust the present one."""
        kind = self.chance.choice((UndoRotation, UndoRotation, DistrustRoot))
        await self.begin(life, kind(), None)

    async def revoke(self, life: Life) -> None:
        """Begin or continue a revocation. From level 5 on, mostly give the leader orders, and dismiss a holder."""
        caller = life.caller(self.request_id())
        stolen = self.chance.choice((Stolen("service", self.service()), Stolen("all"), None))
        if life.state.level < PRESENCE_LEVEL or self.chance.random() < MANUAL:
            await self.ask(life, lambda: life.leader.execute(caller, Revoke(stolen)))
            return
        if life.state.trust_domain is not None:  # the other clients name no holder
            held = SignLeaves((self.csr(life.state.trust_domain, self.service()),), Terms(holder=HOLDER))
            await self.ask(life, lambda: life.leader.execute(life.caller(), held))
        request = Revoke(stolen, orders=self.chance.choice(ORDERS))
        await self.ask(life, lambda: life.leader.execute(caller, request))
        self.setting.witness.count("orders answered")
        await self._dismiss_one(life)

    async def _dismiss_one(self, life: Life) -> None:
        """Read the revocation, and dismiss a holder that is behind; without one, the vanished machines."""
        report = await self.ask(life, lambda: life.leader.execute(life.caller(), ReadRevocation()))
        caller = life.caller(self.request_id())
        request = DismissHolders(self.chance.choice([holder for _, holder in report.behind] or [None]))
        answer = await self.ask(life, lambda: life.leader.execute(caller, request))
        self.setting.witness.client_saw(answer.index)
        self.setting.witness.count("holders dismissed" if answer.holders.total else "no holder dismissed")

    async def install_chain(self, life: Life) -> None:
        """Have the CSR signed by the company; after a ``distrust``, by its next root."""
        now, barred = life.node.clock.now(), {each.pem for each in barred_roots(life.state).values()}
        if self.company is None or self.company.pem in barred:
            key, name = self.entropy.private_key("ec", 256), self.request_id()
            self.company = Company.root(now, name, key=key, serial=lambda: self.chance.getrandbits(64) + 1)
        caller = life.caller(self.request_id())
        csr = (await self.ask(life, lambda: life.leader.execute(caller, MakeCSR()))).csr
        await self.begin(life, InstallChain(self.company.sign(csr) + self.company.pem), None)

    async def begin(self, life: Life, request: PlannedRequest, expected: int | None) -> None:
        """Request a change that ``judge`` checks."""
        change = Change(self.request_id(), self.clocks_set(), request, expected)
        self.changes.append(change)
        await self._change(life, change)

    async def repeat(self, life: Life) -> None:
        """Repeat a request, like a client that does not know its outcome."""
        unknown = [each for each in self.changes if each.unknown and each.clocks == self.clocks_set()]
        if unknown:
            await self._change(life, self.chance.choice(unknown))

    async def outage(self, _life: Life) -> None:
        """Stop the backend of the external provider for a while."""
        server = self.setting.server

        def up() -> None:
            server.down = None

        server.down = ProviderUnavailable("the server is down")
        self.setting.loop.call_later(self.chance.choice(OUTAGES) * self.chance.random(), up, context=self.outside)

    async def lose_answers(self, _life: Life) -> None:
        """Lose or delay answers of that backend for a while."""
        server = self.setting.server

        def clear() -> None:
            server.lost = server.late = 0.0

        server.lost, server.late = self.chance.choice(((0.3, 0.0), (0.1, 0.1), (0.0, 0.3), (1.0, 0.0)))
        self.setting.loop.call_later(self.chance.choice(OUTAGES) * self.chance.random(), clear, context=self.outside)

    async def lose_signer(self, _life: Life) -> None:
        """Remove the issuer of leaves at that backend."""
        issuers = sorted(self.setting.server.issuers)
        if issuers:
            path, epoch = self.chance.choice(issuers)
            self.setting.note(f"server loses {path} {epoch}")
            del self.setting.server.signers[path][epoch]

    async def new_root(self, life: Life) -> None:
        """Put another root at a path of that backend: the next rotation there uses it."""
        paths = sorted(self.setting.server.roots)
        if paths and life.state.trust_domain is not None:
            self.setting.server.new_root(self.chance.choice(paths), life.state.trust_domain)

    async def _change(self, life: Life, change: Change) -> None:
        caller = life.caller(change.request_id)
        change.in_progress += 1
        try:
            answer = await self.ask(life, lambda: life.leader.execute(caller, change.request))
        except CommitUnknown, GaveUp:
            change.unknown = True
            raise
        except Conflict, InvalidConfig:
            change.rejected = True
            raise
        except CaserverError as exc:
            change.rejected = not isinstance(exc, NotLeader) or change.rejected
            raise
        finally:
            change.in_progress -= 1
            change.forgotten = change.forgotten or change.clocks != self.clocks_set()
        self._changed(change, answer)

    def _changed(self, change: Change, answer: Plan) -> None:
        self.setting.witness.client_saw(answer.index)
        if answer.rotated or answer.index in self.setting.witness.effects.get(change.request_id, ()):
            change.applied_at = answer.index

    def judge(self) -> None:
        """Check that confirmed changes took effect once, and rejected ones never."""
        witness = self.setting.witness
        for change in self.changes:
            effects = witness.effects.get(change.request_id, [])
            if len(effects) > 1 and not change.forgotten:
                witness.fail(f"change {change.request_id} took effect at {effects}")
            if change.applied_at is not None and change.applied_at not in effects:
                witness.fail(f"change {change.request_id} was acknowledged at {change.applied_at}, not at {effects}")
            for effect in effects:
                if change.expected not in (None, witness.replaced[effect]):
                    former = witness.replaced[effect]
                    witness.fail(f"change {change.request_id} replaced configuration {former}, not {change.expected}")
            if change.rejected and not change.unknown and not change.in_progress and effects:
                witness.fail(f"change {change.request_id} was rejected, but took effect at {effects}")


def _answer(reply: asyncio.Future[Any], result: Any) -> None:
    if reply.done():
        return
    if isinstance(result, BaseException):
        reply.set_exception(result)
    else:
        reply.set_result(result)
