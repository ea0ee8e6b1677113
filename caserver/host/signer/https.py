"""The way to a real API server: HTTPS with the token of a service account."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from email.utils import parsedate_to_datetime
from http import HTTPStatus

import aiohttp
import msgspec
from aiohttp.http import HttpProcessingError

from caserver.common.environment import Clock, release
from caserver.common.text.given_jwt import read_jwt
from caserver.common.text.text_files import Unreadable, read_text
from caserver.host.signer.api import JSON, KubernetesError
from caserver.host.signer.objects import Failure
from caserver.host.signer.settings import APIServer
from caserver.pki.tls import backend_context

_CALLS_MAX = 16  # at once
_PATCH = "application/merge-patch+json"
_ANSWER_TIME = 10.0  # seconds, after a connection is free
_LINE_MAX = 2 << 20  # bytes; etcd stores no larger object
_SHOWN_MAX = 400  # characters of an error


class HTTPS:
    """A ``Transport``. Kubernetes replaces the files of token and CA, so each call reads them."""

    def __init__(self, endpoint: APIServer, clock: Clock) -> None:
        self._endpoint, self._clock = endpoint, clock
        self._tls: tuple[str, ssl.SSLContext] | None = None  # with the content of the file
        self._ahead = clock.now().timestamp() - clock.monotonic()
        self._calls = asyncio.Semaphore(_CALLS_MAX)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),  # each watch keeps a connection
            headers={"User-Agent": f"caserver/{release()}"},
            read_bufsize=_LINE_MAX // 2,
        )

    async def call(self, method: str, path: str, query: Mapping[str, str], body: bytes | None, accept: str) -> bytes:
        """Return the body of the answer."""
        timeout = aiohttp.ClientTimeout(3 * _ANSWER_TIME, sock_connect=_ANSWER_TIME, sock_read=_ANSWER_TIME)
        async with self._calls, self._answer(method, path, query, body, accept, timeout) as answer:
            return await answer.read()

    @asynccontextmanager
    async def stream(self, path: str, query: Mapping[str, str], seconds: float) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open a watch."""
        timeout = aiohttp.ClientTimeout(seconds, sock_connect=_ANSWER_TIME)
        async with self._answer("GET", path, query, None, JSON, timeout) as answer:
            yield aiter(answer.content)

    def time(self) -> float:
        """Return the epoch seconds of the API server."""
        return self._clock.monotonic() + self._ahead

    async def close(self) -> None:
        """Close all connections."""
        await self._session.close()

    @asynccontextmanager
    async def _answer(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: bytes | None,
        accept: str,
        limits: aiohttp.ClientTimeout,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        token, tls = self._credentials()
        try:
            async with self._session.request(
                method,
                self._endpoint.address + path,
                params=query,
                data=body,
                headers={
                    "Authorization": f"Bearer {token}",
                    "Accept": accept,
                    "Content-Type": _PATCH if method == "PATCH" else JSON,
                },
                ssl=tls,
                timeout=limits,
                allow_redirects=False,
            ) as answer:
                with suppress(ValueError):
                    self._ahead = (
                        parsedate_to_datetime(answer.headers.get("Date", "")).timestamp() - self._clock.monotonic()
                    )
                if answer.status >= HTTPStatus.MULTIPLE_CHOICES:
                    raise KubernetesError(
                        f"Kubernetes answers {answer.status}: {await _message(answer)}", answer.status
                    )
                yield answer
        except (aiohttp.ClientError, HttpProcessingError, TimeoutError, ValueError) as exc:  # the last: a long line
            reason = "no answer in time" if isinstance(exc, TimeoutError) else str(exc) or type(exc).__name__
            raise KubernetesError(f"cannot use Kubernetes at {self._endpoint.address}: {reason}") from exc

    def _credentials(self) -> tuple[str, ssl.SSLContext]:
        try:
            token = read_jwt(read_text(self._endpoint.token_file), "token_file", is_foreign=True).token
            authorities = read_text(self._endpoint.ca_file)
            if self._tls is None or self._tls[0] != authorities:
                self._tls = authorities, backend_context(ca_pems=[authorities])
        except Unreadable as exc:
            raise KubernetesError(
                f"{exc.problem}; mount the service account, or set the files in `kubernetes`"
            ) from exc
        except (ssl.SSLError, ValueError) as exc:
            raise KubernetesError(f"{self._endpoint.ca_file} has no certificates in PEM: {exc}") from exc
        if not (token.isascii() and token.isprintable()):
            raise KubernetesError(f"{self._endpoint.token_file} has no token: it must be one line of ASCII")
        return token, self._tls[1]


async def _message(answer: aiohttp.ClientResponse) -> str:
    data = await answer.read()
    try:
        return msgspec.json.decode(data, type=Failure).message[:_SHOWN_MAX]
    except ValueError:
        return data[:_SHOWN_MAX].decode(errors="replace").strip()
