"""Builds servers for tests with the assembly function of the agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, cast

from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, InlineWorkers, Workers
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents.agent import Reloaded
from caserver.server.authority.writes import Write
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.assembly import Server, assemble
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.keys.keyring import Keyring
from caserver.server.node.to_leader import Hop
from caserver.server.operations.request import Request
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.ports import Providers
from caserver.server.replication.log import Log, Raft
from tests.testkit.doubles.fake_raft import FakeRaft
from tests.testkit.doubles.fakes import FakeReset

OFF = ACLSettings()


@cache
def _in_memory() -> AgentConfig:
    return AgentConfig.load([], flags={"dev": True}, environ={}, hostname="n1")


def agent_settings(**changes: Any) -> AgentConfig:
    """The settings of a server without a disk; ``changes`` replace fields."""
    return replace(_in_memory(), **changes)


async def _reload() -> Reloaded:
    raise AssertionError("this server has no files to reload")


def assembled(
    log: Log,
    *,
    keyring: Keyring,
    clock: Clock,
    entropy: Entropy,
    config: AgentConfig | None = None,
    workers: Workers | None = None,
    providers: Providers | None = None,
    initial: CAConfiguration | None = None,
    raft: Raft | None = None,
    hop: Hop | None = None,
    reset: FakeReset | None = None,
    reload: Callable[[], Awaitable[Reloaded]] = _reload,
    **options: Any,
) -> Server:
    """A server on ``log`` whose background work is not running; by default it is alone and has the built-in provider."""
    in_force, workers = config or agent_settings(), workers or InlineWorkers()
    return assemble(
        lambda: in_force,
        log=log,
        raft=raft or FakeRaft(cast("Any", log)),
        hop=hop or cast("Any", None),
        keyring=keyring,
        providers=providers or {"consul": BuiltinFactory(clock, entropy, workers)},
        initial=initial,
        clock=clock,
        entropy=entropy,
        workers=workers,
        secret=BootstrapSecret(keyring),
        reset=reset or FakeReset(),
        reload=reload,
        **options,
    )


class _OpenGate:
    def refusal(self, _caller: Caller, _permission: object) -> None:
        return None


async def write_unchecked(server: Server, caller: Caller, request: Request[Any]) -> Any:
    """Run the handler of a write, without any check of the permission."""
    write = Write(caller, request, log=server.node.log, gate=cast("Any", _OpenGate()), clock=server.node.clock)
    return await server.dispatcher._write_handlers[type(request)](write, request)
