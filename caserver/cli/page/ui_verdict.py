"""Judges for the page of ``caserver ui`` if the servers run release 0.4.0 or older, which cannot judge."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus

from caserver.cli.ca.checkup import Checkup
from caserver.cli.calls.api import API, CallFailed
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Phrase
from caserver.client import Answer, Client, ClientError
from caserver.client.refusals import is_unknown_token
from caserver.pki.checks import as_documents


class _RemembersRefusals(API):
    """An API that repeats no refused request. Otherwise an open page would fill the audit trail with refusals."""

    def __init__(self, api: API, reader: Client) -> None:
        vars(self).update(vars(api), client=reader)
        self._refusals: dict[str, ClientError] = {}  # by path

    def send[BodyT](
        self,
        failure: Phrase | None,
        route: Endpoint[object, BodyT],
        *,
        query: Mapping[str, str] | None = None,
        body: BodyT | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        if refusal := self._refusals.get(route.path):
            raise CallFailed(failure, refusal, self) from refusal
        try:
            return super().send(failure, route, query=query, body=body, idempotency_key=idempotency_key)
        except CallFailed as exc:
            if status_of(exc) == HTTPStatus.FORBIDDEN and not is_unknown_token(exc.cause):
                self._refusals[route.path] = exc.cause
            raise


class PageVerdict:
    """The verdict for one run of the command."""

    def __init__(self, api: API, reader: Client) -> None:
        """``reader`` is the client of the page, so that the checks go to the same server."""
        self._api = _RemembersRefusals(api, reader)

    def read(self) -> object:
        """Return what ``/v1/operator/checks`` would answer; CommandFailed if no server answers."""
        checkup = Checkup(self._api)
        judgement = checkup.as_verdict(checkup.judge())
        judgement = judgement._replace(checks=[check for check in judgement.checks if check is not checkup.clock])
        return {
            "Verdict": judgement.word,
            "Headline": judgement.headline,
            "Findings": as_documents(judgement.findings),
            "NotChecked": judgement.not_checked,
        }
