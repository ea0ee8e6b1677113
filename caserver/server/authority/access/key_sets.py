"""Public keys that auth methods name by a URL (`JWKSURL`), fetched in the background.

Every server keeps them, so that a new leader has them at once. If the server behind the URL fails, the last keys stay in use. A
JWT with an unknown key ID causes another fetch, but at most one every ``PAUSE`` seconds, however many are forged.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

import structlog
from immutables import Map
from msgspec import Struct

from caserver.common.awaiting import first, shielded, wait_at_most
from caserver.common.environment import Clock
from caserver.common.text import forms, pem, untrusted_json
from caserver.pki.jws import USABLE_KEYS, VerifyingKey, keys_of_set, unusable_keys
from caserver.server.authority.download import TIMEOUT, fetch
from caserver.server.operations.login import KeySetFault as KeySetFault  # noqa: PLC0414 - part of this interface
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.login import AuthMethod, JWTConfig
from caserver.server.state.stored.model import CAState

REFRESH = 240.0  # seconds between two regular fetches; with a retry, a fault is certain within five minutes
RETRY = 30.0  # seconds after a failed fetch
CHECKS_AT_ONCE = 5  # fetches that checks can cause in a row; after those, one in each PAUSE
CHECK_WAIT = TIMEOUT + 1  # seconds for which a check waits
PAUSE = 10.0  # seconds after a fetch in which no JWT can cause another one
LOGIN_WAIT = 3.0  # seconds for which a login waits for new keys
LOGINS_LEVEL = 3  # a leader below it would refuse logins that need a redirect, a proxy, `in value`, or no issuer

_log = structlog.get_logger("caserver.authority.key_sets")

Source = tuple[str, str]  # URL, and the CA certificates of its server


class Fetch(Protocol):
    """Gets the document behind a URL, like ``download.fetch``."""

    async def __call__(self, url: str, ca_pem: str, /, *, direct: bool) -> bytes:
        """Return the document; OSError or ValueError."""
        ...


class _Known(Struct):
    keys: tuple[VerifyingKey, ...] = ()
    unusable: str = ""  # names of the other keys in their set
    fault: str = ""  # of the latest fetch
    fetched_at: float = float("-inf")
    failing_since: float = 0.0
    checks_paid_at: float = float("-inf")  # each fetch for a check costs one PAUSE
    fetching: asyncio.Task[None] | None = None


def _methods(state: CAState, _leadership: Leadership) -> Map[str, AuthMethod]:
    """Select the auth methods."""
    return state.acl.auth_methods


class KeySets:
    """The keys behind the URLs of all auth methods."""

    def __init__(self, log: Log, *, clock: Clock, fetch: Fetch = fetch) -> None:
        self._log = log
        self._clock = clock
        self._fetch = fetch
        self._known: dict[Source, _Known] = {}

    async def run(self) -> None:
        """Fetch the keys of new methods at once and all others regularly, until cancelled."""
        while True:
            methods = self._log.state.acl.auth_methods
            self._known = {source: self._known.get(source) or _Known() for source in self._sources().values()}
            due = {source: known for source, known in self._known.items() if self._due_in(known) <= 0}
            await asyncio.gather(*(self._refreshed(source, known) for source, known in due.items()))
            # A login or a check may find a fault during the pause.
            pause = min((min(self._due_in(known), RETRY) for known in self._known.values()), default=REFRESH)
            await first(self._clock.sleep(pause), self._log.changed(_methods, methods))

    def keys(self, config: JWTConfig) -> tuple[VerifyingKey, ...]:
        """Return the latest keys of a configuration."""
        known = self._known.get(_source(config))
        return () if known is None else known.keys

    def fault(self, config: JWTConfig) -> str:
        """Return why the latest fetch for a configuration has failed; empty if it has not."""
        known = self._known.get(_source(config))
        return "" if known is None else known.fault

    def faults(self) -> tuple[KeySetFault, ...]:
        """Return the present faults in the order of the names, without a fetch."""
        now = self._clock.monotonic()
        return tuple(
            KeySetFault(name, known.fault, now - known.failing_since, has_keys=bool(known.keys))
            for name, source in sorted(self._sources().items())
            if (known := self._known.get(source)) and known.fault
        )

    async def fetch_now(self, config: JWTConfig | None = None) -> None:
        """Fetch the keys of all methods, or of one configuration, and wait up to ``CHECK_WAIT`` seconds for the results.

        Callers share a running fetch. Callers in a loop get results that are up to ``PAUSE`` seconds old.
        """
        sources = {source for source in self._sources().values() if config is None or source == _source(config)}
        await wait_at_most(self._clock, CHECK_WAIT, asyncio.gather(*map(self._check, sources)))

    async def look_for(self, config: JWTConfig, key_id: str) -> None:
        """Wait a moment for new keys if none has this ID."""
        source = _source(config)
        known = self._known.setdefault(source, _Known())
        is_known = any(key_id in {"", key.id} for key in known.keys)
        if not is_known and (known.fetching is not None or self._age(known) >= PAUSE):
            await wait_at_most(self._clock, LOGIN_WAIT, self._refreshed(source, known))

    def _sources(self) -> dict[str, Source]:
        """Return the source of each method that has a URL, by the name of the method."""
        methods = self._log.state.acl.auth_methods.values()
        return {method.name: _source(method.config) for method in methods if method.config.jwks_url}

    async def _check(self, source: Source) -> None:
        known = self._known.setdefault(source, _Known())
        if known.fetching is None:
            now = self._clock.monotonic()
            paid_at = max(known.checks_paid_at, now) + PAUSE
            if paid_at > now + CHECKS_AT_ONCE * PAUSE:
                return
            known.checks_paid_at = paid_at
        await self._refreshed(source, known)

    def _due_in(self, known: _Known) -> float:
        return (RETRY if known.fault else REFRESH) - self._age(known)

    def _age(self, known: _Known) -> float:
        return self._clock.monotonic() - known.fetched_at

    async def _refreshed(self, source: Source, known: _Known) -> None:
        """Wait for one fetch, which all callers share."""
        if known.fetching is None:
            known.fetching = asyncio.ensure_future(self._refresh(source, known))
        await shielded(known.fetching)

    async def _refresh(self, source: Source, known: _Known) -> None:
        try:
            body = await self._fetch(*source, direct=self._log.state.level < LOGINS_LEVEL)
            known.keys, unusable = _keys_in(body)
            fault = ""
            if unusable not in ("", known.unusable):
                _log.warning(
                    "keys of an auth method are left out", url=_logged(source), keys=unusable, usable=USABLE_KEYS
                )
            known.unusable = unusable
        except TimeoutError:
            fault = f"there is no answer within {TIMEOUT:g} s; check the firewall and HTTPS_PROXY of the servers"
        except (OSError, ValueError) as exc:
            fault = str(exc) or type(exc).__name__
        finally:
            known.fetched_at = self._clock.monotonic()
            known.fetching = None
        if fault and not known.fault:
            known.failing_since = known.fetched_at
            _log.warning(
                "keys of an auth method were not fetched", url=_logged(source), error=fault, known=len(known.keys)
            )
        elif known.fault and not fault:
            _log.info("keys of an auth method are fetched again", url=_logged(source), known=len(known.keys))
        known.fault = fault


def _keys_in(body: bytes) -> tuple[tuple[VerifyingKey, ...], str]:
    """Return the keys in an answer, and the names of unusable ones; ValueError says what else it is."""
    try:
        text = forms.unwrapped(forms.text_of(body))
        if pem.blocks(text) and '"keys"' not in text:
            raise ValueError("the answer is PEM, not a JWK set; give such keys in JWTValidationPubKeys")
        document, _ = forms.document_in(text, max_values=untrusted_json.MAX_VALUES)
    except forms.WrongForm as exc:
        raise ValueError(f"the answer is not a JWK set: {exc.cause}; check JWKSURL") from None
    try:
        return keys_of_set(document), unusable_keys(document)
    except ValueError as exc:
        raise ValueError(f"the answer {exc}") from None


def _source(config: JWTConfig) -> Source:
    return config.jwks_url, config.jwks_ca_cert


def _logged(source: Source) -> str:
    """Return the URL without its query, which may be a secret."""
    return source[0].partition("?")[0]
