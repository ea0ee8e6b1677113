"""An authority on a fake log, and functions for its tests."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from caserver.common.environment import InlineWorkers
from caserver.common.text.fields import Secret
from caserver.pki.certificates import load_certificate, make_root, root_common_name, to_pem
from caserver.pki.csr import make_csr
from caserver.pki.proof import Cell, prove
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import NodeView
from caserver.server.authority.authority import Authority
from caserver.server.authority.dispatch import Dispatcher
from caserver.server.authority.leaves.checks import Checker
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.ca import (
    ChangeConfiguration,
    IssuedLeaf,
    LeavesSigned,
    Plan,
    PlannedRequest,
    SignLeaves,
)
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.ports import Providers
from caserver.server.replication.log import Log
from caserver.server.state.stored.commands import IssueLeaves
from caserver.server.state.stored.model import CARoot, CAState
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.controlled_providers import ProviderControl, controlled
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.judges.paths import verify_chain
from tests.testkit.keys import key_pem, private_key
from tests.testkit.rigs.assembled import assembled

DATACENTER = "dc1"
CLUSTER_ID = "2a3b4c5d-1111-4222-8333-444455556666"
TRUST_DOMAIN = f"{CLUSTER_ID}.consul"
KEYRING = Keyring([b"k" * 32])
DAY = 24 * 3600
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\n", re.DOTALL)


def initial_configuration(**ca_config: object) -> CAConfiguration:
    """The built-in provider with a known cluster ID, without a CSR limit, and with the given keys."""
    return parse_initial("consul", {"cluster_id": CLUSTER_ID, "csr_max_per_second": 0, **ca_config})


def verify_chains(cells: Iterable[Cell], at: datetime) -> list[str]:
    """Verify the chains that ``prove`` tests with handshakes, which take most of the time of a rotation."""
    found = []
    for cell in cells:
        leaf, *rest = split_chain(cell.endpoint.chain_pem)
        if (reason := verify_chain(leaf, rest, cell.bundle, at)) is not None:
            found.append(f"{cell.name}: {reason}")
    return found


class WithoutHandshakes(InlineWorkers):
    """Replaces proofs by ``verify_chains``. Other tests use real handshakes, for example ``contract/pki/proof_test.py``."""

    async def run[T](self, function: Callable[..., T], *args: Any) -> T:
        shorter: Any = verify_chains if function is prove else function
        return await super().run(shorter, *args)


@dataclass
class Node:
    """One server: its view of the log, and its authority."""

    log: FakeLog
    clock: ManualClock
    entropy: SeededEntropy
    control: ProviderControl  # of its built-in providers
    external: ProviderControl  # of those that reach the external server
    authority: Authority
    dispatcher: Dispatcher
    view: NodeView  # for the handlers of the API
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    @property
    def state(self) -> CAState:
        return self.log.state

    def start(self) -> None:
        self.tasks.append(asyncio.get_running_loop().create_task(self.authority.run()))

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        """Execute a request as if a client of this server had sent it."""
        if not caller.request_id:
            caller = msgspec.structs.replace(caller, request_id=self.entropy.bytes(16).hex())
        return await self.dispatcher.execute(caller, request)

    async def sign(self, *services: str) -> list[IssuedLeaf]:
        """Issue leaves; fails the test if one was refused."""
        answer = await self.execute(Caller(), SignLeaves(tuple(csr_for(name) for name in services)))
        assert isinstance(answer, LeavesSigned)
        leaves = [result for result in answer.results if isinstance(result, IssuedLeaf)]
        assert len(leaves) == len(services), answer.results
        return leaves

    async def configure(
        self,
        config: Mapping[str, object],
        *,
        request_id: str = "",
        cas: int | None = None,
        force: bool = False,
        provider: str = "consul",
        **top: object,
    ) -> Plan:
        """Change the CA configuration."""
        body = json.dumps({"Provider": provider, "Config": dict(config), **top})
        return await self.change(ChangeConfiguration(body=Secret(body), cas=cas, force=force), request_id)

    async def change(self, request: PlannedRequest, request_id: str = "") -> Plan:
        """Plan a change of the CA, or carry it out."""
        answer = await self.execute(Caller(request_id=request_id), request)
        assert isinstance(answer, Plan)
        return answer


def build_node(
    log: FakeLog,
    *,
    clock: ManualClock | None = None,
    seed: int = 1,
    initial: CAConfiguration | None = None,
    connect: bool = True,
    keyring: Keyring = KEYRING,
    providers: Providers | None = None,
    server: FakeVault | None = None,
    seen: Callable[[Log], Log] = lambda log: log,
    handshakes: bool = False,
    checker: Checker | None = None,
) -> Node:
    """Build a server that is not running yet.

    ``server`` is the backend of an external provider. ``seen`` wraps the log of the authority.
    """
    clock = clock or ManualClock()
    entropy = SeededEntropy(seed)
    control, external = ProviderControl(tripwire=log.tripwire), ProviderControl(tripwire=log.tripwire)
    factory = controlled(BuiltinFactory(clock, entropy, InlineWorkers()), control)
    outside = {} if server is None else {"vault": controlled(server.factory(), external)}
    built = assembled(
        seen(log),
        keyring=keyring,
        clock=clock,
        entropy=entropy,
        workers=InlineWorkers() if handshakes else WithoutHandshakes(),
        providers=providers or {"consul": factory, **outside},
        initial=(initial or initial_configuration()) if connect else None,
        checker=checker,
    )
    return Node(log, clock, entropy, control, external, built.authority, built.dispatcher, built.node)


@contextlib.asynccontextmanager
async def running(node: Node) -> AsyncIterator[Node]:
    """Run the authority. If it leads, the CA is initialized on entry."""
    node.start()
    await settle()
    try:
        yield node
    finally:
        await node.stop()


@contextlib.asynccontextmanager
async def leading_node(
    initial: CAConfiguration | None = None, *, clock: ManualClock | None = None, server: FakeVault | None = None
) -> AsyncIterator[Node]:
    """A single server with an initialized CA."""
    async with running(build_node(FakeLog(), initial=initial, clock=clock, server=server)) as node:
        assert node.state.active_root is not None, degraded(node.authority)
        yield node


def active(node: Node) -> CARoot:
    (root,) = [root for root in node.state.roots if root.active]
    return root


def csr_for(
    service: str, *, key: str = "ec-256", trust_domain: str = TRUST_DOMAIN, datacenter: str = DATACENTER
) -> str:
    """A CSR for a service, PEM."""
    return make_csr(private_key(key), ServiceID(trust_domain, datacenter, service).uri)


def operator_root(
    key: str,
    *,
    trust_domain: str = TRUST_DOMAIN,
    start: datetime | None = None,
    days: int = 3650,
    serial: int = 77,
    permitted: str = "",
    name: str = "",
) -> dict[str, object]:
    """Config keys for an operator's own root on a stored test key; equal arguments give equal certificates.

    ``permitted`` is the only DNS domain that its Name Constraints allow.
    """
    not_before = start or datetime(2026, 2, 1, tzinfo=UTC)
    pem = make_root(
        private_key(key),
        trust_domain=trust_domain,
        common_name=name or root_common_name(trust_domain, key.encode().ljust(16, b".")),
        serial=serial,
        not_before=not_before,
        not_after=datetime.fromtimestamp(not_before.timestamp() + days * DAY, UTC),
    )
    return {"PrivateKey": key_pem(key), "RootCert": _limited(pem, key, permitted) if permitted else pem}


def _limited(pem: str, key: str, domain: str) -> str:
    root = load_certificate(pem)
    limits = x509.NameConstraints([x509.DNSName(domain)], None)
    builder = x509.CertificateBuilder(
        root.issuer,
        root.subject,
        root.public_key(),
        root.serial_number,
        root.not_valid_before_utc.replace(tzinfo=None),
        root.not_valid_after_utc.replace(tzinfo=None),
        [*root.extensions, x509.Extension(limits.oid, critical=True, value=limits)],
    )
    return to_pem(builder.sign(private_key(key), hashes.SHA256()))


def split_chain(chain_pem: str) -> list[str]:
    """The certificates of a PEM chain, leaf first."""
    return _CERTIFICATE.findall(chain_pem)


def why_not(leaf: IssuedLeaf, root_pem: str, at: datetime) -> str | None:
    """Return why a leaf does not verify under one root alone; None if it does."""
    first, *rest = split_chain(leaf.chain_pem)
    return verify_chain(first, rest, (root_pem,), at)


async def results_of(node: Node, *csrs: str) -> tuple[IssuedLeaf | Failure, ...]:
    answer = await node.execute(Caller(), SignLeaves(csrs))
    assert isinstance(answer, LeavesSigned)
    return answer.results


def batches(node: Node) -> list[int]:
    return [
        len(command.batch.services) for command in node.log.applied(IssueLeaves) if isinstance(command, IssueLeaves)
    ]
