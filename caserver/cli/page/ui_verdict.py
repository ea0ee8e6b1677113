"""Judges for the page of ``caserver ui`` if the servers run release 0.4.0 or older, which cannot judge."""

from __future__ import annotations

from copy import copy
from http import HTTPStatus
from typing import Any, cast

from caserver.cli.ca.checkup import Checkup
from caserver.cli.calls.api import API
from caserver.client import Answer, Client, UnexpectedResponse
from caserver.client.refusals import is_unknown_token
from caserver.pki.checks import as_documents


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
        """Return what ``/v1/operator/checks`` would answer; CommandFailed if no server answers."""
        checkup = Checkup(self._api)
        judgement = checkup.judge()
        checks = [check for check in judgement.checks if check not in (checkup.clock, checkup.refusal)]
        unread = {"the CA": checkup.refusal.result} if checkup.refusal else judgement.unread
        judgement = judgement._replace(checks=checks, unread=unread)
        return {
            "Verdict": judgement.word,
            "Headline": judgement.headline,
            "Findings": as_documents(judgement.findings),
            "NotChecked": [{"Subject": subject, "Reason": reason} for subject, reason in unread.items()],
        }
