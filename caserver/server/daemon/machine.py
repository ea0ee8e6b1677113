"""Starts the parts of a server that use the machine: threads, files and sockets.

Each function also arranges how its part stops.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.file_types import exists
from caserver.common.workers import DetachedWorkers, ThreadWorkers
from caserver.errors import Conflict, InvalidConfig
from caserver.remedies import outside
from caserver.server.audit.file import AuditFile
from caserver.server.audit.trail import Trail
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.process import end_at_once
from caserver.server.daemon.supervision import Supervisor
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.keys.raft_keys import RaftKeys, StorageKeys
from caserver.server.node import frames
from caserver.server.node.receipts import Receipts
from caserver.server.node.record_file import RecordFile
from caserver.server.node.record_keeper import RecordKeeper
from caserver.server.providers.pkcs11.process import ModuleProcesses
from caserver.server.providers.ports import Providers
from caserver.server.providers.registry import all_providers
from caserver.server.raft.ports import Seals
from caserver.server.raft.storage.data_dir import marker_hint
from caserver.server.raft.storage.disk import PosixDisk
from caserver.server.raft.storage.file_names import LOCK_FILE
from caserver.server.raft.thread import RaftSettings, RaftThread
from caserver.server.state.machine.sealing import erases, keys_in_command, keys_in_state
from caserver.server.state.machine.state_machine import CAStateMachine, can_wait
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Result

if TYPE_CHECKING:
    from caserver.server.node.channel import Channel

LOG_STOP_MAX = 10.0  # seconds until a log that does not stop counts as hanging
_DISK_HANGS = "the disk of data_dir hangs; the agent ends at once"
_LOG_HANGS = f"the log did not stop within {LOG_STOP_MAX:g} s: {_DISK_HANGS}"

RaftLog = RaftThread[Command, CAState, Result]


def refuse_second_start(config: AgentConfig) -> None:
    """Raise Conflict if this server runs already. Call it first: its files and ports are in use then, and would get the blame."""
    if config.data_dir is None or not (exists(config.data_dir / LOCK_FILE) or marker_hint(config.data_dir)):
        return
    with closing(PosixDisk(config.data_dir)) as disk:
        try:
            disk.lock()
        except BlockingIOError as exc:
            if marker_hint(config.data_dir).get("node") != config.node_name:
                raise
            problem = f"another caserver process uses the data directory {config.data_dir}"
            remedy = outside("keep that process, or stop it before this start").otherwise(
                outside("give it a node_name and a data_dir of its own"), "if this is meant to be another server"
            )
            raise Conflict(f"server {config.node_name} already runs: {problem}").with_remedy(remedy) from exc


async def start_trail(
    config: AgentConfig, stack: AsyncExitStack, supervisor: Supervisor, *, keys: AuditKeys, clock: Clock
) -> Trail | None:
    """Start the audit trail if one is configured; InvalidConfig if its file cannot be opened."""
    if config.audit.file is None:
        return None
    file = AuditFile(config.audit.file, server=config.node_name, keys=keys, clock=clock)
    worker = ThreadWorkers(1)
    stack.callback(worker.close)
    try:
        await worker.run(file.open)
    except OSError as exc:
        problem, remedy = file.explained(exc)
        raise InvalidConfig(f"audit.file: {problem}").with_remedy(remedy) from exc
    trail = Trail(file, workers=worker, clock=clock, required=config.audit.required)

    async def stop() -> None:
        if not await trail.close():
            end_at_once("the last lines of the audit trail were not written: its disk hangs; the agent ends at once")

    stack.push_async_callback(stop)
    await stack.enter_async_context(supervisor.running("audit trail", trail.run))
    return trail


async def start_log(
    config: AgentConfig, stack: AsyncExitStack, *, keys: RaftKeys, clock: Clock, entropy: Entropy
) -> RaftLog:
    """Load the data directory and start the replicated log."""
    settings = RaftSettings(
        node=config.node_name,
        peers={
            name: ServerAddress(peer.address, peer.server_port, peer.forward_port)
            for name, peer in config.peers.items()
        },
        bind=(config.bind_addr, config.ports.server),
        multiplier=config.raft_multiplier,
        data_dir=config.data_dir,
        rejoin=config.rejoin,
        join_existing=config.join_existing,
        frames=frames.VERSION,
    )
    log: RaftLog = RaftThread(
        settings,
        CAStateMachine(),
        keys=keys,
        clock=clock,
        entropy=entropy,
        cluster_id=lambda state: state.first_cluster_id,
        level=lambda state: state.level,
        seals=Seals(keys_in_command, keys_in_state, erases),
        can_wait=can_wait,
    )

    async def stop() -> None:
        try:
            await within(clock, LOG_STOP_MAX, log.stop())
        except TimeoutError:
            end_at_once(_LOG_HANGS)

    await log.start()
    stack.push_async_callback(stop)
    return log


@asynccontextmanager
async def kept_records(
    data_dir: Path, log: RaftLog, receipts: Receipts, supervisor: Supervisor, *, keys: StorageKeys, clock: Clock
) -> AsyncIterator[None]:
    """Load the records of holders, and store them until the end of the context."""
    with closing(PosixDisk(data_dir)) as disk:
        keeper = RecordKeeper(log, receipts, RecordFile(disk, keys), clock=clock, workers=DetachedWorkers())
        log.fatal.add_done_callback(lambda _: keeper.keep_quiet())
        await keeper.load()
        async with supervisor.running("records of holders", keeper.run):
            yield
            try:
                await within(clock, LOG_STOP_MAX, keeper.save())
            except TimeoutError:
                if log.silent_for >= LOG_STOP_MAX:  # it has hung during this whole wait, which is the worse fault
                    end_at_once(_LOG_HANGS)
                end_at_once(f"the records of holders were not stored: {_DISK_HANGS}")


def channel_to_peers(config: AgentConfig, identity: NodeIdentity, log: RaftLog, *, connections: int) -> Channel:
    """Return the channel by which servers forward requests to the leader."""
    from caserver.server.node.channel import Channel  # noqa: PLC0415 - aiohttp loads slowly; a single server does not need it

    def address_of(name: str) -> tuple[str, int] | None:
        address = log.leadership.addresses.get(name)
        return None if address is None or name == config.node_name else (address.host, address.forward_port)

    bind = (config.bind_addr, config.ports.forward)
    return Channel(
        identity,
        address_of=address_of,
        bind=bind,
        connections=connections,
        detour_of=log.detour_of,
        level=lambda: log.state.level,
    )


def providers_of(
    config: AgentConfig,
    initial: CAConfiguration | None,
    stack: AsyncExitStack,
    *,
    clock: Clock,
    entropy: Entropy,
    workers: Workers,
) -> Providers:
    """Return every CA provider; their threads and processes end with ``stack``."""

    def new_workers(count: int) -> Workers:
        return stack.enter_context(closing(ThreadWorkers(count)))

    file_dir, module = config.connect.file_dir, None
    if (device := config.connect.pkcs11) is not None:
        disk = DetachedWorkers()
        module = ModuleProcesses(
            device, data_dir=config.data_dir, environ=os.environ, clock=clock, entropy=entropy, workers=disk
        )
        stack.push_async_callback(module.close)
    return all_providers(
        os.environ,
        file_dir,
        clock=clock,
        entropy=entropy,
        workers=workers,
        new_workers=new_workers,
        module=module,
        initial=initial,
        server=config.node_name,
    )
