"""Runs the checks of ``caserver status`` for the page of ``caserver ui``."""

from __future__ import annotations

from copy import copy
from http import HTTPStatus
from typing import Any, cast

from caserver.cli.api import API
from caserver.cli.ca.verdict import Verdict
from caserver.client import Answer, Client, UnexpectedResponse
from caserver.client.refusals import is_unknown_token


class _RemembersRefusals:
    """A client that repeats no refused request. Otherwise an open page would fill the audit trail with refusals."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._refusals: dict[str, str] = {}  # by path

    def call(self, method: str, path: str, **options: Any) -> Answer:
        if path in self._refusals:
            raise UnexpectedResponse(HTTPStatus.FORBIDDEN.value, self._refusals[path])
        try:
            return self._client.call(method, path, **options)
        except UnexpectedResponse as exc:
            if exc.status == HTTPStatus.FORBIDDEN and not is_unknown_token(exc):
                self._refusals[path] = exc.text
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)


class PageVerdict:
    """The verdict for one run of the command."""

    def __init__(self, api: API, reader: Client) -> None:
        """``reader`` is the client of the page, so that the checks go to the same server."""
        self._api = copy(api)
        self._api.client = cast("Any", _RemembersRefusals(reader))

    def read(self) -> object:
        """Run all checks; CommandFailed if no server answers."""
        verdict = Verdict(self._api)
        document = verdict.document()
        return {"Headline": verdict.headline, **{name: document[name] for name in ("Verdict", "Checks", "Next")}}
