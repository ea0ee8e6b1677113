"""The requests of ``caserver status``. The verdict comes from the servers; anything that could not be read is unknown."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

from caserver.cli.ca.checkup import Checkup
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.flags import CommandFailed
from caserver.health.facts import Gap

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import CAStatus

EXIT_CODES = {"healthy": 0, "warning": 0, "problem": 1, "unknown": 2}


class Verdict:
    """The state of the CA at one moment."""

    def __init__(self, api: API, status: CAStatus | None = None) -> None:
        """Ask the servers; CommandFailed if none answers. ``status`` saves a request."""
        checkup = Checkup(api)
        self._unread: dict[str, Gap] = {}
        # Before the verdict, because this request renews an outdated count of the holders.
        self.status = status or self._read_status(api)
        judgement = checkup.judge()
        self.facts = checkup.facts
        self.refusal = checkup.refusal
        self.partners = self._read_partners(api) if checkup.partners is None else checkup.partners
        self.judgement = checkup.as_verdict(judgement._replace(unread={**judgement.unread, **self._unread}))

    def _read_status(self, api: API) -> CAStatus | None:
        try:
            return api.ask(None, routes.GET_CA_STATUS, query={"stale": ""})
        except CommandFailed as exc:
            self._unread["the roots and services"] = Gap(str(exc))
            return None

    def _read_partners(self, api: API) -> list[str] | None:
        try:
            answer = api.ask(None, routes.GET_CA_PARTNERS, query={"stale": ""})
        except CommandFailed as exc:
            if status_of(exc) == HTTPStatus.NOT_FOUND:  # an older release has none
                return []
            self._unread["the partners"] = Gap(str(exc))
            return None
        return [partner["TrustDomain"] for partner in answer["Partners"]]
