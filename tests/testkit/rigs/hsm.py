"""The provider ``pkcs11`` on a token, alone or below an authority."""

from __future__ import annotations

import json
from dataclasses import dataclass

from caserver.common.environment import InlineWorkers, SystemClock, SystemEntropy
from caserver.common.text.fields import Secret
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import ChangeConfiguration, InstallChain, MakeCSR
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.pkcs11.factory import Pkcs11Factory
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.restore_apply import EMPTY_DIGEST, next_digest
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.stored.commands import RestoreChunk, RestoreCommit
from caserver.server.state.stored.model import KeyName
from caserver.server.state.views.restore_report import restore_report
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fakes import SeededEntropy, settle
from tests.testkit.doubles.token import MemoryModule
from tests.testkit.rigs.nodes import CLUSTER_ID, TRUST_DOMAIN, Node, active, build_node, why_not

NAME = KeyName("pkcs11", "caserver-2a3b4c5d-0011223344556677", made=True)


async def made(device):
    """Make a key, and return the arguments of ``check``."""
    return NAME.label, public_key_der((await device.create(NAME, "ec", 256)).key.public_key())


def provider(module, **config):
    factory = Pkcs11Factory(module, clock=SystemClock(), entropy=SystemEntropy(), workers=InlineWorkers())
    names = {"trust_domain": TRUST_DOMAIN, "cluster_id": CLUSTER_ID}
    return factory.build(parse_initial("pkcs11", config), **names, root=None, signing_key=None)


def server(log, module, clock, *, vault=None, **options):
    providers = {"consul": BuiltinFactory(clock, SeededEntropy(2), InlineWorkers()), "pkcs11": module.factory(clock)}
    return build_node(log, clock=clock, providers=providers | ({"vault": vault.factory()} if vault else {}), **options)


@dataclass
class Lab:
    node: Node
    module: MemoryModule

    @property
    def token(self):
        return self.module.token

    @property
    def label(self):
        return active(self.node).key_name.label

    @property
    def given(self):
        return json.loads(self.node.state.configuration.stored.given)

    async def update(self, provider=None, *, top=None, dry_run=False, **config):
        body = json.dumps({"Config": config, **({"Provider": provider} if provider else {}), **(top or {})})
        return await self.node.change(ChangeConfiguration(body=Secret(body), patch=True, dry_run=dry_run))

    async def csr(self, **options):
        return (await self.node.execute(Caller(), MakeCSR(**options))).csr

    async def install(self, company, csr=None, **options):
        chain = company.pem + company.sign(csr or await self.csr(), days=365)
        return await self.node.change(InstallChain(chain, **options))

    async def keys_after(self, seconds=120):
        """Return the labels of the made keys when the cleanups have run."""
        await self.node.clock.advance(seconds)
        return set(self.token.made)

    async def signs(self):
        (leaf,) = await self.node.sign("web")
        return [why_not(leaf, root.pem, self.node.clock.now()) for root in self.node.state.roots].count(None)

    async def restore(self, backup):
        before, now, name = self.node.state, int(self.node.clock.now().timestamp()), self.node.entropy.bytes(8).hex()
        piece = b"".join(encode_state(backup)).decode("latin-1")
        self.node.log.commit(RestoreChunk(name, now, 0, piece, tuple(keys_in_state(backup))))
        self.node.log.commit(RestoreCommit(name, now, 1, next_digest(EMPTY_DIGEST, piece)))
        await settle()
        return " ".join(restore_report(before, backup, self.node.state, now, is_own=True).warnings)
