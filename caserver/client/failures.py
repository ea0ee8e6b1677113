"""The exceptions of the client. Each has a message for people, and a code with values for programs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from caserver.common.former_sentences.errors import code_of_answer
from caserver.common.text.fields import Secret
from caserver.errors import ErrorCode, known_code

# The address replaces that of the environment, where the same failure would follow.
PRINT_CA = "with tls.auto, `caserver cluster https-ca -http-addr=http://127.0.0.1:8500` on a server prints it (8500 is ports.http)"
NOT_PLAIN = "is this a plain HTTP address? For HTTPS use https://host:port. If it is a tunnel, check that its server runs, and open it again"
# With TLS 1.3, a server refuses a client certificate only after the client has finished its handshake.
HUNG_UP = (
    "if each request ends so, the server may demand a client certificate (verify_incoming): give -client-cert and "
    "-client-key, or remove that setting"
)


class ConnectionCode(StrEnum):
    """Why there was no answer."""

    REFUSED = "ConnectionRefused"  # nothing listens at the address
    CONNECT_TIMEOUT = "ConnectTimeout"
    UNKNOWN_HOST = "UnknownHostName"
    UNREACHABLE = "Unreachable"  # any other failure to connect, such as a missing socket
    UNTRUSTED_CERTIFICATE = "UntrustedCertificate"
    NOT_TLS = "NotTLS"  # the port speaks something else
    HANDSHAKE_FAILED = "HandshakeFailed"
    ANSWER_TIMEOUT = "AnswerTimeout"  # the server may have received the request
    NO_ANSWER = "NoAnswer"  # likewise; the connection has ended


class ClientError(Exception):
    """A call failed. The message is that of Consul's client; ``remedy`` says what to try, or is empty."""

    code: ErrorCode | ConnectionCode = ErrorCode.OTHER

    def __init__(self, message: str, remedy: str = "") -> None:
        super().__init__(message)
        self.remedy = remedy
        self.values: Mapping[str, str] = {}


class UnexpectedResponse(ClientError):
    """The server answered with another status than 200."""

    code: ErrorCode

    def __init__(
        self,
        status: int,
        text: str,
        retry_after: float | None = None,
        *,
        code: str = "",
        values: Mapping[str, str] | None = None,
    ) -> None:
        """Without a known ``code`` and its ``values``, both are derived from the status and the text."""
        super().__init__(f"Unexpected response code: {status} ({text})")
        self.status = status
        self.text = text
        self.retry_after = retry_after  # seconds; None if the server does not say
        self.values = values or {}
        if known := known_code(code, self.values):
            self.code = known
        else:
            self.code, self.values = code_of_answer(status, text)
        self._date: int | None = None  # epoch seconds, by the clock of the server
        self._is_verified = False  # TLS has verified the server

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.status, self.text), vars(self)


class ConnectionFailed(ClientError):
    """There was no answer. A client gives the values ``address`` (a URL) and ``reason``, and for a Unix socket ``socket``."""

    code: ConnectionCode

    def __init__(
        self,
        message: str,
        remedy: str = "",
        *,
        code: ConnectionCode = ConnectionCode.NO_ANSWER,
        values: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(message, remedy)
        self.code = code
        self.values = values or {}


class NotConnected(ConnectionFailed):
    """There was no connection, so the request was not sent.

    The value ``proxy`` is "failed" if a proxy was tried, too, and "unset" if the server is remote and no proxy is set. The value
    ``stage`` is "handshake" if the port was open but silent, and "local" if this machine could not even try.
    """


def with_lost_token(error: UnexpectedResponse, sent: Secret | None) -> UnexpectedResponse:
    """Add the remedy, and the value ``token``, for a server that has seen no token, although the request had one."""
    if error.code is ErrorCode.TOKEN_REQUIRED and sent is not None and sent.reveal().strip() not in {"", "anonymous"}:
        error.remedy = (
            "let the proxy in front of the server pass the header X-Consul-Token, or use the address of a server"
        )
        error.values = {**error.values, "token": "sent"}
    return error


def decoded_json(body: bytes | str) -> Any:
    """Return the JSON of an answer; ClientError if it has none."""
    try:
        return json.loads(body)
    except ValueError as exc:
        raise ClientError("the answer is not JSON", "is this the address of a caserver or Consul agent?") from exc
