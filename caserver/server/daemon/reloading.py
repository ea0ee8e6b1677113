"""The settings in force, and their reload while the agent runs.

A reload reads all files again, checks everything, and only then applies what may change. One fault, also in a certificate
or key, leaves all settings as they are. Changes that need a restart are logged and not applied. The certificate of HTTPS
is replaced without a reload. Other cluster secrets take effect in ``daemon/secret_change.py``.

A failed reload is a fault of this server, because its next start would read the same files. The fault ends with a reload that
works, or when the files pass the checks of a reload.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple, Protocol

import structlog
from msgspec.structs import fields, replace

from caserver.common.awaiting import shielded
from caserver.common.environment import Clock, Workers
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.times import format_time
from caserver.errors import Corrupt, InvalidConfig, ReloadFailed
from caserver.health.faults import Fault
from caserver.server.api.documents.agent import KeptSetting, Reloaded
from caserver.server.config.agent_config import AgentConfig, ConnectSettings
from caserver.server.daemon.endpoints import Endpoints, read_endpoints, tls_stamp
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.daemon.sealed_secret import SealedSecret
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring

TLS_CHECK = 2.0  # seconds between two looks at the files of HTTPS and at the date
FILES_CHECK = 2.0  # seconds between two looks at the settings after a failed reload
# Fields of AgentConfig that a reload applies. HTTPS itself cannot be turned on or off.
RELOADABLE = frozenset(
    {"acl", "cluster_secrets", "http", "limits", "log_json", "log_level", "sealing", "snapshot", "tls"}
)
_NOT_SETTINGS = frozenset({"warnings", "names_datacenter"})
# Fields whose keys in a file have another name.
_KEYS = {
    "listen": "client_addr, addresses or unix_sockets",
    "http": "http_config",
    "own_address": "advertise_addr",
    "peers": "peer",
    "cluster_secrets": "cluster_secret",
    "sealing": "cluster_secret_seal",
    "raft_multiplier": "performance.raft_multiplier",
    "rpc_hold_timeout": "performance.rpc_hold_timeout",
}
_MAKES_ADDRESS = frozenset({"bind_addr", "peers"})  # own_address follows from these, which are reported themselves

Apply = Callable[[AgentConfig, Endpoints], None]

_log = structlog.get_logger("caserver.agent")


class Secrets(Protocol):
    """The cluster secrets in force."""

    def check(self, keyring: Keyring) -> None:
        """InvalidConfig if this server cannot change to these secrets now."""

    async def change(self, keyring: Keyring) -> None:
        """Put them into force."""


class _Rejection(NamedTuple):
    """Settings that a reload has refused."""

    faults: str  # one in each line
    is_invalid: bool = False  # by themselves, so a start would refuse them, too


class Reloading:
    """Holds the settings in force and reloads them."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        read: Callable[[], AgentConfig],
        keyring: Keyring,
        clock: Clock,
        workers: Workers,
        check_connect: Callable[[AgentConfig], object],
        sealed: SealedSecret | None = None,
    ) -> None:
        """Read the files that ``config`` names; InvalidConfig if one is unusable.

        ``read`` reads the settings again. ``check_connect`` checks the first configuration of the CA. Both raise
        InvalidConfig. ``sealed`` has opened the secrets of ``config``, and opens those of each reload.
        """
        self.config = config
        self._keyring, self._clock = keyring, clock
        self.endpoints = self._endpoints(config)
        self.https_fault = ""  # why the present files of HTTPS are not in force
        self.secrets: Secrets | None = None  # set before ``start``
        self._sealed = sealed or SealedSecret(config, read=read, clock=clock, threads=workers)
        self._read, self._workers = read, workers
        self._rejection: _Rejection | None = None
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
        apply, initialized = await shielded(self._started)
        async with self._one_at_a_time:
            try:
                fresh, unopened = await self._sealed.at_reload(self.config)
                config, found, keyring, endpoints = await self._workers.run(self._checked, fresh, initialized())
                secrets = self._check_secrets(keyring)
            except InvalidConfig as exc:
                self._rejection = await self._look_at_files(initialized=initialized())
                _log.error("reload failed, the settings stay as they are", faults=exc.detail.splitlines())
                raise ReloadFailed(
                    f"the settings stay as they are: {exc.detail}\n"
                    f"Correct the settings of {self.config.node_name}; then repeat the command"
                ) from exc
            self._rejection = None
            apply(config, endpoints)
            for warning in config.warnings:
                _log.warning(warning)
            for each in found.kept:
                _log.warning(f"{each.setting}: changed, but not applied: {each.remedy}")
            if unopened:
                _log.warning("the next start could not open the secret", reason=unopened)
                remedy = Note(NoteCode.SECRET_NOT_OPENED, f"the server goes on, but {unopened}", reason=unopened)
                found = replace(found, kept=(*found.kept, KeptSetting.of("cluster_secret", remedy)))
            self.config, self.endpoints = config, endpoints
            if secrets is not None:
                await shielded(asyncio.ensure_future(secrets.change(keyring)))  # also if the caller leaves
            _log.info("settings reloaded")
            return found

    def faults(self) -> list[Fault]:
        """Return the fault of a failed reload, unless the files of HTTPS or the secret have a fault with a more exact remedy."""
        others = {fault.code for fault in self._sealed.faults()} & {"SecretNotOpened", "SecretTrialFails"}
        if self._rejection is None or self.https_fault or others:
            return []
        first, *further = self._rejection.faults.splitlines()
        effect = ", and its next start would fail" if self._rejection.is_invalid else ""
        reason = f"{self.config.node_name} could not reload its settings{effect}: {first}"
        return [Fault("SettingsRejected", reason + (" (its log has more)" if further else ""))]

    async def watch_files(self) -> None:
        """After a failed reload, repeat its checks until they pass; until cancelled. It applies nothing."""
        _, initialized = await shielded(self._started)
        while True:
            await self._clock.sleep(FILES_CHECK)
            async with self._one_at_a_time:
                if self._rejection is not None:
                    self._rejection = await self._look_at_files(initialized=initialized())

    async def _look_at_files(self, *, initialized: bool) -> _Rejection | None:
        """Return why a reload would fail now. It runs no command of a key service."""
        fresh = None
        try:
            fresh = await self._workers.run(self._read)
            plain = self._sealed.with_known_secrets(fresh, self.config)
            _, _, keyring, _ = await self._workers.run(self._checked, plain, initialized)
            self._check_secrets(keyring)
        except InvalidConfig as exc:
            return _Rejection(exc.detail, is_invalid=fresh is None)
        except OSError:  # for example, too many open files, which says nothing about the settings
            return self._rejection
        return None

    def _check_secrets(self, keyring: Keyring) -> Secrets | None:
        """Return the secrets in force if they must change to ``keyring``; InvalidConfig if they cannot now."""
        if self.secrets is None or keyring.key_ids == self._keyring.key_ids:
            return None
        self.secrets.check(keyring)
        return self.secrets

    async def keep_certificate(self) -> None:
        """Renew the certificate of HTTPS, or follow its files, until cancelled. It reads no configuration file."""
        apply, _ = await shielded(self._started)
        while True:
            await self._clock.sleep(TLS_CHECK)
            async with self._one_at_a_time:
                try:
                    endpoints = await self._workers.run(self._renewed)
                except (InvalidConfig, OSError) as exc:  # for example, the new key is not there yet
                    fault = f"{exc}; the former files stay in force, also the CAs of clients"
                    if fault != self.https_fault:
                        _log.warning("the files of HTTPS are not applied", faults=fault.splitlines())
                    self.https_fault = fault
                    continue
                self.https_fault = ""
                if endpoints is not None:
                    apply(self.config, endpoints)
                    self.endpoints = endpoints
                    _log.info("HTTPS certificate renewed")

    def _renewed(self) -> Endpoints | None:
        """Return endpoints with another certificate, if there is one. Reads files: on a thread."""
        stamp = tls_stamp(self.config.tls, self._clock.now())
        if stamp == self.endpoints.stamp:
            return None
        try:
            found = self._endpoints(self.config)
        except InvalidConfig:
            if stamp.day == self.endpoints.stamp.day:
                raise
            # A lost file of CAs must not let the certificate expire. The next check reports the fault.
            return read_endpoints(self.config, HttpsCA(self._keyring), self._clock.now(), self.endpoints.client_cas)
        if found.certificate and not found.certificate[0] <= self._clock.now() < found.certificate[1]:
            begin, end = map(format_time, found.certificate)
            raise InvalidConfig(f"cert_file: the new certificate is only valid from {begin} to {end}")
        return found

    def _checked(self, fresh: AgentConfig, initialized: bool) -> tuple[AgentConfig, Reloaded, Keyring, Endpoints]:  # noqa: FBT001 - Workers.run takes no keywords
        """Return the next settings, the effect of the reload, the keys and the endpoints. Reads files: on a thread."""
        current = self.config
        if not fresh.names_datacenter:  # a start would keep it, too
            fresh = replace(fresh, datacenter=current.datacenter)
        if initialized:  # `connect.enabled` has no effect then, so a change needs no restart
            fresh = replace(fresh, connect=replace(fresh.connect, enabled=current.connect.enabled))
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
            kept=tuple(_kept(name, current, fresh) for name in changed if name not in applied | silent),
        )
        values = {name: getattr(fresh, name) for name in applied} | {"connect": connect}
        config = replace(current, warnings=fresh.warnings, **values)
        if connect != current.connect:
            self._check_connect(config)
        keyring = _keyring_of(config) if "cluster_secrets" in applied else self._keyring
        return config, found, keyring, read_endpoints(config, HttpsCA(keyring), self._clock.now())

    def _endpoints(self, config: AgentConfig) -> Endpoints:
        return read_endpoints(config, HttpsCA(self._keyring), self._clock.now())


def _keyring_of(config: AgentConfig) -> Keyring:
    try:
        keyring = known_keyring(config)
    except (Corrupt, OSError) as exc:
        raise InvalidConfig(f"cluster_secret: {exc}") from exc
    if keyring is None:
        raise InvalidConfig("cluster_secret: missing, but this server uses one; put it back")
    return keyring


def _with_first_configuration(current: ConnectSettings, fresh: ConnectSettings) -> ConnectSettings:
    return replace(current, ca_provider=fresh.ca_provider, ca_config=fresh.ca_config)


def _kept(name: str, current: AgentConfig, fresh: AgentConfig) -> KeptSetting:
    if name == "connect" and current.connect.pkcs11 != fresh.connect.pkcs11:
        name = "connect.pkcs11"
    elif name == "connect" and _with_first_configuration(current.connect, fresh.connect) != fresh.connect:
        return KeptSetting.of(name, Note(NoteCode.RESTART_SERVER, "restart the agent to use it"))
    return KeptSetting.of(_KEYS.get(name, name), _remedy(name))


def _remedy(name: str) -> Note:
    if name == "tls":
        return Note(NoteCode.RESTART_SERVER, "restart the agent to turn HTTPS on or off")
    if name == "connect":
        return Note(
            NoteCode.ONLY_FOR_NEW_CLUSTER,
            "it configures a new cluster only; change the CA with `caserver config replace`. To allow a new "
            "file for Vault, restart the agent first",
        )
    return Note(NoteCode.RESTART_SERVER, "restart the agent to use it")
