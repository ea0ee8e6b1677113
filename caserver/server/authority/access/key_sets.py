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
from caserver.server.authority.download import fetch
from caserver.server.raft.ports import Leadership
from caserver.server.state.log import Log
from caserver.server.state.stored.login import AuthMethod, JWTConfig
from caserver.server.state.stored.model import CAState

REFRESH = 300.0  # seconds between two regular fetches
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
            sources = {_source(each.config) for each in methods.values() if each.config.jwks_url}
            self._known = {source: self._known.get(source) or _Known() for source in sources}
            due = [each for each in self._known.items() if self._age(each[1]) >= REFRESH]
            await asyncio.gather(*(self._refreshed(*each) for each in due))
            pause = min((REFRESH - self._age(each) for each in self._known.values()), default=REFRESH)
            await first(self._clock.sleep(pause), self._log.changed(_methods, methods))

    def keys(self, config: JWTConfig) -> tuple[VerifyingKey, ...]:
        """Return the latest keys of a configuration."""
        known = self._known.get(_source(config))
        return () if known is None else known.keys

    def fault(self, config: JWTConfig) -> str:
        """Return why the latest fetch for a configuration has failed; empty if it has not."""
        known = self._known.get(_source(config))
        return "" if known is None else known.fault

    async def look_for(self, config: JWTConfig, key_id: str) -> None:
        """Wait a moment for new keys if none has this ID."""
        source = _source(config)
        known = self._known.setdefault(source, _Known())
        is_known = any(key_id in {"", each.id} for each in known.keys)
        if not is_known and (known.fetching is not None or self._age(known) >= PAUSE):
            await wait_at_most(self._clock, LOGIN_WAIT, self._refreshed(source, known))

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
            (known.keys, unusable), fault = _keys_in(body), ""
            if unusable not in ("", known.unusable):
                _log.warning("keys of an auth method are left out", url=source[0], keys=unusable, usable=USABLE_KEYS)
            known.unusable = unusable
        except (OSError, ValueError) as exc:
            fault = str(exc) or type(exc).__name__
        finally:
            known.fetched_at, known.fetching = self._clock.monotonic(), None
        if fault and not known.fault:
            _log.warning("keys of an auth method were not fetched", url=source[0], error=fault, known=len(known.keys))
        elif known.fault and not fault:
            _log.info("keys of an auth method are fetched again", url=source[0], known=len(known.keys))
        known.fault = fault


def _keys_in(body: bytes) -> tuple[tuple[VerifyingKey, ...], str]:
    """Return the keys in an answer, and the names of unusable ones; ValueError says what else it is."""
    try:
        text = forms.unwrapped(forms.text_of(body))
        if pem.blocks(text) and '"keys"' not in text:
            raise ValueError("is not a JWK set, but has PEM; give public keys and certificates in JWTValidationPubKeys")
        document, _ = forms.document_in(text, max_values=untrusted_json.MAX_VALUES)
    except forms.WrongForm as exc:
        raise ValueError(f"is not a JWK set: {exc.cause}; check JWKSURL") from None
    return keys_of_set(document), unusable_keys(document)


def _source(config: JWTConfig) -> Source:
    return config.jwks_url, config.jwks_ca_cert
