"""The certificate authority of the leader.

Step 4 of a leaf: dispatch the request. ``Authority.handlers`` and ``write_handlers`` are the entry points of all requests to the CA.

At the start of a term, ``_start`` initializes an empty cluster, completes the change that a former leader announced, and
opens the CA key. Then ``maintenance`` runs until the term ends. If the CA fails, the server keeps its leadership: it retries
with backoff, shows the error in ``faults`` and goes on serving reads. It creates a root only after a barrier has proven
that the log holds none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import structlog
from msgspec import structs

from caserver.common.awaiting import first
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.errors import (
    CaserverError,
    ConnectDisabled,
    Corrupt,
    NotInitialized,
    ProviderUnavailable,
    Unavailable,
)
from caserver.health.faults import Fault
from caserver.server.acl.gate import UNKNOWN_ACCESSOR, Gate, admit, recorded
from caserver.server.acl.permissions import SERVICE_WRITE, Caller
from caserver.server.authority.access.tokens import Tokens
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.clock_guard import CHECK_EVERY, ClockGuard
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.federation.endpoints import Download
from caserver.server.authority.federation.partners import Partners
from caserver.server.authority.federation.refresh import Refresh
from caserver.server.authority.federation.sequence import raise_sequence
from caserver.server.authority.grants.services import ServiceGrants
from caserver.server.authority.initialization import Initialization, start_fault
from caserver.server.authority.jwts.keys import JWTKeys
from caserver.server.authority.jwts.signing import JWTSigning
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.leaves import runaways
from caserver.server.authority.leaves.checks import Checker
from caserver.server.authority.leaves.csr_limiter import CSRLimiter
from caserver.server.authority.leaves.denials import Denials
from caserver.server.authority.leaves.issuance import Issuance
from caserver.server.authority.post_quantum.chains import TrialChains
from caserver.server.authority.post_quantum.libraries import Libraries
from caserver.server.authority.post_quantum.trials import Trials
from caserver.server.authority.restoration import Restoration
from caserver.server.authority.restored_ca import RestoredCA
from caserver.server.authority.rotation.dismissals import Dismissals
from caserver.server.authority.rotation.former_roots import FormerRoots, complete_id
from caserver.server.authority.rotation.intent import AnyChange, check_index
from caserver.server.authority.rotation.preparation import Preparation
from caserver.server.authority.rotation.revocation import Revocations, Step
from caserver.server.authority.rotation.rotation import Rotation
from caserver.server.authority.rotation.signing_request import SigningRequest
from caserver.server.authority.upgrade import finish_upgrade
from caserver.server.authority.upkeep.cleanups import Cleanups
from caserver.server.authority.upkeep.forecast import forecast
from caserver.server.authority.upkeep.holder_facts import ExemptionKeeper, FailureKeeper
from caserver.server.authority.upkeep.maintenance import Maintenance
from caserver.server.authority.upkeep.needed_keys import AskBackups
from caserver.server.authority.upkeep.provider_health import Ability, ProviderHealth
from caserver.server.authority.upkeep.resealing import Resealing
from caserver.server.authority.upkeep.signing_trials import SigningTrials
from caserver.server.authority.upkeep.validity import validity_faults
from caserver.server.authority.writes import Write, WriteHandlers
from caserver.server.ca_settings.comparison import not_in_force
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.holders.census import TakeCensus
from caserver.server.holders.census_keeper import CensusKeeper
from caserver.server.holders.pods import PodLeaves
from caserver.server.holders.records import Records
from caserver.server.keys.bundles import LeaderKeys
from caserver.server.operations.ca import (
    DROP_AFTER,
    AbandonCleanup,
    ChangeConfiguration,
    ChangeDenial,
    ClientCSR,
    CSRMade,
    DistrustRoot,
    Expiry,
    ForecastRead,
    InstallChain,
    IssuedLeaf,
    LeavesSigned,
    MakeCSR,
    Plan,
    ReadCleanups,
    ReadForecast,
    ReadRevocation,
    RenewIntermediate,
    Revoke,
    RotateRoot,
    ShortenChains,
    SignForClients,
    SignLeaves,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.operations.cluster import (
    AdmitRestore,
    FinishUpgrade,
    ReadAt,
    ReadIndex,
)
from caserver.server.operations.grants import ChangeGrant, ChangeKeyGrant, RenewLeaves
from caserver.server.operations.jwts import SignJWT
from caserver.server.operations.pods import SignForPods
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.operations.revocation import DismissHolders
from caserver.server.operations.table import Handlers
from caserver.server.providers.ports import Providers
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.acl import ANONYMOUS_ID
from caserver.server.state.stored.model import CAState, Index, LeafBatch
from caserver.server.state.views.denial import denial

RETRY_MIN, RETRY_MAX = 1.0, 60.0  # seconds between two attempts to start the CA
LOGGED_MAX = 256  # request IDs of configuration writes that were logged

_log = structlog.get_logger("caserver.authority.authority")

_Term = tuple[int, Index] | None


def term_led(state: CAState, leadership: Leadership) -> _Term:
    """Select the term and the latest restore while this server leads, otherwise None.

    A restore restarts the CA like a new term: its open key and its running work belong to the replaced state.
    """
    return (leadership.term, state.restored_index) if leadership.is_leader else None


def _has_ca(state: CAState, _: Leadership) -> bool:
    return state.cluster_id is not None


class Authority:
    """The certificate authority of one server; its handlers do its operations while the server leads."""

    def __init__(
        self,
        log: Log,
        *,
        providers: Providers,
        keys: LeaderKeys,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        datacenter: str,
        initial: CAConfiguration | None,
        names_provider: bool,
        gate: Gate,
        tokens: Tokens,
        census: TakeCensus,
        censuses: CensusKeeper,
        reissued: Callable[[CAState], int],
        pod_leaves: PodLeaves,
        withheld: Callable[[LeafBatch | IssuedLeaf], None],
        checker: Checker | None,
        reach: KeyReach,
        libraries: Libraries,
        backups_of: AskBackups,
        download: Download,
        records: Records,
    ) -> None:
        """``initial`` is the CA configuration for a new cluster; None: this server creates no CA, but serves an existing one.

        ``names_provider``: the settings name the provider of ``initial``.
        ``reissued`` returns how many leaves a rotation replaces, apart from ``pod_leaves``.
        ``withheld`` learns of each recorded leaf that nobody gets. ``download`` reaches the endpoints of partners.
        The leader stores the lasting facts in ``records``, such as the failures of agents.
        """
        self._log = log
        self._clock = clock
        self._entropy = entropy
        self._initial = initial
        self._names_provider = names_provider
        self._gate = gate
        self._reach = reach
        self._tokens = tokens
        self._keys = CAKeys(providers, keys)
        self._tasks = ExclusiveTasks(log, clock, key_timeout=reach.key_timeout)
        self.clock_guard = ClockGuard(log, clock)
        self._health = ProviderHealth(log, keys=self._keys, clock=clock)
        self._limiter = CSRLimiter(clock)
        self._jwts = JWTSigning(
            log,
            authorize=lambda caller, service: self._authorize(caller, service, "SignJWT")[0],
            limiter=self._limiter,
            seals=keys.jwt,
            guard=self.clock_guard,
            clock=clock,
            entropy=entropy,
            datacenter=datacenter,
        )
        self._issuance = Issuance(
            log,
            keys=self._keys,
            limiter=self._limiter,
            checker=checker,
            workers=workers,
            clock=clock,
            entropy=entropy,
            datacenter=datacenter,
            report_failure=self._health.report_failure,
            withheld=withheld,
        )
        self._signing_trials = SigningTrials(
            log,
            keys=self._keys,
            sign=self._issuance.sign_trial,
            health=self._health,
            reach=reach,
            guard=self.clock_guard,
            clock=clock,
        )
        self._initialization = Initialization(log, keys=self._keys, clock=clock, entropy=entropy)
        chains = TrialChains(keys=self._keys, clock=clock, entropy=entropy, workers=workers)
        trials = Trials(log, chains=chains, libraries=libraries, census=census, clock=clock, entropy=entropy)
        self._rotation = Rotation(
            log,
            tasks=self._tasks,
            keys=self._keys,
            preparation=Preparation(keys=self._keys, reach=reach, clock=clock, entropy=entropy, workers=workers),
            guard=self.clock_guard,
            reach=reach,
            trials=trials,
            try_issuer=self._signing_trials.try_issuer,
            reissued=reissued,
            pod_leaves=pod_leaves,
            clock=clock,
            entropy=entropy,
        )
        self._cleanups = Cleanups(log, tasks=self._tasks, keys=self._keys, backups_of=backups_of, clock=clock)
        self._former_roots = FormerRoots(log, tasks=self._tasks, census=census, censuses=censuses, clock=clock)
        self._revocations = Revocations(
            log,
            take=self._take_step,
            rotation=self._rotation,
            census=census,
            censuses=censuses,
            reissued=reissued,
            pod_leaves=pod_leaves,
            gate=gate,
            tokens=tokens,
            guard=self.clock_guard,
            clock=clock,
        )
        self._dismissals = Dismissals(census=census, clock=clock)
        self._keepers = [FailureKeeper(log, records, clock), ExemptionKeeper(log, records, clock, census)]
        self._signing_request = SigningRequest(
            tasks=self._tasks, keys=self._keys, reach=reach, clock=clock, entropy=entropy, workers=workers
        )
        self._restoration = Restoration(log, tasks=self._tasks, keys=keys.ids, clock=clock)
        self.restored_ca = RestoredCA(keys=self._keys, trials=self._signing_trials)
        self._maintenance = Maintenance(
            log,
            tasks=self._tasks,
            keys=self._keys,
            rotation=self._rotation,
            cleanups=self._cleanups,
            resealing=Resealing(log, resealer=keys.resealer, clock=clock, entropy=entropy),
            health=self._health,
            guard=self.clock_guard,
            clock=clock,
        )
        self._jwt_keys = JWTKeys(
            log, seals=keys.jwt, guard=self.clock_guard, clock=clock, entropy=entropy, workers=workers
        )
        self._refresh = Refresh(log, download=download, clock=clock, entropy=entropy)
        self._start_fault: Fault | None = None  # why the CA did not start
        self._retry_now = asyncio.Event()  # set when the configuration changed: do not wait for the backoff
        self._logged_writes: dict[str, None] = {}  # request IDs, oldest first
        grants = ServiceGrants(
            trials=trials, reissued=reissued, pod_leaves=pod_leaves, clock=clock, guard=self.clock_guard
        )
        partners = Partners(log, guard=self.clock_guard, download=download, clock=clock, entropy=entropy)
        connect: Handlers = {
            SignLeaves: self._sign,
            SignForPods: self._sign_for_pods,
            SignJWT: self._jwts.sign,
            SignForClients: self._sign_for_clients,
            ReadCleanups: self._cleanups.read,
            ReadRevocation: self._revocations.read,
            ReadForecast: self._read_forecast,
            AdmitRestore: self._restoration.admit,
            **self._refresh.handlers,
            **trials.handlers,
        }
        connect_writes: WriteHandlers = {
            ChangeConfiguration: self._change,
            ChangeDenial: Denials(log, clock=clock).change,
            **dict.fromkeys((ChangeGrant, ChangeKeyGrant, RenewLeaves), grants.change),
            MakeCSR: self._make_csr,
            InstallChain: self._change,
            RotateRoot: self._change,
            RenewIntermediate: self._change,
            UndoRotation: self._change,
            DistrustRoot: self._change_root,
            ShortenChains: self._change_root,
            WithdrawRoot: self._change_root,
            Revoke: self._revocations.revoke,
            DismissHolders: self._dismissals.dismiss,
            AbandonCleanup: self._cleanups.abandon,
            **self._restoration.write_handlers,
            **partners.write_handlers,
            **self._jwt_keys.write_handlers,
        }
        self.handlers: Handlers = {
            ReadIndex: self._read_index,
            **{request: partial(self._require_connect, handler) for request, handler in connect.items()},
        }
        self.write_handlers: WriteHandlers = {
            FinishUpgrade: partial(finish_upgrade, log, clock),
            **{request: partial(self._require_connect, handler) for request, handler in connect_writes.items()},
        }

    @property
    def token_expires_at(self) -> float | None:
        """Epoch seconds at which the provider's token expires; None: it never does, or there is no token."""
        return self._health.latest.token_expires_at

    @property
    def expiries(self) -> tuple[Expiry, ...]:
        """Certificates and tokens of the CA that expire. Only the leader knows the provider's token and all problems."""
        now = epoch_seconds(self._clock)
        return forecast(self._log.state, now, health=self._health.latest, failures=self._maintenance.failures)

    @property
    def is_initialized(self) -> bool:
        """Whether the cluster has a CA configuration."""
        return self._initialization.is_done

    @property
    def is_enabled(self) -> bool:
        """Whether the cluster has a CA, or this server would create one. So no election turns a CA off."""
        return self._initial is not None or self.is_initialized

    @property
    def faults(self) -> tuple[Fault, ...]:
        """The faults of this server's own work for the CA."""
        if not self.is_enabled:
            return ()
        own = self._start_fault, self.clock_guard.as_fault()
        return (*filter(None, own), *self._maintenance.faults, *self._signing_trials.ability.faults)

    @property
    def certificate_faults(self) -> list[Fault]:
        """The faults of the CA's certificates, which are the same on every server."""
        if not self.is_enabled:
            return []
        is_trusted = self.clock_guard.fault() is None
        return validity_faults(self._log.state, epoch_seconds(self._clock), is_clock_trusted=is_trusted)

    @property
    def ability(self) -> Ability:
        """Whether this server can sign, or could as the leader, by its latest trial."""
        return self._signing_trials.ability

    async def try_signing(self) -> Ability:
        """Return ``ability`` after a new trial, within six seconds. Callers within one second share the trial."""
        return await self._signing_trials.try_now() if self.is_enabled else self.ability

    def faults_of_others(self, *, named: bool) -> tuple[Fault, ...]:
        """Return the faults of partners, and of a caller at the signing limit; only operators may read ``named`` ones."""
        found = self._limiter.runaways.found(self._clock.monotonic())
        return (*runaways.faults(found, self._log.state.acl if named else None), *self._refresh.faults(named=named))

    def set_initial(self, initial: CAConfiguration) -> None:
        """Replace the configuration for a new cluster and try to initialize the cluster at once."""
        self._initial = initial
        self._retry_now.set()

    async def run(self) -> None:
        """Run the CA during each term in which this server leads, and the trials at all times, until cancelled.

        Raises the error if the CA's own tasks fail: the agent then stops, because a leader without them would go on
        unattended.
        """
        await first(self._run_terms(), self._run_trials())

    async def _enabled(self) -> None:
        if not self.is_enabled:
            await self._log.changed(_has_ca, seen=False)

    async def _run_trials(self) -> None:
        await self._enabled()
        await self._signing_trials.run()

    async def _run_terms(self) -> None:
        term: _Term = None
        work = (
            self._run_term,
            self._health.run,
            self._refresh.run,
            self._jwt_keys.run,
            self._revocations.run,
            *(keeper.run for keeper in self._keepers),
        )
        try:
            await self._enabled()
            while True:
                changed = asyncio.ensure_future(self._log.changed(term_led, term))
                if term is None:
                    term = await changed
                elif await first(changed, *(each() for each in work)) is changed:
                    term = changed.result()
                else:
                    raise RuntimeError("the CA's task ended before the term")
                self._keys.forget()
                self._jwts.forget()
                self._start_fault = None
        finally:
            await self._issuance.close()
            await self._tasks.close()
            await self._reach.close()

    async def _run_term(self) -> None:
        backoff = Backoff(RETRY_MIN, RETRY_MAX, self._entropy, jitter=(0.75, 1.25))
        while True:
            self._retry_now.clear()
            if await self._try_to_start():
                break
            await self._cleanups.destroy_unused_keys()
            pause = backoff.next(at_most=CHECK_EVERY if self.clock_guard.fault() else RETRY_MAX)
            await first(self._clock.sleep(pause), self._retry_now.wait())
            if self._retry_now.is_set():
                backoff.reset()
        await self._maintenance.run()

    async def _try_to_start(self) -> bool:
        try:
            await self._start(self._initial)
        except (CaserverError, Corrupt) as exc:
            self._start_fault = start_fault(exc, is_new=not self.is_initialized, has_acls=self._gate.mode.enabled)
            _log.warning("the CA is not ready; retrying", error=self._start_fault.text)
            return False
        except Exception:  # noqa: BLE001 - a bug in the CA must not end the leadership; logged with its traceback
            self._start_fault = Fault("CATrouble", "internal error, see the log of the leader")
            _log.exception("the CA is not ready; retrying")
            return False
        self._start_fault = None
        return True

    async def _start(self, initial: CAConfiguration | None) -> None:
        await self._log.barrier()
        await raise_sequence(self._log, self.clock_guard, self._clock)
        if initial is not None:
            try:
                await self._initialization.from_file(initial)
            except ProviderUnavailable:
                await self._reach.transfer_leadership_if_devices_fail(initial.provider)
                raise
        await self._tokens.initialize()
        self._warn_of_differences(initial)
        if self._log.state.active_root is None or self._log.state.change is not None:
            self.clock_guard.require()
        await self._rotation.resume()
        self._keys.issuer(self._log.state)

    def _warn_of_differences(self, initial: CAConfiguration | None) -> None:
        configuration = self._log.state.configuration
        if initial is None or configuration is None:
            return
        stored = self._keys.configuration(configuration.stored)
        if names := not_in_force(initial, stored, names_provider=self._names_provider):
            _log.warning(
                f"ca_config: {', '.join(names)}: this server's settings differ from the configuration in force and are "
                "ignored; change the CA with `caserver config set`"
            )

    async def _require_connect(
        self, handler: Callable[[Any, Any], Awaitable[Answer]], caller: Caller | Write, request: Request[Any]
    ) -> Answer:
        """Call ``handler``; ConnectDisabled if there is no CA, and this server creates none."""
        if not self.is_enabled:
            raise ConnectDisabled
        return await handler(caller, request)

    async def _read_index(self, _caller: Caller, request: ReadIndex) -> ReadAt:
        if request.consistent or self._clock.monotonic() >= self._log.leadership.fresh_until:
            await self._log.barrier()
        return ReadAt(self._log.state.index)

    async def _read_forecast(self, caller: Caller, request: ReadForecast) -> ForecastRead:
        await self._read_index(caller, ReadIndex(consistent=request.consistent))
        return ForecastRead.at_level(self._log.state.level, self.expiries)

    async def _sign(self, caller: Caller, request: SignLeaves) -> LeavesSigned:
        self.clock_guard.require()
        clients = [partial(self._authorize, caller)] * request.size
        wanted = [(csr, request.terms) for csr in request.csrs]
        return await self._signed(partial(self._issuance.sign, wanted, authorize=clients, in_turn=True))

    async def _sign_for_pods(self, caller: Caller, request: SignForPods) -> LeavesSigned:
        self.clock_guard.require()
        clients = [partial(self._authorize, caller)] * request.size
        return await self._signed(partial(self._issuance.sign, request.keys, authorize=clients, in_turn=True))

    async def _sign_for_clients(self, caller: Caller, request: SignForClients) -> LeavesSigned:
        self.clock_guard.require()
        clients = [partial(self._authorize, client) for client in request.clients(caller)]
        wanted = [(each.csr, each.terms) if isinstance(each, ClientCSR) else each for each in request.wanted]
        return await self._signed(partial(self._issuance.sign, wanted, authorize=clients))

    def _authorize(self, caller: Caller, service: str, operation: str = "SignLeaves") -> tuple[str, str]:
        """Check that the caller may have leaves for a service, or for any if it is empty.

        Return its name in the limiter, and its ID if it is a host.
        """
        needed = SERVICE_WRITE.of(service)
        admit(self._gate, caller, needed, operation=operation)
        if (refusal := denial(self._log.state, service)) is not None:
            raise recorded(self._gate, refusal, caller, needed, operation=operation)
        account = self._gate.account(caller)
        if account in {ANONYMOUS_ID, UNKNOWN_ACCESSOR}:
            return f"service {service}", ""  # callers without a token of their own cannot be told apart
        kind, _, name = account.partition(" ")
        return account, name if kind == "host" else ""

    async def _signed(self, sign: Callable[[], Awaitable[tuple[IssuedLeaf | Failure, ...]]]) -> LeavesSigned:
        if problem := self._reach.problem:  # the ledger gets no leaves that cannot be signed
            await self._reach.transfer_leadership_if_key_fails()
            raise ProviderUnavailable(problem)
        if not self._reach.key_made_ago:
            await self._reach.require_free_device()
        epoch = self._log.state.ca_epoch
        try:
            return LeavesSigned(await sign())
        except ProviderUnavailable as exc:
            if self._log.state.ca_epoch == epoch:  # otherwise the failure may be that of a former key
                await self._reach.transfer_leadership_if_key_fails(exc)
            raise
        except NotInitialized as exc:
            if not self._start_fault:
                raise
            raise NotInitialized(f"{exc.detail}: {self._start_fault.text}") from exc
        except Unavailable as exc:
            if type(exc) is Unavailable and self._reach.key_made_ago < DROP_AFTER:
                raise self._reach.busy(exc.detail) from exc  # it was dropped while it waited for the key
            raise

    async def _change(self, write: Write, request: AnyChange) -> Plan:
        self.clock_guard.require()
        if request.dry_run:
            return await self._rotation.change(write, request)
        await self._reach.transfer_leadership_if_key_fails()
        self._log_write(write.caller)
        if isinstance(request, ChangeConfiguration) and self._initial is not None and not self.is_initialized:
            request = await self._initialization.from_request(write, request, self._initial)
            self._retry_now.set()
        return await self._rotation.change(write, request)

    async def _change_root(
        self, write: Write, request: DistrustRoot | ShortenChains | WithdrawRoot, *, has_waited: bool = False
    ) -> Plan:
        await self._log.barrier()  # a stale state may have another active root
        state = self._log.state
        request = structs.replace(request, root_id=complete_id(state, request.root_id))
        if isinstance(request, DistrustRoot):
            active = None if state.active_root is None else state.active_root.id
            if request.root_id in {"", active} or write.record_in(state) is not None:
                return await self._change(write, request)
            check_index(state, request.cas, 0)
        self.clock_guard.require()
        return await self._former_roots.change(write, request, has_waited=has_waited)

    async def _take_step(self, write: Write, step: Step) -> Plan:
        if isinstance(step, RotateRoot):
            return await self._change(write, step)
        return await self._change_root(write, step, has_waited=True)

    async def _make_csr(self, write: Write, request: MakeCSR) -> CSRMade:
        await self._reach.transfer_leadership_if_key_fails()
        return await self._signing_request.change(write, request)

    def _log_write(self, caller: Caller) -> None:
        """Log a configuration write once: retries have the same request ID."""
        if caller.request_id in self._logged_writes:
            return
        self._logged_writes[caller.request_id] = None
        if len(self._logged_writes) > LOGGED_MAX:
            del self._logged_writes[next(iter(self._logged_writes))]
        _log.info("CA configuration write", source=caller.source, request_id=caller.request_id)
