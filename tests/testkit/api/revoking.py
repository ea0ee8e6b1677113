"""A server with hosts that renew like workload agents, and ``connect ca revoke`` on its clock."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from importlib.metadata import version
from urllib.parse import urlencode

from caserver.cli.frame.flags import CommandFailed
from caserver.client import UnexpectedResponse
from caserver.common.environment import SystemEntropy
from caserver.common.text.fields import Secret
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import leads_to
from caserver.pki.csr import make_csr
from caserver.pki.effect_report import tag_of_id
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.holders.identity import holder_of
from caserver.server.state.views.links import offered
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.hosts import KEY, join, made, proof
from tests.testkit.api.world import World
from tests.testkit.cli.narration import stepping
from tests.testkit.doubles.fakes import SeededEntropy
from tests.testkit.judges.paths import verify_chain
from tests.testkit.rigs.nodes import split_chain

REVOKE = "/v1/connect/ca/revoke"
REPORT = "/v1/connect/ca/report"


def new_key():
    return SystemEntropy().private_key("ec", 256)


def read(response):
    assert response.status == 200, response.text
    return json.loads(response.text)


@dataclass
class Holder:
    """Has its own keys signed."""

    world: World
    service: str
    token: str
    id: str = ""
    chain: str = ""
    root_id: str = ""
    key: object = None
    is_running: bool = True

    query = ""  # of its orders

    async def renew(self, key=None):
        """Ask for a leaf, and return the answer."""
        state, key = self.world.leader_log.state, key or new_key()
        csr = make_csr(key, ServiceID(state.trust_domain, "dc1", self.service).uri)
        answer = await put(self.world, f"/v1/connect/ca/sign{self.query}", {"CSR": csr}, self.token)
        if answer.status == 200:
            self.chain, self.root_id, self.key = read(answer)["CertPEM"], state.active_root.id, key
        return answer


@dataclass
class Agent(Holder):
    """Also reports. Its program has only what the last successful delivery gave it."""

    obstacle: str = ""  # while it is set, the program loads nothing
    confirms: bool = True
    reporter: str = "0" * 16
    run: str = "a" * 16
    extra: dict = field(default_factory=dict)  # further members of its reports
    roots: tuple = ()  # of the program, in PEM
    path: tuple = ()
    leaf: str = ""

    is_transient: bool = False
    name: str = ""  # that it gives itself
    configured: tuple | None = None  # its list of services; None: it is an older agent, which sends none

    @property
    def query(self):
        return f"?reporter={'transient' if self.is_transient else self.reporter}&holder={self.name}"

    async def follow(self):
        """Get the roots and a leaf under the active one, deliver them, and report."""
        state = self.world.leader_log.state
        if self.root_id != state.active_root.id and (await self.renew()).status != 200:
            return
        if not self.obstacle:
            self.roots, self.leaf = tuple(root.pem for root in state.roots), self.chain
            chain = [split_chain(self.chain)[0], *offered(state, state.active_root)]
            self.path = tuple(
                root.id
                for each in chain
                for root in state.roots
                if leads_to(load_certificate(each), load_certificate(root.pem))
            )
        await self.report()

    async def report(self, *, is_last=False, shuts_down=False, **changes):
        entry = {
            "Service": self.service,
            "ExpiresAt": describe(split_chain(self.chain)[0]).not_after,
            "Roots": [tag_of_id(describe(each).id) for each in self.roots],
            "Path": [*map(tag_of_id, self.path)],
            "Confirmed": self.confirms,
            "Verified": self.confirms,
            "Obstacle": self.obstacle,
        }
        body = {"Reporter": self.reporter, "Services": [entry | self.extra | changes], "IsLast": is_last}
        body |= {"Configured": self.configured, "ShutsDown": shuts_down}
        body |= {"Run": self.run} if self.run else {}
        return await put(
            self.world, f"{REPORT}?holder={self.name}", body | {"IsTransient": self.is_transient}, self.token
        )

    async def rename(self, letter):
        """Report under another name, as after a reload with another state file."""
        self.reporter = letter * 16
        return await self.report()

    def accepts(self, chain):
        """Return whether its program accepts a chain."""
        leaf, *rest = split_chain(chain)
        return verify_chain(leaf, rest, [*self.roots], self.world.clock.now()) is None


@dataclass
class Fleet:
    world: World
    holders: list[Holder] = field(default_factory=list)
    told: list[str] = field(default_factory=list)  # progress of the command
    each_second: list = field(default_factory=list)  # called after each pause of the command
    before_holders: list = field(default_factory=list)  # the same, but before the holders follow
    queries: set = field(default_factory=set)  # holder and reporter of each agent that waits for the roots

    @property
    def state(self):
        return self.world.leader_log.state

    async def agent(self, name, service="web", **settings):
        return await self.reporting(await self.host(name, service, release=version("caserver")), **settings)

    async def reporting(self, holder, **settings):
        """Let a holder report from now on."""
        agent = Agent(**vars(holder), **settings)
        self.holders[self.holders.index(holder)] = agent
        read(await agent.renew())
        await agent.follow()
        self.connect()
        return agent

    def connect(self):
        """Let the running agents wait in a blocking query, and end those of the others."""
        node = self.world.node
        wanted = set()
        for agent in (holder for holder in self.holders if isinstance(holder, Agent) and holder.is_running):
            if token := node.gate.token(Caller(Secret(agent.token))):
                wanted.add((holder_of(token, "127.0.0.1", name=agent.name), agent.reporter))
        for client in sorted(self.queries - wanted):
            node.receipts.presence.end(*client)
        for client in sorted(wanted - self.queries):
            node.receipts.presence.begin(*client)
        self.queries = wanted

    async def sibling(self, agent, reporter):
        """Start a further process with the token and the address of an agent."""
        own = {"reporter": reporter * 16, "run": f"{len(self.holders):f>16x}", "is_running": True}
        self.holders.append(other := Agent(**vars(agent) | own))
        read(await other.renew())
        await other.follow()
        return other

    def restart_servers(self):
        """Let the server lose its memory. Its parts keep their references, so the table starts anew in place."""
        world = self.world
        self.queries = set()
        followed = {name: vars(world.node.receipts)[name] for name in ("_number", "_has_arrived")}  # by running tasks
        world.node.receipts.__init__(
            world.log,
            leader=lambda: world.node.leader,
            clock=world.clock,
            entropy=SeededEntropy(self.state.index),
            may_sign=lambda *_: True,
        )
        vars(world.node.receipts).update(followed)

    async def survey(self):
        return read(await get(self.world, "/v1/connect/ca/holders"))

    async def host(self, name, service="web", *, release=""):
        host = await made(self.world, service, HostName=name)
        token = read(await join(self.world, proof(self.world, new_key(), release=release), host["JoinToken"]))
        return await self.holder(service, token["SecretID"], host["ID"])

    async def token(self, service="web"):
        token = read(await put(self.world, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": service}]}))
        return await self.holder(service, token["SecretID"], token["AccessorID"])

    async def holder(self, service, token, identifier):
        self.holders.append(holder := Holder(self.world, service, token, identifier))
        read(await holder.renew())
        return holder

    async def accepts(self, chain):
        """Return whether a service with the present trust bundle accepts a chain."""
        roots = read(await get(self.world, "/v1/connect/ca/roots"))["Roots"]
        leaf, *rest = split_chain(chain)
        return verify_chain(leaf, rest, [each["RootCert"] for each in roots], self.world.clock.now()) is None

    async def codes(self):
        return [each["Code"] for each in json.loads((await get(self.world, "/v1/status/ready")).text)["Degraded"]]

    async def ask(self, query, token=MASTER):
        return await put(self.world, f"{REVOKE}?{urlencode(query)}", token=token)

    async def pass_time(self, seconds):
        """Let running agents follow at once, and other holders in the last second of the routine window."""
        self.connect()
        await self.world.clock.advance(seconds)
        for action in self.before_holders:
            await action()
        active = self.state.active_root
        is_late = self.world.clock.now().timestamp() >= active.activated_at + 29
        for each in (each for each in self.holders if each.is_running):
            if isinstance(each, Agent):
                await each.follow()
            elif is_late and each.root_id != active.id:
                await each.renew()
        for action in self.each_second:
            await action()

    async def revoke(self, query, *, force=False, settle=None):
        """Run the command to its end, and return its last report."""

        def run(call, pause):
            def send(asked):
                answer = call(self.ask(asked))
                if answer.status != 200:
                    raise CommandFailed(answer.text) from UnexpectedResponse(answer.status, answer.text)
                return json.loads(answer.text)

            return stepping(send, pause, self.told.append, force=force, settle=settle).finish(query)

        return await self.in_thread(run)

    async def in_thread(self, command):
        """Run a command that blocks. It gets a function that awaits a coroutine, and one that pauses."""
        loop = asyncio.get_running_loop()

        def call(coroutine):
            return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

        return await asyncio.to_thread(command, call, lambda seconds: call(self.pass_time(seconds)))


@asynccontextmanager
async def fleet_of(**options):
    async with guarded(**options) as world:
        await world.node.receipts.census(world.log.state, always=True)  # no task of this server has noticed its start
        yield Fleet(world)


async def joined(world, name, key=KEY):
    """Return the ID of a new host, and its token."""
    host = await made(world, "web", HostName=name)
    return host["ID"], read(await join(world, proof(world, key), host["JoinToken"]))
