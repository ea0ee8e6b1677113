"""The agent: builds one server from its settings, starts it, reloads it and stops it in order.

It starts bottom up: keys, log, channel to the other servers, background work, public listeners. It stops in reverse, so
that no new request arrives while the log still answers those in progress. Before that, a leader hands its leadership over.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
from msgspec.structs import replace

from caserver.common.awaiting import first, shielded, wait_at_most
from caserver.common.environment import SystemClock, SystemEntropy, epoch_seconds
from caserver.common.net.descriptors import NOT_WAITING, Shares, files_for, is_exhausted, raise_limit
from caserver.common.net.service_manager import notify, release_reloads
from caserver.common.workers import DetachedWorkers, ThreadWorkers
from caserver.errors import CaserverError, Corrupt, ReloadFailed
from caserver.health.facts import EmptyStart
from caserver.health.faults import Fault
from caserver.remedies import runbook
from caserver.server.api.serving.server import ApiServer
from caserver.server.ca_settings.configuration import CAConfiguration, parse_initial
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.listener_tls import check_files
from caserver.server.config.listeners import BLOCKED_QUERIES
from caserver.server.daemon.acl_upkeep import ResetFile
from caserver.server.daemon.assembly import Server, assemble
from caserver.server.daemon.backup_guard import Contradicted, own_backups, since_beginning
from caserver.server.daemon.check_process import CheckProcess
from caserver.server.daemon.endpoints import Endpoints
from caserver.server.daemon.from_snapshot import begin_from_folder, begin_from_snapshot
from caserver.server.daemon.last_start import last_start, note_start, with_last_datacenter
from caserver.server.daemon.machine import (
    RaftLog,
    channel_to_peers,
    kept_records,
    providers_of,
    refuse_second_start,
    start_log,
    start_trail,
)
from caserver.server.daemon.own_secret import keyring_of
from caserver.server.daemon.process import (
    EXIT_FAILED,
    collect_garbage_rarely,
    configure_logs,
    end_at_once,
    explain,
    keep_little_free_memory,
)
from caserver.server.daemon.reloading import Reloading
from caserver.server.daemon.sealed_secret import SealedSecret, copied_by_unit
from caserver.server.daemon.secret_change import SecretChange
from caserver.server.daemon.start_check import StartCheck
from caserver.server.daemon.supervision import Supervisor
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.keys.raft_keys import RaftKeys, StorageKeys
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.to_leader import NoPeers
from caserver.server.providers.registry import config_formats
from caserver.server.raft.storage.data_dir import REMOVED, Removed, cluster_of
from caserver.server.raft.storage.journal import JournalFailed
from caserver.server.replication.log import is_removed

if TYPE_CHECKING:
    from caserver.server.node.channel import Channel

EXIT_OK = 0
EXIT_REFUSED = 78  # EX_CONFIG; the unit of systemd does not start the server again
ALONE_LEADS_WITHIN = 10.0  # seconds
GRACE_AFTER_FAILURE = 0.5  # seconds for requests in progress when the agent cannot continue
WORKERS = 4  # threads for key generation and slow signatures

_log = structlog.get_logger("caserver.agent")


def run(config: AgentConfig, *, read: Callable[[], AgentConfig] | None = None, restore: Path | None = None) -> int:
    """Run one server until a signal or its removal; return 0 after an orderly stop, otherwise log the failure.

    The code of a failure is 1, or ``EXIT_REFUSED`` if the server was removed before this start, or its backups
    contradict its data.

    ``read`` reads all settings again for a reload; InvalidConfig if they are invalid. Without it, a reload only reads the
    files again that ``config`` names. ``restore`` is a snapshot with which an empty data directory begins.
    """
    keep_little_free_memory(os.environ)
    configure_logs(config, SystemClock())
    for warning in config.warnings:
        _log.warning(warning)
    try:
        return asyncio.run(_serve(config, read or (lambda: config), restore))
    except (CaserverError, Corrupt, JournalFailed, OSError, ValueError) as exc:
        _log.error("the agent cannot run", reason=explain(exc, config.ports))
        return EXIT_REFUSED if isinstance(exc, Removed | Contradicted) else EXIT_FAILED


async def _serve(config: AgentConfig, read: Callable[[], AgentConfig], restore: Path | None) -> int:
    return await _Agent(config, read, restore).run()


class _Agent:
    """One server and its process."""

    _start_check: StartCheck  # set at the start
    _settings: Reloading  # set at the start, before ``_has_settings``

    def __init__(self, config: AgentConfig, read: Callable[[], AgentConfig], restore: Path | None) -> None:
        self._first_config, self._read, self._restore = config, read, restore
        self._clock = SystemClock()
        self._entropy = SystemEntropy()
        self._workers = ThreadWorkers(WORKERS)
        self._reloads: set[asyncio.Task[None]] = set()
        self._supervisor = Supervisor()
        self._stopping = asyncio.Event()
        self._has_settings = asyncio.Event()
        self._failed = False
        self._sealed = SealedSecret(
            config,
            read=read,
            clock=self._clock,
            threads=DetachedWorkers(),
            tell=lambda status: notify(os.environ, f"STATUS={status}"),
            copied=copied_by_unit(os.environ),
        )

    async def run(self) -> int:
        """Start, wait for a signal or a failure, and stop; return the exit code."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        loop.add_signal_handler(signal.SIGHUP, self._start_reload)
        release_reloads()
        refuse_second_start(self._first_config)
        if self._first_config.sealing is not None:
            opening = asyncio.ensure_future(self._sealed.at_start())
            if await first(self._stopping.wait(), opening) is not opening:
                _log.info("stopped")
                return EXIT_OK
            self._first_config = opening.result()
            configure_logs(self._first_config, self._clock)  # now it knows the secrets to hide
        async with AsyncExitStack() as stack:
            log, server = await self._start(stack)
            notify(os.environ, "READY=1")  # without a leader, too: the other servers may start later
            collect_garbage_rarely()
            try:
                ends = (self._stopping.wait(), log.changed(is_removed, seen=False), server.backup_guard.watch())
                await first(*ends, shielded(log.fatal), shielded(self._supervisor.failed))
            except Exception as exc:  # noqa: BLE001 - any failure of the log or of background work ends the agent
                self._failed = True
                reason = explain(exc, self._first_config.ports)
                if log.lost_files:
                    reason += f"; data_dir has lost {', '.join(log.lost_files)}; {runbook('recovery')}"
                _log.error("the agent stops, it cannot continue", reason=reason)
                return EXIT_REFUSED if isinstance(exc, Contradicted) else EXIT_FAILED
            notify(os.environ, "STOPPING=1")
            if log.leadership.is_removed:
                _log.warning("the agent stops", reason=REMOVED)
            _log.info("stopping")
            await log.step_aside()  # while everything still runs: clients notice a pause at most
        _log.info("stopped")
        return EXIT_OK

    async def _start(self, stack: AsyncExitStack) -> tuple[RaftLog, Server]:
        config, clock, entropy, workers = self._first_config, self._clock, self._entropy, self._workers
        stack.callback(workers.close)
        if config.tls is not None:  # first: a server with unusable files must neither write data nor win an election
            check_files(config.tls)
        restored = None if self._restore is None else begin_from_snapshot(config, self._restore, entropy)
        keyring = keyring_of(config, entropy)
        backups = await own_backups(config, SnapshotKeys(keyring), clock=clock, disk=DetachedWorkers())
        restored = begin_from_folder(config, backups, entropy) or restored
        backups = since_beginning(config.data_dir, backups)
        last = last_start(config.data_dir)
        config = _with_stored_ca(with_last_datacenter(config, last))
        if config.datacenter != self._first_config.datacenter:
            _log.warning(
                f'datacenter: missing, so this server keeps "{config.datacenter}"; write that into its settings, because '
                f'it would use "{self._first_config.datacenter}" after the loss of its data_dir'
            )
        self._settings = Reloading(
            config,
            read=self._read,
            keyring=keyring,
            clock=clock,
            workers=workers,
            check_connect=_initial_configuration,
            sealed=self._sealed,
        )
        self._start_check = StartCheck(config.node_name, read=self._read, clock=clock, threads=DetachedWorkers())
        self._has_settings.set()
        listeners, waiting = len(self._settings.endpoints.listeners), config.limits.http_max_blocked_queries
        shares = Shares.of(raise_limit(), listeners=listeners, waiting=waiting)
        trail = await start_trail(config, stack, self._supervisor, keys=AuditKeys(keyring), clock=clock)
        if trail is not None and restored is not None:
            trail.write("change", operation="RestoreAtStart", **restored)
        log = await start_log(config, stack, keys=RaftKeys(keyring), clock=clock, entropy=entropy)
        renaming = note_start(config, last, epoch_seconds(clock))  # the log has locked the directory
        channel = None
        if config.peers:
            identity = NodeIdentity(keyring, config.node_name)
            channel = channel_to_peers(config, identity, log, connections=shares.for_peers)
        secrets = self._settings.secrets = SecretChange(
            keyring, log, channel, data_dir=config.data_dir, clock=clock, workers=workers
        )
        await secrets.start()
        checker = CheckProcess(clock)
        initial = _initial_configuration(config)
        server = assemble(
            lambda: self._settings.config,
            log=log,
            raft=log,
            hop=channel or NoPeers(),
            keyring=keyring,
            providers=providers_of(config, initial, stack, clock=clock, entropy=entropy, workers=workers),
            initial=initial,
            clock=clock,
            entropy=entropy,
            workers=workers,
            secret=None if config.data_dir is None else BootstrapSecret(keyring),
            reset=ResetFile(config.data_dir),
            reload=self._settings.reload,
            certificate=lambda: self._settings.endpoints.certificate,
            https_fault=lambda: self._settings.https_fault,
            start_faults=self._faults,
            try_start=self._try_start,
            key_history=lambda: secrets.history,
            renaming=renaming,
            empty_start=_empty_start(config, self._restore),
            trail=trail,
            backup_disk=DetachedWorkers(),
            own_backups=backups,
            checker=checker if len(os.sched_getaffinity(0)) > 1 else None,
        )
        if len(log.leadership.servers) == 1:  # it needs no other server for the verdict, so no client comes before
            await wait_at_most(clock, ALONE_LEADS_WITHIN, server.backup_guard.verdict())
        receipts = server.node.receipts
        if config.data_dir is not None:
            await stack.enter_async_context(
                kept_records(config.data_dir, log, receipts, self._supervisor, keys=StorageKeys(keyring), clock=clock)
            )
        if channel is not None:
            await channel.start(server.execute)
            stack.push_async_callback(self._close, channel)
        stack.push_async_callback(receipts.hand_over)
        https = {} if config.tls is None else {"HTTPS certificate": self._settings.keep_certificate}
        for name, work in {
            "check process": checker.run,
            "secret watch": self._watch_secret,
            "settings watch": self._settings.watch_files,
            "start check": self._start_check.watch,
            **server.background,
            **https,
        }.items():
            await stack.enter_async_context(self._supervisor.running(name, work))
        await self._listen(stack, server, connections=shares.per_listener)
        return log, server

    def _faults(self) -> list[Fault]:
        """Without a free descriptor, the other checks cannot read their files."""
        if is_exhausted():
            node = self._settings.config.node_name
            return [
                Fault("TooManyOpenFiles", f"{node} has reached its limit of open files, so it accepts no connection")
            ]
        found = [*self._sealed.faults(), *self._settings.faults()]
        return found if found or self._settings.https_fault else self._start_check.faults()  # those are more exact

    async def _try_start(self) -> None:
        """Check the settings and the secret of the next start."""
        await asyncio.gather(self._start_check.check(), self._sealed.try_now(lambda: self._settings.config))

    async def _listen(self, stack: AsyncExitStack, server: Server, *, connections: int) -> None:
        config, endpoints = self._settings.config, self._settings.endpoints
        api = ApiServer(server.node, endpoints.listeners, connections=connections)

        def apply(config: AgentConfig, endpoints: Endpoints) -> None:
            self._apply(config, endpoints, server, api)
            _check_room(config.limits.http_max_blocked_queries, connections, len(endpoints.listeners))

        apply(config, endpoints)
        await api.start()
        stack.push_async_callback(self._close, api)
        self._settings.start(apply, initialized=lambda: server.authority.is_initialized)
        _log.info(
            "agent started", http=", ".join(api.shown), datacenter=config.datacenter, peers=len(config.peers) or 1
        )

    async def _watch_secret(self) -> None:
        await self._sealed.watch(lambda: self._settings.config)

    def _start_reload(self) -> None:
        task = asyncio.get_running_loop().create_task(self._reload())
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    async def _reload(self) -> None:
        await self._has_settings.wait()
        with contextlib.suppress(ReloadFailed):  # logged already
            await self._settings.reload()

    def _apply(self, config: AgentConfig, endpoints: Endpoints, server: Server, api: ApiServer) -> None:
        """Put the settings into force that a reload may change."""
        configure_logs(config, self._clock)
        if config.connect != self._settings.config.connect and (initial := _initial_configuration(config)) is not None:
            server.authority.set_initial(initial)
        api.renew(
            endpoints.listeners,
            connections_per_client=config.limits.http_max_conns_per_client,
            hosts=endpoints.hosts,
            restrictions=endpoints.restrictions,
            unauthenticated_per_second=config.limits.http_unauthenticated_per_second,
        )
        server.backup_schedule.configure(config.snapshot)
        node = server.node
        node.gate.down_deny = config.acl.down_deny
        node.blocked.limit = config.limits.http_max_blocked_queries
        node.leaf_cache.max_entries = config.limits.leaf_cache_max

    def _stop(self) -> None:
        if self._stopping.is_set():
            end_at_once("a second signal: the agent ends at once")
        self._stopping.set()

    async def _close(self, served: ApiServer | Channel) -> None:
        """Let requests in progress end. After a failure they cannot, and clients do better at another server."""
        if self._failed:
            await served.close(grace=GRACE_AFTER_FAILURE)
        else:
            await served.close()


def _check_room(waiting: int, connections: int, listeners: int) -> None:
    """Warn if the operator has made room for more clients than a listener takes."""
    if waiting > BLOCKED_QUERIES and waiting + NOT_WAITING > connections:
        files = files_for(waiting, listeners=listeners)
        _log.warning(
            f"limits.http_max_blocked_queries is {waiting}, and other clients need {NOT_WAITING}, but a listener takes "
            f"only {connections} connections: restart the server with at least {files} open files "
            "(LimitNOFILE, or `ulimit -n`)"
        )


def _empty_start(config: AgentConfig, restore: Path | None) -> EmptyStart | None:
    """Return what this server would do after the loss of its volume; None unless it runs in a pod."""
    if "KUBERNETES_SERVICE_HOST" not in os.environ:
        return None
    if restore is not None and not config.rejoin:
        return EmptyStart.BACKUP
    return EmptyStart.JOIN if config.join_existing or config.rejoin else EmptyStart.NEW_CA


def _with_stored_ca(config: AgentConfig) -> AgentConfig:
    """Enable Connect if the data directory has a CA. The state may show that only after the next election."""
    if config.connect.enabled or config.data_dir is None or cluster_of(config.data_dir) is None:
        return config
    return replace(config, connect=replace(config.connect, enabled=True))


def _initial_configuration(config: AgentConfig) -> CAConfiguration | None:
    """Return the CA configuration for a new cluster; None if Connect is disabled. InvalidConfig if it is invalid."""
    if not config.connect.enabled:
        return None
    connect = config.connect
    return parse_initial(connect.ca_provider, connect.ca_config, config_formats(os.environ, connect.file_dir))
