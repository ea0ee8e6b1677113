"""Answers of a Vault server."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any

import msgspec

from caserver.common.text.forms import is_page

MOUNTS_PATH = "sys/internal/ui/mounts"  # the engines that the caller may use; it needs no permission and no token
_ERRORS_MAX = 400  # characters, enough for the longest DNS name; the page of a proxy can be long
# Vault reports these with status 500.
_NOT_FOUND = ("no default issuer", "unable to find pki issuer")


class Position(msgspec.Struct, frozen=True):
    """How far a server of OpenBao has applied the writes of its cluster: the header ``X-Vault-Index``, before Base64."""

    cluster: str
    value: str


@dataclass(frozen=True, slots=True)
class Answer:
    """Answer to one request."""

    status: int
    data: Mapping[str, Any] = field(default_factory=dict, repr=False)
    auth: Mapping[str, Any] = field(default_factory=dict, repr=False)  # of a login or renewal
    text: str = field(default="", repr=False)  # the body, if it is not JSON
    errors: str = ""  # of a refusal, in the words of the server
    invalid_token: bool = False  # it was denied, and so is the lookup of the token itself
    cluster: str = ""  # the ID of an OpenBao cluster with standbys that answer by themselves
    is_foreign: bool = False  # a web page, or an error without Vault's JSON

    @property
    def ok(self) -> bool:
        """Whether the request succeeded."""
        return self.status < HTTPStatus.BAD_REQUEST

    @property
    def denied(self) -> bool:
        """Whether the token is invalid or lacks the permission."""
        return self.status == HTTPStatus.FORBIDDEN

    @property
    def failed(self) -> bool:
        """Whether the server itself failed."""
        return self.status >= HTTPStatus.INTERNAL_SERVER_ERROR

    @property
    def is_sealed(self) -> bool:
        """Whether Vault itself says that it is sealed, and so has done nothing."""
        return self.status == HTTPStatus.SERVICE_UNAVAILABLE and self.says("vault is sealed")

    @property
    def reason(self) -> str:
        """Why the request was refused."""
        return self.errors or f"status {self.status}; see the log of the Vault server"

    def says(self, phrase: str) -> bool:
        """Whether the server refused the request with this phrase, in lower case."""
        return phrase in self.errors.lower()


def is_redirect(status: int) -> bool:
    """Whether the status is 3xx."""
    return HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST


def parse_answer(status: int, content_type: str, body: bytes, index: str = "") -> Answer:
    """Parse the body of an answer and its header ``X-Vault-Index``; anything else than a JSON object is text."""
    text = body.decode("utf-8", "replace")
    content = None
    if content_type.startswith("application/json"):
        try:
            content = json.loads(text)
        except ValueError, RecursionError:
            content = None
    document = content if isinstance(content, dict) else {}
    data = _mapping(document.get("data", document))  # sys/health has no envelope
    if status >= HTTPStatus.BAD_REQUEST:
        errors = document.get("errors")
        said = " ".join((" ".join(map(str, errors)) if isinstance(errors, list) else text).split())[:_ERRORS_MAX]
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR and any(phrase in said.lower() for phrase in _NOT_FOUND):
            status = HTTPStatus.NOT_FOUND
        is_own = isinstance(errors, list) or bool(document.keys() & {"sealed", "request_id"})
        return Answer(status, data=data, errors=said, is_foreign=not is_own)
    return Answer(
        status,
        data=data,
        auth=_mapping(document.get("auth")),
        text="" if document else text,
        cluster=_cluster_of(index),
        is_foreign=is_page(text),
    )


def _cluster_of(index: str) -> str:
    try:
        position = msgspec.json.decode(base64.b64decode(index), type=Position)
    except ValueError, RecursionError, msgspec.DecodeError:
        return ""
    return position.cluster if position.value.isdecimal() else ""


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}
