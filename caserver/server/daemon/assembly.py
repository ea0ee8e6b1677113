"""Builds a server from its parts.

The agent passes the disk, the sockets and the clock of the machine. The simulator and the tests pass their own.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.health.codes import is_in_ready
from caserver.health.facts import EmptyStart
from caserver.health.faults import Fault
from caserver.pki.post_quantum.library import TLSLibrary, own_library
from caserver.server.acl.gate import Gate, TokenHasher
from caserver.server.acl.permissions import Caller
from caserver.server.acl.refusals import Refusal, Refusals, log_refusal
from caserver.server.api.call import BlockedQueries, LocalIndex, NodeView
from caserver.server.api.checks.tally import Tally
from caserver.server.api.documents.agent import Reloaded
from caserver.server.api.freshness import confirm
from caserver.server.api.metrics import Telemetry
from caserver.server.audit.audit import Audit, Execute
from caserver.server.audit.recent import RecentEvents
from caserver.server.audit.trail import Trail
from caserver.server.authority.access.acl_writes import ACLWrites
from caserver.server.authority.access.hosts import Hosts
from caserver.server.authority.access.jwt_check import JWTCheck
from caserver.server.authority.access.key_sets import KeySets
from caserver.server.authority.access.limits import size_faults
from caserver.server.authority.access.logins import Logins
from caserver.server.authority.access.tokens import ResetFile, Tokens
from caserver.server.authority.authority import Authority
from caserver.server.authority.cluster_servers import ClusterServers
from caserver.server.authority.dispatch import Dispatcher
from caserver.server.authority.federation.endpoints import Download, over_network
from caserver.server.authority.grants.claims import Omissions
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.leaves.checks import Checker
from caserver.server.authority.machines.presence import Presence
from caserver.server.authority.post_quantum.libraries import Libraries
from caserver.server.authority.upkeep.forecast import https_certificate, own_https_certificate
from caserver.server.authority.writes import Write
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.comparisons import OwnSettings
from caserver.server.daemon.acl_upkeep import ACLUpkeep
from caserver.server.daemon.backup_guard import BackupGuard, OwnBackups
from caserver.server.daemon.backup_schedule import BackupSchedule
from caserver.server.daemon.health import Health, Validity, trust_faults
from caserver.server.holders.census_keeper import CensusKeeper
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.keys.bundles import LeaderKeys
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SecretComparer, SnapshotKeys
from caserver.server.keys.token_key import TokenKey
from caserver.server.node.conditions import Conditions, Renaming
from caserver.server.node.datacenter_guard import DatacenterGuard
from caserver.server.node.gate import NodeGate
from caserver.server.node.inventory import Inventory
from caserver.server.node.leaf_cache import LeafCache
from caserver.server.node.leaf_requests import LeafRequests
from caserver.server.node.overload import Overload, is_reissuing
from caserver.server.node.receipts import Receipts
from caserver.server.node.snapshots import PIECE, Backups
from caserver.server.node.survey import Surveyor
from caserver.server.node.to_leader import Hop, LeaderClient
from caserver.server.operations.ca import Expiry, LeavesSigned
from caserver.server.operations.cluster import BackupsRead, ReadBackups
from caserver.server.operations.former_health import as_pairs
from caserver.server.operations.jwts import JWTSigned
from caserver.server.operations.request import Answer, Request
from caserver.server.providers.ports import Providers
from caserver.server.replication.key_change import KeyHistory
from caserver.server.replication.log import Log, Raft
from caserver.server.replication.selectors import status_facts


class Server(Struct, frozen=True):
    """A server whose background work has not started yet."""

    node: NodeView  # for the HTTP API
    gate: Gate
    tokens: Tokens
    authority: Authority
    dispatcher: Dispatcher
    execute: Execute  # runs requests of other servers while this one leads
    background: Mapping[str, Callable[[], Awaitable[None]]]  # must run as long as the server does, by name
    backup_schedule: BackupSchedule
    backup_guard: BackupGuard  # with ``own_backups``, the CA starts after its verdict


def assemble(
    settings: Callable[[], AgentConfig],
    *,
    log: Log,
    raft: Raft,
    hop: Hop,
    keyring: Keyring,
    providers: Providers,
    initial: CAConfiguration | None,
    clock: Clock,
    entropy: Entropy,
    workers: Workers,
    secret: BootstrapSecret | None,
    reset: ResetFile,
    reload: Callable[[], Awaitable[Reloaded]],
    certificate: Callable[[], Validity | None] = lambda: None,
    https_fault: Callable[[], str] = str,
    start_faults: Callable[[], Sequence[Fault]] = tuple,
    try_start: Callable[[], Awaitable[None]] | None = None,
    key_history: Callable[[], KeyHistory] = KeyHistory,
    renaming: Renaming | None = None,
    empty_start: EmptyStart | None = None,
    trail: Trail | None = None,
    backup_disk: Workers | None = None,
    own_backups: OwnBackups | None = None,
    checker: Checker | None = None,
    leader_type: type[LeaderClient] = LeaderClient,
    snapshot_piece: int = PIECE,
    download: Download = over_network,
    tls_library: Callable[[], TLSLibrary] = own_library,
) -> Server:
    """Build a server from the settings in force and the given parts.

    ``hop`` reaches the other servers. ``initial`` is the first configuration of a new cluster; with None, this server creates no CA.
    ``secret`` and ``reset`` protect the ACL bootstrap. ``certificate`` returns the validity of the HTTPS certificate,
    ``https_fault`` why its files are not in force, ``start_faults`` why the next start would fail. ``download`` reaches the
    endpoints of partners. ``renaming`` is the latest change of this server's datacenter.
    """
    config, omissions = settings(), Omissions()

    def report(refusal: Refusal, count: int) -> None:
        log_refusal(refusal, count)
        audit.refused(refusal, count)

    def of_state() -> tuple[Fault, ...]:
        state = log.state
        return (
            *trust_faults(state, epoch_seconds(clock)),
            *authority.certificate_faults,
            *size_faults(state.acl),
            *omissions.faults(state),
        )

    def of_parts(*, named: bool) -> tuple[Fault, ...]:
        """Only operators may read ``named`` faults."""
        return (
            *authority.faults,
            *reach.faults,
            *audit.faults,
            *schedule.faults(),
            *start_faults(),
            *([receipts.storage_fault] if receipts.storage_fault else []),
            *([Fault("HTTPSFilesRejected", reason)] if (reason := https_fault()) else []),
            *upkeep.faults,
            *authority.faults_of_others(named=named),
        )

    certificates = partial(_https_expiries, settings, certificate)

    def expiries() -> tuple[Expiry, ...]:
        return (*authority.expiries, *certificates())

    async def confirmed_snapshot() -> list[bytes]:
        await confirm(node, consistent=True)
        guard.require()
        return await backups.save(log.state)

    guard = BackupGuard(
        log, own_backups or {}, confirm=lambda: confirm(node, consistent=True), keys=SnapshotKeys(keyring), clock=clock
    )
    schedule = BackupSchedule(
        log, confirmed_snapshot, keys=SnapshotKeys(keyring), clock=clock, disk=backup_disk or workers, trail=trail
    )
    hasher, refusals = TokenHasher(TokenKey(keyring)), Refusals(clock, report)
    gate = Gate(
        log,
        settings=lambda: settings().acl,
        hasher=hasher,
        refusals=refusals,
        clock=clock,
        datacenter=config.datacenter,
    )
    recent = RecentEvents(
        clock,
        server=config.node_name,
        level=lambda: log.state.level,
        may=lambda caller, needs: gate.refusal(caller, needs) is None,
    )
    audit = Audit(trail, recent=recent, accessor=gate.accessor, comparer=SecretComparer(keyring))
    audited_log = audit.of_log(log)
    writes = ACLWrites(audited_log, gate=gate, clock=clock)
    tokens = Tokens(
        audited_log,
        gate=gate,
        settings=lambda: settings().acl,
        hasher=hasher,
        secret=secret,
        reset=reset,
        writes=writes,
        entropy=entropy,
        workers=workers,
    )
    key_sets = KeySets(log, clock=clock)
    jwt_check = JWTCheck(log, gate=gate, key_sets=key_sets)
    receipts: Receipts = Receipts(log, leader=lambda: leader, clock=clock, entropy=entropy, may_sign=gate.may_sign)
    censuses = CensusKeeper(log, census=receipts.census, records=receipts, clock=clock)
    reach = KeyReach(
        log,
        providers=providers,
        ask=lambda server, check: leader.ask(server, Caller(source=config.node_name), check),
        transfer=raft.transfer_leadership,
        may_lead=lambda: authority.clock_guard.fault() is None and not (trail and trail.blocks),
        clock=clock,
    )
    libraries = Libraries(
        log, own=tls_library, ask=lambda server, request: leader.ask(server, Caller(source=config.node_name), request)
    )
    authority: Authority = Authority(
        audited_log,
        providers=providers,
        keys=LeaderKeys(keyring),
        clock=clock,
        entropy=entropy,
        workers=workers,
        datacenter=config.datacenter,
        initial=initial,
        names_provider=config.connect.ca_provider is not None,
        gate=gate,
        tokens=tokens,
        census=receipts.census,
        censuses=censuses,
        records=receipts,
        reissued=receipts.reissued,
        pod_leaves=receipts.pod_leaves,
        withheld=receipts.note_withheld,
        checker=checker,
        reach=reach,
        libraries=libraries,
        backups_of=lambda server: _backups_of(server, log, schedule, leader),
        download=download,
    )
    conditions = Conditions(
        log,
        authority=authority,
        key_sets=key_sets,
        leader=lambda: leader,
        own_settings=lambda: OwnSettings(settings(), tokens.creates_initial, gate.mode),
        renaming=renaming,
        empty_start=empty_start,
        try_start=try_start,
        of_server=lambda: (*health.own_faults(), *of_parts(named=True)),
        of_state=of_state,
        clock=clock,
    )
    tally = Tally(lambda: node)
    cluster_servers = ClusterServers(
        log,
        raft=raft,
        clock=clock,
        of_ca=lambda: conditions.for_older((*of_parts(named=True), *of_state())),
        certificates=certificates,
        record=audit.changed_by_caller,
        of_server=lambda: conditions.for_older(health.public_faults()),
        seals_secret=lambda: settings().sealing is not None,
    )
    dispatcher = Dispatcher(
        log,
        handlers={
            **authority.handlers,
            **cluster_servers.handlers,
            **recent.handlers,
            **receipts.handlers,
            ReadBackups: partial(_report_backups, schedule, start_faults),
            **reach.handlers,
            **libraries.handlers,
            **conditions.handlers,
            **tally.handlers,
        },
        write_handlers={
            **authority.write_handlers,
            **tokens.write_handlers,
            **Logins(log, gate=gate, hasher=hasher, writes=writes, jwts=jwt_check).write_handlers,
            **Hosts(
                log, gate=gate, hasher=hasher, writes=writes, guard=authority.clock_guard, jwts=jwt_check
            ).write_handlers,
            **Presence(gate=gate, writes=writes, guard=authority.clock_guard).write_handlers,
            **cluster_servers.write_handlers,
        },
        begin_write=partial(Write, log=audited_log, gate=gate, clock=clock),
        gate=gate,
    )
    datacenters = DatacenterGuard(
        log, own=config.datacenter, ask=conditions.datacenter_of, transfer=raft.transfer_leadership, clock=clock
    )
    execute = guard.of_leader(datacenters.of_leader(audit.of_leader(dispatcher.execute)))
    leader: LeaderClient = leader_type(
        log,
        execute=execute,
        hop=hop,
        clock=clock,
        entropy=entropy,
        hold_timeout=config.rpc_hold_timeout,
    )
    node_gate = NodeGate(gate, log, leader, clock=clock, down_deny=config.acl.down_deny)
    overload = Overload(
        clock,
        accessor=gate.account,
        has_leader=lambda: log.leadership.leader is not None,
        is_reissuing=lambda: is_reissuing(log.state, clock.now().timestamp()),
    )
    inventory, surveyor = Inventory(log, clock), Surveyor(log, receipts, censuses, clock)
    leaf_requests = LeafRequests(
        log,
        leader,
        overload=overload,
        clock=clock,
        entropy=entropy,
        datacenter=config.datacenter,
        hold_timeout=config.rpc_hold_timeout,
    )
    leaf_cache = LeafCache(
        log,
        leaf_requests,
        gate=node_gate,
        receipts=receipts,
        clock=clock,
        entropy=entropy,
        datacenter=config.datacenter,
        max_entries=config.limits.leaf_cache_max,
        clock_fault=authority.clock_guard.fault,
        delivering=audit.delivering,
        delivered=audit.delivered,
    )
    upkeep = ACLUpkeep(
        log,
        leader,
        settings=lambda: settings().acl,
        secret=secret,
        data_dir=config.data_dir,
        clock=clock,
        workers=workers,
    )
    health: Health = Health(
        log,
        raft,
        clock=clock,
        keys=KeyIDs(keyring),
        certificate=certificate,
        faults=lambda: (*of_parts(named=False), *of_state()),
        expiries=expiries,
        misunderstanding=lambda: leader.misunderstanding,
        cut_off=conditions.peer_trials.cut_off,
        needs_https=lambda: bool(settings().public_https) and not settings().http.allow_insecure_http,
    )
    backups = Backups(
        log,
        leader,
        keys=SnapshotKeys(keyring),
        clock=clock,
        entropy=entropy,
        workers=workers,
        datacenter=config.datacenter,
        servers=lambda: {name: node.cluster.raft_address(name) for name in log.leadership.servers},
        ca=authority.restored_ca,
        piece=snapshot_piece,
    )
    requests: Counter[tuple[str, str, int]] = Counter()
    blocked = BlockedQueries(config.limits.http_max_blocked_queries)
    telemetry = Telemetry(
        log=log,
        raft=raft,
        clock=clock,
        dispatcher=dispatcher,
        requests=requests,
        leaf_cache=leaf_cache,
        blocked=lambda: blocked.count,
        token_expires_at=lambda: authority.token_expires_at,
        ready=health.readiness,
        expiring=health.expiring,
        audited=lambda: audit.seq,
        backup_age=schedule.age,
        surveyor=surveyor,
        findings=tally.promptly,
        tls_end=lambda: None if (validity := certificate()) is None else validity[1],
    )
    node: NodeView = NodeView(
        log=log,
        serves_ca=lambda: authority.is_enabled,
        leader=leader,
        leaf_cache=leaf_cache,
        leaf_requests=leaf_requests,
        overload=overload,
        inventory=inventory,
        receipts=receipts,
        surveyor=surveyor,
        status_index=LocalIndex(lambda *now: (status_facts(*now), surveyor.edition)),
        gate=node_gate,
        clock=clock,
        entropy=entropy,
        node_name=config.node_name,
        https_ca=HttpsCA(keyring),
        key_history=key_history,
        settings=settings,
        reload=reload,
        ready=health.readiness,
        certificates=certificates,
        expiries=expiries,
        raft=raft,
        backups=backups,
        telemetry=telemetry,
        libraries=libraries.of_servers,
        conditions=conditions,
        blocked=blocked,
        requests=requests,
    )
    background = {
        "authority": guard.before(authority.run),
        "ACL upkeep": upkeep.run,
        "leaf cache": leaf_cache.run,
        "receipts": receipts.run,
        "survey": surveyor.run,
        "backups": schedule.run,
        "keys of auth methods": key_sets.run,
        "count of refusals": refusals.run,
        "leader watch": health.watch_leader,
        "trials of peers": conditions.peer_trials.run,
        "quorum watch": health.watch_quorum,
        "list watch": health.watch_list,
        "expiry watch": health.watch_expiry,
        "clock watch": lambda: authority.clock_guard.watch(raft.transfer_leadership),
        "datacenter watch": datacenters.run,
        "key watch": reach.run,
        "audit watch": lambda: audit.watch(log, clock, raft.transfer_leadership),
    }
    return Server(
        node, gate, tokens, authority, dispatcher, partial(_for_peer, execute, log, raft), background, schedule, guard
    )


def _https_expiries(
    settings: Callable[[], AgentConfig], certificate: Callable[[], Validity | None]
) -> tuple[Expiry, ...]:
    if (validity := certificate()) is None:
        return ()
    begin, end = (int(instant.timestamp()) for instant in validity)
    expiry = own_https_certificate if settings().auto_tls else https_certificate
    return (expiry(settings().node_name, begin, end),)


async def _report_backups(
    schedule: BackupSchedule, others: Callable[[], Sequence[Fault]], caller: Caller, request: ReadBackups
) -> BackupsRead:
    """Add the ``others`` to the problems: below cluster level 4, `doctor` learns of a follower's problems only here."""
    report = await schedule.read(caller, request)
    return replace(
        report, problems=(*report.problems, *as_pairs(fault for fault in others() if is_in_ready(fault.code)))
    )


async def _backups_of(server: str, log: Log, schedule: BackupSchedule, leader: LeaderClient) -> BackupsRead:
    """Return the report of one server about its automatic backups."""
    if server == log.leadership.node:
        return schedule.report()
    return await leader.ask(server, Caller(source=log.leadership.node), ReadBackups())


async def _for_peer(execute: Execute, log: Log, raft: Raft, caller: Caller, request: Request[Any]) -> Answer:
    """Execute the request of another server, which may then wait for the index in the answer."""
    answer = await execute(caller, request)
    if not isinstance(answer, LeavesSigned | JWTSigned):
        raft.announce(log.state.index)
    return answer
