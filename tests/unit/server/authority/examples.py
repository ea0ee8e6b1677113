"""A valid request for every operation, and a cluster in which each of them has something to do."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Callable
from dataclasses import dataclass
from ssl import PEM_cert_to_DER_cert
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.text.fields import Secret
from caserver.pki.host_proof import make_proof
from caserver.pki.keys import public_key_der
from caserver.server.acl.gate import TokenHasher
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.keys.token_key import TokenKey
from caserver.server.node.to_leader import NoPeers
from caserver.server.operations import (
    acl,
    ca,
    cluster,
    federation,
    grants,
    health,
    jwts,
    login,
    pods,
    post_quantum,
    receipts,
    revocation,
)
from caserver.server.operations.request import Request
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.state.machine.bars import with_bar
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.restore_apply import EMPTY_DIGEST, next_digest
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored import commands
from caserver.server.state.stored.acl import MANAGEMENT_ID, ACLState
from caserver.server.state.stored.federation import Endpoint
from caserver.server.state.stored.login import Bar, Principal
from caserver.server.state.stored.model import CAState, Stolen
from tests.testkit.builders import jwts as tokens
from tests.testkit.builders.acl_states import auth_method, binding_rule, token
from tests.testkit.builders.company import Company
from tests.testkit.doubles.controlled_providers import ProviderControl, controlled
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fake_raft import ChangingRaft
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.keys import private_key
from tests.testkit.rigs.assembled import agent_settings, assembled
from tests.testkit.rigs.external_provider import VAULT
from tests.testkit.rigs.nodes import KEYRING, WithoutHandshakes, csr_for, initial_configuration, operator_root

SERVERS = ("n1", "n2", "n3")
OPERATOR, COLLEAGUE, TOKEN, POLICY, RULE, HOST, LOGIN, NEW = (str(UUID(int=each << 124)) for each in range(1, 9))
NOW = epoch_seconds(ManualClock())
LATER = 400  # seconds between the setup and an example; new roots and keys need some


def secret_of(name: str) -> Secret:
    return Secret(f"{name[0]}{'a' * 7}{name[8:]}")


OPERATOR_SECRET = secret_of(OPERATOR)


class LaggingLog(FakeLog):
    """Shows ``stale`` until the next barrier or commit, like a leader that has not applied all entries."""

    stale: CAState | None = None

    @property
    def state(self):
        return self.stale or super().state

    async def barrier(self, **options):
        await super().barrier(**options)
        self.stale = None

    async def propose(self, command, **options):
        self.stale = None
        return await super().propose(command, **options)


class CountedWorkers(WithoutHandshakes):
    def __init__(self, tripwire):
        self._tripwire = tripwire

    async def run(self, function, *args):
        self._tripwire.step("worker")
        return await super().run(function, *args)


class Servers:
    """Three servers without background work. Every wait of theirs is a step of ``log.tripwire``."""

    def __init__(self, state: CAState, *, elapsed: float = LATER) -> None:
        self.clock, self.log = ManualClock(elapsed=elapsed), LaggingLog("n1")
        self.log._shared.machine = CAStateMachine(state)
        for name in SERVERS[1:]:
            LaggingLog(name, leader=False, tripwire=self.log.tripwire, shared=self.log._shared)
        self._built, self._vault, self._removed = {}, FakeVault(self.clock), set()

    @property
    def leader(self):
        (log,) = (each for each in self.log.views if each.leadership.is_leader)
        if log.node not in self._built:
            entropy, workers = SeededEntropy(f"{log.node} {self.clock.elapsed}"), CountedWorkers(log.tripwire)
            factories = {"consul": BuiltinFactory(self.clock, entropy, workers), "vault": self._vault.factory()}
            raft = ChangingRaft(log, SERVERS)
            raft._removed = self._removed  # real servers have it in their log
            self._built[log.node] = assembled(
                log,
                keyring=KEYRING,
                clock=self.clock,
                entropy=entropy,
                workers=workers,
                config=agent_settings(acl=ACLSettings()),
                providers={name: controlled(each, ProviderControl(log.tripwire)) for name, each in factories.items()},
                initial=initial_configuration(),
                raft=raft,
                hop=NoPeers(),
                download=self._download,
            )
        return self._built[log.node]

    @property
    def facts(self):
        """Everything that a write can change."""
        leadership = self.log.leadership
        return self.log._shared.machine.state, leadership.list_index, leadership.leader

    async def ask(self, request, secret=OPERATOR_SECRET, request_id=""):
        caller = Caller(secret, "n1 192.0.2.1:1", request_id or f"setup {self.log.state.index}")
        return await self.leader.dispatcher.execute(caller, request)

    async def _download(self, _url, _context):
        self.log.tripwire.step("download")
        root = base64.b64encode(PEM_cert_to_DER_cert(operator_root("ec-256")["RootCert"])).decode()
        return json.dumps({"keys": [tokens.jwk("ec-256", "k", use="x509-svid") | {"x5c": [root]}]}).encode()


@dataclass(frozen=True)
class States:
    bare: CAState  # a CA, and the tokens of two operators
    full: CAState  # a later state, with one of everything


_states: list[States] = []


async def states() -> States:
    if not _states:
        _states.append(await _built_states())
    return _states[0]


async def _built_states() -> States:
    servers = Servers(CAState(), elapsed=0)
    start = asyncio.ensure_future(servers.leader.authority.run())
    await settle()
    start.cancel()
    await asyncio.gather(start, return_exceptions=True)
    log = servers.log
    await servers.ask(acl.OfferACLMode(False, None), None)
    for name in (OPERATOR, COLLEAGUE):
        secret_hash = TokenHasher(TokenKey(KEYRING)).hash(log.state, secret_of(name))
        log.commit(commands.SetToken(name, NOW, token(name, secret_hash=secret_hash, policies=(MANAGEMENT_ID,)), 0))
    bare = log.state
    for request in (
        ca.RotateRoot(),
        ca.MakeCSR(),
        ca.ChangeDenial("denied", denied=True),
        acl.CreateToken(TOKEN, secret_of(TOKEN), acl.TokenFields()),
        acl.CreatePolicy(POLICY, acl.PolicyFields(name="old")),
        login.PutAuthMethod(_method("old"), "jwt"),
        login.CreateBindingRule(binding_rule(RULE, method="old")),
        _log_in(LOGIN),
        login.CreateJoinToken(HOST, secret_of(HOST), ("web",), "", 3600),
        _federate("old.example"),
        jwts.ChangeIssuer(enabled=True),
    ):
        await servers.ask(request)
    return States(bare, log.state)


@dataclass(frozen=True)
class Example:
    request: Request[Any]
    secret: Secret | None = OPERATOR_SECRET
    setup: tuple[Request[Any], ...] = ()
    earlier: tuple[Request[Any], ...] = ()  # parts of the same restore
    state: Callable[[CAState], CAState] = lambda state: state  # changes the usual state
    # For an operation without a permission: the command that ends the credential which its handler checks.
    ends_credential: commands.Command | None = None


def _method(name, **more):
    return auth_method(
        name,
        jwt_validation_pub_keys=(tokens.public_pem(),),
        bound_issuer=tokens.ISSUER,
        bound_audiences=(tokens.AUDIENCE,),
        **more,
    )


def _log_in(accessor_id):
    return login.LogIn("old", Secret(tokens.sign(tokens.claims_at(NOW))), {}, accessor_id, secret_of(accessor_id))


def _machine_joins(accessor_id, at):
    proof, jwt = make_proof(private_key("ec-256-b"), at), tokens.sign(tokens.claims_at(NOW))
    return login.Join(Secret(proof), None, accessor_id, secret_of(accessor_id), "old", Secret(jwt))


def _federate(domain):
    trusted = operator_root("ec-256")["RootCert"]
    return federation.Federate(domain, Endpoint("https_web", (f"https://{domain}",), ca_pem=trusted), ("web",))


def _restore(state):
    piece = b"".join(encode_state(state)).decode("latin-1")
    stage = cluster.StageRestore(0, Secret(piece), tuple(keys_in_state(state)))
    return stage, cluster.CommitRestore(1, next_digest(EMPTY_DIGEST, piece))


def _chain(state):
    company = Company.root(ManualClock().now())
    return company.pem + company.sign(state.pending_key.csr)


def _bootstrap(state):
    rival = commands.ACLBootstrap("rival", NOW, token("rival", policies=(MANAGEMENT_ID,)), 0)
    return Example(acl.BootstrapACL(NEW, secret_of(NEW)), BootstrapSecret(KEYRING).next(state), ends_credential=rival)


def _plain(request):
    return lambda _: Example(request)


_KEY = public_key_der(private_key("ec-256").public_key())
_PAGE = receipts.ReceiptPage("p1", 0, 0, False, (), ("", 0), 0, (0, 0))
_TO_VAULT = ca.ChangeConfiguration(Secret(json.dumps({"Provider": "vault", "Config": VAULT})))
_MACHINES = (login.PutAuthMethod(_method("old", machine_claim="sub"), "jwt"),)
_BARRED = Principal("https://other.test", "sub", "stolen")
_SIMPLE = (
    ca.SignLeaves((csr_for("web"),)),
    ca.SignForClients((ca.ServiceKey("web", _KEY, secret_of(OPERATOR), "192.0.2.1:1"),)),
    pods.SignForPods((pods.PodKey(ca.Terms("web"), str(UUID(int=1)), csr=csr_for("web")),)),
    jwts.SignJWT("web", ("db",)),
    ca.ReadCleanups(),
    ca.ReadForecast(),
    ca.ReadCertificates(),
    cluster.ReadIndex(),
    cluster.ReadServers(),
    cluster.ReadBackups(),
    health.ReadProblems(),
    health.ReadCondition(tries=False, names_methods=True),
    health.CountFindings(),
    cluster.ReadAudit(1),
    cluster.CheckKey("consul"),
    cluster.ReadDeviceUse(),
    post_quantum.ReadLibrary(),
    post_quantum.ReadTrial(),
    post_quantum.MakeTrial("mldsa-44", ""),
    cluster.AdmitRestore(),
    federation.ReadPartners(),
    receipts.ExchangeReceipts(_PAGE),
    ca.ChangeConfiguration(Secret('{"Config": {"LeafCertTTL": "24h"}}'), patch=True),
    ca.RotateRoot(),
    ca.UndoRotation(),
    ca.DistrustRoot(),
    ca.MakeCSR(subject="/O=Example"),
    ca.Revoke(Stolen("all")),
    ca.ChangeDenial("denied", denied=False),
    cluster.TransferLeadership(None, "n1"),
    cluster.AddPeer("n4", "192.0.2.4", 8300),
    cluster.RemovePeer("n3"),
    acl.ChangeACLMode(True, "allow"),
    acl.CreateToken(NEW, secret_of(NEW), acl.TokenFields(policies=((POLICY, ""),))),
    acl.UpdateToken(TOKEN, acl.TokenFields(description="new")),
    acl.CloneToken(TOKEN, NEW, secret_of(NEW), ""),
    acl.RemoveToken(TOKEN),
    acl.CreatePolicy(NEW, acl.PolicyFields(name="new")),
    acl.UpdatePolicy(POLICY, acl.PolicyFields(name="new")),
    acl.RemovePolicy(POLICY),
    login.PutAuthMethod(_method("new"), "jwt"),
    login.RemoveAuthMethod("old"),
    login.CreateBindingRule(binding_rule(NEW, method="old")),
    login.UpdateBindingRule(binding_rule(RULE, method="old", name="db")),
    login.RemoveBindingRule(RULE),
    login.CreateJoinToken(NEW, secret_of(NEW), ("web",), "", 3600),
    login.EnsureInvited("web-1", ("web",), "", grants.Names(), NEW, secret_of(NEW), 3600),
    login.UpdateHost(HOST, ("db",), None, None),
    login.RemoveHost(HOST),
    login.BeginBar("old", "stolen"),
    login.BarName("forgotten"),
    grants.ChangeGrant("db", grants.Names(), 7200),
    grants.ChangeKeyGrant("db", grants.Names(), None, key_type="ec", consent=post_quantum.Consent()),
    grants.RenewLeaves("db"),
    _federate("new.example"),
    federation.ChangePartner("old.example", None),
    jwts.ChangeIssuer(enabled=True, ttl=60),
    jwts.RotateJWTKey(),
)

# Name -> the example for ``States.full``. A name begins with that of its operation.
EXAMPLES: dict[str, Callable[[CAState], Example]] = {
    **{type(each).__name__: _plain(each) for each in _SIMPLE},
    "RenewIntermediate": lambda _: Example(ca.RenewIntermediate(), setup=(_TO_VAULT,)),
    "MakeCSR discard": _plain(ca.MakeCSR(discard=True)),
    "MakeCSR first": lambda _: Example(
        ca.MakeCSR(), state=lambda state: replace(state, pending_key=CAState().pending_key)
    ),
    "Revoke token": _plain(ca.Revoke(Stolen("token", TOKEN))),
    "Revoke finish": _plain(ca.Revoke(Stolen("token", TOKEN), orders=revocation.Orders(skip_away=True))),
    "Revoke hold": lambda _: Example(
        ca.Revoke(None, orders=revocation.Orders(hold=True)), setup=(ca.Revoke(Stolen("all")),)
    ),
    "ReadRevocation": lambda _: Example(ca.ReadRevocation(), setup=(ca.Revoke(Stolen("all")),)),
    "DismissHolders": lambda _: Example(
        revocation.DismissHolders("caller on lost"),
        setup=(ca.SignLeaves((csr_for("web"),), ca.Terms(holder="caller on lost")),),
    ),
    "InstallChain": lambda state: Example(ca.InstallChain(_chain(state))),
    "DistrustRoot former": lambda state: Example(ca.DistrustRoot(root_id=state.former_root.id)),
    "WithdrawRoot": lambda state: Example(ca.WithdrawRoot(state.former_root.id)),
    "ShortenChains": lambda state: Example(ca.ShortenChains(state.former_root.id)),
    "AbandonCleanup": lambda state: Example(ca.AbandonCleanup(state.cleanups[0].id)),
    "StageRestore": lambda state: Example(_restore(state)[0]),
    "CommitRestore": lambda state: Example(_restore(state)[1], earlier=_restore(state)[:1]),
    "AbortRestore": lambda state: Example(cluster.AbortRestore(), earlier=_restore(state)[:1]),
    "FinishUpgrade": lambda _: Example(
        cluster.FinishUpgrade(), state=lambda state: replace(state, raised_to=state.level - 1)
    ),
    "OfferACLMode": lambda _: Example(
        acl.OfferACLMode(False, None), None, state=lambda state: replace(state, acl=ACLState())
    ),
    "BootstrapACL": _bootstrap,
    "LogIn": lambda _: Example(_log_in(NEW), None, ends_credential=commands.DeleteAuthMethod("end", NOW, "old")),
    "LogOut": lambda _: Example(
        login.LogOut(), secret_of(LOGIN), ends_credential=commands.DeleteToken("end", NOW, LOGIN)
    ),
    "Join machine": lambda _: Example(
        _machine_joins(NEW, NOW + LATER), None, _MACHINES, ends_credential=commands.DeleteAuthMethod("end", NOW, "old")
    ),
    "Depart": lambda _: Example(
        login.Depart(),
        secret_of(NEW),
        (*_MACHINES, _machine_joins(NEW, NOW + LATER)),
        ends_credential=commands.DeleteToken("end", NOW, NEW),
    ),
    "EndBar": lambda _: Example(login.EndBar(_BARRED.id), state=lambda state: with_bar(state, _BARRED, Bar("", NOW))),
    "Join": lambda _: Example(
        login.Join(Secret(make_proof(private_key("ec-256"), NOW + LATER)), secret_of(HOST), NEW, secret_of(NEW)),
        None,
        ends_credential=commands.DeleteHost("end", NOW, HOST),
    ),
}
