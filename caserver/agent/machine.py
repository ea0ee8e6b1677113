"""Starts the parts of a server that use the machine: threads, files and sockets.

Each function registers on ``stack`` how its part stops.
"""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

from caserver.agent.process import end_at_once
from caserver.agent.supervision import Supervisor
from caserver.audit.file import AuditFile
from caserver.audit.trail import Trail
from caserver.config.agent_config import AgentConfig
from caserver.environment import Clock, Entropy, ThreadWorkers, Workers, within
from caserver.internode.identity import NodeIdentity
from caserver.internode.keyring import Keyring
from caserver.node import frames
from caserver.providers.builtin import builtin_factory
from caserver.providers.ports import Providers
from caserver.providers.vault.factory import POOL_SIZE, vault_factory
from caserver.raft.ports import Seals
from caserver.raft.thread import RaftSettings, RaftThread
from caserver.state.commands import Command, Result
from caserver.state.machine import CAStateMachine
from caserver.state.model import CAState
from caserver.state.sealing import erases, keys_in_command, keys_in_state
from caserver.state.vault_configuration import VaultLocal

if TYPE_CHECKING:
    from caserver.node.channel import Channel

LOG_STOP_MAX = 10.0  # seconds until a log that does not stop counts as hanging

RaftLog = RaftThread[Command, CAState, Result]


async def start_trail(
    config: AgentConfig, stack: AsyncExitStack, supervisor: Supervisor, *, keyring: Keyring, clock: Clock
) -> Trail | None:
    """Start the audit trail if one is configured; OSError if its file cannot be opened."""
    if config.audit.file is None:
        return None
    file = AuditFile(config.audit.file, server=config.node_name, keyring=keyring, clock=clock)
    worker = ThreadWorkers(1)
    stack.callback(worker.close)
    await worker.run(file.open)
    trail = Trail(file, workers=worker, clock=clock, required=config.audit.required)

    async def stop() -> None:
        if not await trail.close():
            end_at_once("the last lines of the audit trail were not written: its disk hangs; the agent ends at once")

    stack.push_async_callback(stop)
    await stack.enter_async_context(supervisor.running("audit trail", trail.run))
    return trail


async def start_log(
    config: AgentConfig, stack: AsyncExitStack, *, keyring: Keyring, clock: Clock, entropy: Entropy
) -> RaftLog:
    """Load the data directory and start the replicated log."""
    settings = RaftSettings(
        node=config.node_name,
        peers={name: (peer.address, peer.server_port) for name, peer in config.peers.items()},
        bind=(config.bind_addr, config.ports.server),
        multiplier=config.raft_multiplier,
        data_dir=config.data_dir,
        rejoin=config.rejoin,
        frames=frames.VERSION,
    )
    log: RaftLog = RaftThread(
        settings,
        CAStateMachine(),
        keyring=keyring,
        clock=clock,
        entropy=entropy,
        cluster_id=lambda state: state.first_cluster_id,
        level=lambda state: state.level,
        seals=Seals(keys_in_command, keys_in_state, erases),
    )

    async def stop() -> None:
        try:
            await within(clock, LOG_STOP_MAX, log.stop())
        except TimeoutError:
            end_at_once(
                f"the log did not stop within {LOG_STOP_MAX:g} s: the disk of data_dir hangs; the agent ends at once"
            )

    await log.start()
    stack.push_async_callback(stop)
    return log


def channel_to_peers(config: AgentConfig, keyring: Keyring, *, connections_per_peer: int) -> Channel:
    """Return the channel by which servers forward requests to the leader."""
    from caserver.node.channel import Channel  # noqa: PLC0415 - aiohttp loads slowly; a single server does not need it

    return Channel(
        NodeIdentity(keyring, config.node_name, config.peers),
        config.node_name,
        peers={name: (peer.address, peer.forward_port) for name, peer in config.peers.items()},
        bind=(config.bind_addr, config.ports.forward),
        connections_per_peer=connections_per_peer,
    )


def providers_of(
    config: AgentConfig, stack: AsyncExitStack, *, clock: Clock, entropy: Entropy, workers: Workers
) -> Providers:
    """Return every CA provider. Calls to Vault have threads of their own, so that they delay nothing else."""
    vault_workers = ThreadWorkers(POOL_SIZE)
    stack.callback(vault_workers.close)
    local = vault_settings(config)
    vault = vault_factory(local, clock=clock, workers=vault_workers)
    return Providers({"consul": builtin_factory(clock, entropy, workers), "vault": vault}, local)


def vault_settings(config: AgentConfig) -> VaultLocal:
    """Return the Vault settings of this server: its environment and ``file_dir``."""
    return VaultLocal.from_environ(os.environ, file_dir=config.connect.file_dir)
