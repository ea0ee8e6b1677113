"""``caserver.cli.api`` of the releases, for programs that import it. An action is a text, and a route is a path."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import BinaryIO

from caserver.cli.calls import api
from caserver.cli.frame.failures import Phrase, worded
from caserver.cli.frame.flags import Parsed
from caserver.cli.released.printer import FrozenPrinter
from caserver.cli.wording.printer import printing_with
from caserver.cli.wording.references import resolved
from caserver.client.authorities import Authorities
from caserver.client.client import Answer, ClientError, ClientSettings
from caserver.commands import FILES_FIRST


def described(exc: ClientError, failure: Phrase | str | None = "") -> str:
    """Return the released message of a failed call, with its remedy on a second line."""
    with printing_with(FrozenPrinter({})):
        return resolved(worded(exc, _as_phrase(failure)))


def _as_phrase(failure: Phrase | str | None) -> Phrase | None:
    return Phrase("{text}", text=failure) if failure else None


class _FrozenFailure(api.CallFailed):
    @property
    def message(self) -> str:
        return described(self.cause, self.action)


class API(api.API):
    """Chooses its token and words its failures as a released spelling does, but needs no dispatcher."""

    def __init__(
        self,
        parsed: Parsed,
        environ: Mapping[str, str],
        *,
        with_token: bool = True,
        cas_of: Callable[[ClientSettings], tuple[str, ...]] = lambda _: (),
        read_timeout: float = 0,
        one_server: bool = False,
    ) -> None:
        parsed = replace(parsed, token_variables=FILES_FIRST)
        with printing_with(FrozenPrinter(environ)):
            super().__init__(
                parsed, environ, with_token=with_token, cas_of=cas_of, read_timeout=read_timeout, one_server=one_server
            )

    def call(
        self,
        failure: Phrase | str | None,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | BinaryIO | None = None,
        into: BinaryIO | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Send one request; CallFailed with ``failure`` in front if it does not succeed."""
        try:
            return super().call(None, method, path, query=query, body=body, into=into, idempotency_key=idempotency_key)
        except api.CallFailed as exc:
            raise _FrozenFailure(_as_phrase(failure), exc.cause, self) from exc.cause

    def get(self, failure: str, path: str, **query: str) -> object:
        """Return the JSON answer to a GET request."""
        return self.call(failure, "GET", path, query=query).json()


def following(parsed: Parsed, environ: Mapping[str, str]) -> API:
    """Like ``cluster.keyring.following``."""
    return API(parsed, environ, cas_of=Authorities().of_server)


def token_file(parsed: Parsed, environ: Mapping[str, str]) -> str:
    """Return the file from which ``API`` takes its token, if one applies."""
    return api.token_file(replace(parsed, token_variables=FILES_FIRST), environ)
