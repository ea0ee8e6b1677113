"""The parts of a workload agent around one program, with real files and a manual clock."""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager
from math import inf

from cryptography import x509

from caserver.client.effect import service_report
from caserver.client.probe import Handshake
from caserver.common.environment import InlineWorkers
from caserver.host.workload.attestation import Caller, of_everyone
from caserver.host.workload.commands import Commands
from caserver.host.workload.delivery import Delivery
from caserver.host.workload.effects import Effects
from caserver.host.workload.files import read_files
from caserver.host.workload.process import Newest
from caserver.host.workload.settings import Workload
from caserver.host.workload.sockets import Sockets
from caserver.pki.certificates import read_all
from caserver.pki.chain import leads_to
from caserver.pki.effect_report import tag_of_root
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.doubles.identities import Host

RELOAD, RESTART, CHECK = ("reload",), ("restart",), ("127.0.0.1", 8443)


class Rig:
    """The parts of an agent around one program. With ``exec_roots``, only a restart lets it read the roots."""

    def __init__(self, directory):
        self.host, self.clock, self.directory = Host("web"), ManualClock(), directory
        self.clock.set_wall(time.time() // 600 * 600 - self.clock.now().timestamp())
        self.ran, self.seconds, self.leaf_in = [], 0, inf
        self.fails = self.ignores = self.is_down = self.shares_port = False
        self.leaf = self.bundle = None  # of the program
        self.names_roots = True
        self.further_roots = ()  # it trusts them without naming them
        self.error = ConnectionRefusedError("refused")  # while it is down
        self.names = {}
        self.others = {}  # further programs, by the address of their check

    async def _execute(self, command):
        self.ran.append((round(self.clock.elapsed), *command))
        await self.clock.sleep(self.seconds)
        if not (self.fails or self.ignores):
            self.load(roots=command == RESTART or not self.workload.roots_command)
            for program in self.others.values():
                program.load()
        return "exit code 1" if self.fails else ""

    def add_program(self, workload):
        """Let the running agent serve a further program, which each command reloads."""
        self.others[workload.check] = program = Rig(workload.directory)
        program.workload = workload
        self.delivery.workloads = (*self.delivery.workloads, workload)
        self.host.renew(workload.service)

    def load(self, *, roots=True):
        self.leaf, bundle = read_files(self.workload)
        self.bundle = bundle if roots else self.bundle

    def http_status(self, _name, chain_pem, _key):
        """Like nginx, the program verifies its clients only when they send a request."""
        chain = read_all(chain_pem)
        roots = [x509.load_der_x509_certificate(each) for each in (*self.bundle.roots, *self.further_roots)]
        return 200 if any(leads_to(each, root) for each in chain for root in roots) else 400

    def is_shared(self, *, in_doubt=False):
        return self.shares_port or in_doubt

    def shake(self, *_, **__):
        if self.is_down or self.leaf is None:
            return Handshake(error=self.error)
        names = b"".join(x509.load_der_x509_certificate(each).subject.public_bytes() for each in self.bundle.roots)
        return Handshake(self.leaf.chain_pem, names if self.names_roots else b"")

    @asynccontextmanager
    async def agent(self, *, once=False, state_file=None, **settings):
        self.workload = Workload("web", **{"directory": self.directory, **settings})
        changed, sources = asyncio.Event(), {"clock": self.clock, "workers": InlineWorkers()}
        self.newest = Newest(lambda identities: self.effects.note(identities))  # noqa: PLW0108
        self.commands = commands = Commands(self.clock, self._execute, changed.set)
        delivery = Delivery(
            self.newest, commands, next_leaf_in=lambda _: self.leaf_in, on_change=changed.set, **sources
        )
        self.sockets = Sockets(self.newest, lambda: None, changed.set, **sources)
        self.effects = Effects(
            delivery, commands, self.sockets, changed, probe=lambda at: self.others.get(at, self), **sources
        )
        self.effects.state_file = state_file if self.workload.directory else self.directory / "state"
        delivery.workloads = (self.workload,)
        self.delivery = delivery
        work = [delivery.run(), commands.run()]
        work += [] if once else [self.effects.run(lambda _, found: setattr(self, "effect", found["web"]))]
        self.newest.update(self.host.identities)
        tasks = [*map(asyncio.create_task, work)]
        await self.after(10)
        try:
            yield
        finally:
            for each in tasks:
                each.cancel()

    async def after(self, seconds, *changes):
        """Return roots, path, confirmation and obstacle. The roots are named A, B and so on."""
        for change in changes:
            change()
        for der in self.host.identities.bundle.roots:
            self.names.setdefault(tag_of_root(der), "ABC"[len(self.names) % 3])
        self.newest.update(self.host.identities)
        await settle()
        await self.clock.advance(seconds)
        roots, path = ([self.names[tag] for tag in each] for each in (self.effect.roots, self.effect.path))
        return "".join(sorted(roots)), "".join(path), self.report.confirmed, self.effect.obstacle

    @property
    def report(self):
        return service_report("web", self.effect, 0)

    def rotate(self):
        self.host.add_root()
        self.host.renew()

    def caller(self):
        return Caller(0, of_everyone("web"), self.newest, self.sockets.streams)
