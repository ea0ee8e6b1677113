"""Valid and broken requests made from the served OpenAPI document, and checks of the answers.

Status, content type, headers and body of an answer must be in the document. A 5xx is always a fault.
"""

from __future__ import annotations

import random
import socket
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.core.failures import Failure, FailureGroup
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
]
TIMEOUT = 30.0  # seconds for one answer
SERVER_ERROR = 500
INCOMPLETE = 0.5  # seconds after which a mutated request counts as incomplete
# Replacements for bytes of a request
PIECES = (
    *(bytes((each,)) for each in b"\0\t\n\r \"%&'+,-./0:;<=?A[\\]{}\x7f\x80\xc3\xff"),
    b"",
    b"%00",
    b"%2e%2e%2f",
    b"%ff",
    b"\r\n",
    b"null",
    b"[[[[",
    b'{"a":',
    b"9" * 30,
    b"-1",
    b"1e999",
    b"\xf0\x9f\x98\x80",
    b"A" * 300,
    b"?index=1&wait=1ms",
)
WAIT = "1ms"  # of blocking queries

schemathesis.serializer.alias("application/pem-certificate-chain", "text/plain")


@dataclass(slots=True)
class Summary:
    """All answers, and a line for each fault."""

    answers: Counter[tuple[str, str, int]] = field(default_factory=Counter)  # by method, path and status
    faults: list[str] = field(default_factory=list)

    @property
    def requests(self) -> int:
        return self.answers.total()

    def table(self) -> str:
        """Return the number of answers for each operation and status."""
        lines = [
            f"{count:8}  {status}  {method} {path}" for (method, path, status), count in sorted(self.answers.items())
        ]
        return "\n".join([*lines, f"{self.requests:8}  requests, {len(self.faults)} faults"])


def fuzz(
    url: str,
    *,
    examples: int,
    number: int = 0,
    mutations: int = 0,
    progress: Callable[[str], None] = lambda _: None,
) -> Summary:
    """Send ``examples`` requests to each operation; equal numbers send equal requests.

    Each request is sent ``mutations`` more times with some changed bytes. Then only a 5xx is a fault.
    """
    summary = Summary()
    mutator = Mutator(url, random.Random(number), summary)
    with requests.Session() as session:
        document = session.get(f"{url}/openapi.json", timeout=TIMEOUT).json()
        for found in schemathesis.openapi.from_dict(document).get_all_operations():
            operation: Any = found.ok()  # type: ignore[union-attr]  # an invalid document fails here
            progress(f"{operation.method.upper()} {operation.path}")
            _fuzz_operation(
                operation, url, session, summary, mutator, examples=examples, number=number, mutations=mutations
            )
    return summary


class Mutator:
    """Sends requests with changed bytes, each on a new connection."""

    def __init__(self, url: str, chance: random.Random, summary: Summary) -> None:
        self._url, self._chance, self._summary = urlsplit(url), chance, summary

    def send(self, request: requests.PreparedRequest, path: str) -> None:
        """Send a request with one to four changes."""
        data = bytearray(_bytes_of(request))
        for _ in range(self._chance.randint(1, 4)):
            at = self._chance.randrange(len(data))
            piece = self._chance.choice(PIECES)
            data[at : at + self._chance.choice((0, 1, 1, 4))] = piece
        head, separator, body = bytes(data).partition(b"\r\n\r\n")
        try:
            status = self._exchanged(head + separator + body)
        except OSError:  # the server may close the connection without an answer
            return
        self._summary.answers["mutated", path, status] += 1
        if status >= SERVER_ERROR:
            self._summary.faults.append(f"{bytes(data)!r}: {status}")

    def _exchanged(self, data: bytes) -> int:
        """Send the bytes and return the status. TimeoutError: the request is incomplete."""
        with socket.create_connection(
            (str(self._url.hostname), self._url.port or 80), timeout=INCOMPLETE
        ) as connection:
            connection.sendall(data)
            head = b""
            while b"\r\n" not in head:
                more = connection.recv(65536)
                if not more:
                    raise ConnectionError("closed")
                head += more
        return int(head[9:12])


def _bytes_of(request: requests.PreparedRequest) -> bytes:
    """Return the request as bytes."""
    body: Any = request.body or b""
    body = body.encode() if isinstance(body, str) else bytes(body)
    lines = [f"{request.method} {request.path_url} HTTP/1.1", "Host: localhost"]
    headers: Mapping[str, Any] = request.headers
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("latin-1", "replace") + bytes(body)


def _fuzz_operation(
    operation: Any,
    url: str,
    session: requests.Session,
    summary: Summary,
    mutator: Mutator,
    *,
    examples: int,
    number: int,
    mutations: int,
) -> None:
    cases = st.one_of(
        operation.as_strategy(generation_mode=GenerationMode.POSITIVE),
        operation.as_strategy(generation_mode=GenerationMode.NEGATIVE),
    )

    @seed(number)
    @settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(cases)
    def send(case: Any) -> None:
        if case.query and "index" in case.query:
            case.query["wait"] = WAIT
        response = case.call(base_url=url, session=session, timeout=TIMEOUT)
        summary.answers[case.method, operation.path, response.status_code] += 1
        try:
            case.validate_response(response, checks=CHECKS)
        except (Failure, FailureGroup) as exc:
            faults = exc.exceptions if isinstance(exc, FailureGroup) else (exc,)
            summary.faults += [f"{case.as_curl_command()}: {response.status_code} {each}" for each in faults]
        for _ in range(mutations):
            mutator.send(response.request, operation.path)

    send()
