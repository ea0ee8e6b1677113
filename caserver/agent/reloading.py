"""The settings in force, and their reload while the agent runs.

A reload reads all files again, checks everything, and only then applies what may change. One fault, also in a certificate
or key, leaves all settings as they are. Changes that need a restart are logged and not applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog
from msgspec.structs import fields, replace

from caserver.agent.endpoints import Endpoints, read_endpoints
from caserver.api.documents.agent import KeptSetting, Reloaded
from caserver.config.agent_config import AgentConfig, ConnectSettings
from caserver.environment import Workers
from caserver.errors import InvalidConfig, ReloadFailed

# Fields of AgentConfig that a reload applies. HTTPS itself cannot be turned on or off.
RELOADABLE = frozenset({"acl", "http", "limits", "log_json", "log_level", "snapshot", "tls"})
_NOT_SETTINGS = frozenset({"warnings"})
# Fields whose keys in a file have another name.
_KEYS = {
    "listen": "client_addr, addresses or unix_sockets",
    "http": "http_config",
    "own_address": "advertise_addr",
    "peers": "peer",
    "cluster_secrets": "cluster_secret",
    "raft_multiplier": "performance.raft_multiplier",
    "rpc_hold_timeout": "performance.rpc_hold_timeout",
}
_MAKES_ADDRESS = frozenset({"bind_addr", "peers"})  # own_address follows from these, which are reported themselves

Apply = Callable[[AgentConfig, Endpoints], None]

_log = structlog.get_logger("caserver.agent")


class Reloading:
    """Holds the settings in force and reloads them."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        read: Callable[[], AgentConfig],
        workers: Workers,
        check_connect: Callable[[AgentConfig], object],
    ) -> None:
        """Read the files that ``config`` names; InvalidConfig if one is unusable.

        ``read`` reads the settings again. ``check_connect`` checks the first configuration of the CA. Both raise
        InvalidConfig.
        """
        self.config = config
        self.endpoints = read_endpoints(config)
        self._read = read
        self._workers = workers
        self._check_connect = check_connect
        self._one_at_a_time = asyncio.Lock()
        self._started: asyncio.Future[tuple[Apply, Callable[[], bool]]] = asyncio.get_running_loop().create_future()

    def start(self, apply: Apply, *, initialized: Callable[[], bool]) -> None:
        """Allow reloads, which wait until now.

        ``apply`` puts settings into force and must not fail. Until the CA is ``initialized``, its first configuration may
        change, too.
        """
        self._started.set_result((apply, initialized))

    async def reload(self) -> Reloaded:
        """Apply changed settings; ReloadFailed names every fault, and then nothing changed."""
        apply, initialized = await asyncio.shield(self._started)
        async with self._one_at_a_time:
            try:
                config, found, endpoints = await self._workers.run(self._checked, initialized())
            except InvalidConfig as exc:
                _log.error("reload failed, the settings stay as they are", faults=exc.detail.splitlines())
                raise ReloadFailed(f"the settings stay as they are: {exc.detail}") from exc
            apply(config, endpoints)
            for warning in config.warnings:
                _log.warning(warning)
            for each in found.kept:
                _log.warning(f"{each.setting}: changed, but not applied: {each.remedy}")
            _log.info("settings reloaded")
            self.config, self.endpoints = config, endpoints
            return found

    def _checked(self, initialized: bool) -> tuple[AgentConfig, Reloaded, Endpoints]:  # noqa: FBT001 - Workers.run takes no keywords
        """Return the next settings, the effect of the reload, and the endpoints. Reads files: on a thread."""
        fresh, current = self._read(), self.config
        changed = [each.name for each in fields(fresh) if getattr(fresh, each.name) != getattr(current, each.name)]
        applied = RELOADABLE.intersection(changed)
        if (fresh.tls is None) != (current.tls is None):
            applied -= {"tls"}
        connect = current.connect if initialized else _with_first_configuration(current.connect, fresh.connect)
        if connect == fresh.connect:
            applied |= {"connect"}
        silent = _NOT_SETTINGS | ({"own_address"} if _MAKES_ADDRESS.intersection(changed) else set())
        found = Reloaded(
            changed=tuple(_KEYS.get(name, name) for name in changed if name in applied),
            kept=tuple(
                KeptSetting(_KEYS.get(name, name), _remedy(name)) for name in changed if name not in applied | silent
            ),
        )
        values = {name: getattr(fresh, name) for name in applied} | {"connect": connect}
        config = replace(current, warnings=fresh.warnings, **values)
        if connect != current.connect:
            self._check_connect(config)
        return config, found, read_endpoints(config)


def _with_first_configuration(current: ConnectSettings, fresh: ConnectSettings) -> ConnectSettings:
    return replace(current, ca_provider=fresh.ca_provider, ca_config=fresh.ca_config)


def _remedy(name: str) -> str:
    if name == "tls":
        return "restart the agent to turn HTTPS on or off"
    if name == "connect":
        return "it configures a new cluster only; change the CA with `caserver connect ca set-config`"
    return "restart the agent to use it"
