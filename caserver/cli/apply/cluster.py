"""The requests of ``apply`` and ``export``, and the condition that protects each write."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus
from typing import TYPE_CHECKING, Never

from caserver.cli.ca.consent import TRIAL_TIMEOUT, consent_query
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.health.holders import level_of
from caserver.server.state.stored.level_numbers import CAS_LEVEL, GRANTS_LEVEL

if TYPE_CHECKING:
    from caserver.common.answers.ca import Configuration
    from caserver.common.answers.login import BindingRuleAnswer


_READ = Action("read the cluster")


@dataclass(frozen=True)
class Stored[ValueT]:
    """An object as the cluster has it."""

    value: ValueT | None = None  # None: the cluster lacks it
    version: int = 0  # for the parameter cas; older servers send no checksums
    id: str = ""  # in its path, if that is not the name in the file


class Cluster:
    """The cluster that flags and environment name."""

    def __init__(self, parsed: Parsed, environ: Mapping[str, str]) -> None:
        """CommandFailed if the cluster is too old."""
        self._api = API(parsed, environ, read_timeout=TRIAL_TIMEOUT)  # any file may need a trial of ML-DSA
        self.consent = consent_query(parsed)
        headers = self._api.send(_READ, routes.GET_CA_ROOTS, query={"max_stale": "1ms"}).headers
        self.level = level_of(headers)
        self._datacenter: str | None = headers.get("X-Caserver-Datacenter")
        if self.level < GRANTS_LEVEL:
            raise CommandFailed(
                f"This command needs cluster level {GRANTS_LEVEL}. Upgrade all servers, and run: "
                + with_own_flags("caserver upgrade finish")
            )

    @cached_property
    def datacenter(self) -> str:
        """The name of the datacenter, which decides whether a policy is valid."""
        return self._datacenter or self.read(routes.GET_CA_STATUS)["Datacenter"]

    @cached_property
    def configuration(self) -> Configuration:
        """The configuration of the CA."""
        return self.read(routes.GET_CA_CONFIGURATION)

    @cached_property
    def binding_rules(self) -> list[BindingRuleAnswer]:
        """The rules of all auth methods. The plan shows and deletes the same ones."""
        return self.read(routes.GET_ACL_BINDING_RULES)

    def read[AnswerT](self, route: Endpoint[AnswerT, Never], query: Mapping[str, str] | None = None) -> AnswerT:
        """Return the answer to a read; CallFailed."""
        return self._api.ask(_READ, route, query=query)

    def read_if_there[AnswerT](self, route: Endpoint[AnswerT, Never]) -> AnswerT | None:
        """Like ``read``, but return None for a missing object."""
        try:
            return self.read(route)
        except CallFailed as exc:
            if status_of(exc) != HTTPStatus.NOT_FOUND:
                raise
            return None

    def send[AnswerT, BodyT](
        self, route: Endpoint[AnswerT, BodyT], body: BodyT | None = None, query: Mapping[str, str] | None = None
    ) -> AnswerT:
        """Send a write, or ask for its plan; CallFailed."""
        return self._api.ask(None, route, body=body, query=query)


@dataclass
class Guard[ValueT]:
    """Keeps the writes of one object from undoing a change that the plan has not shown."""

    cluster: Cluster
    seen: Stored[ValueT]  # by the plan, or in the answer to the latest write
    read: Callable[[], Stored[ValueT]]

    def condition(self) -> dict[str, str]:
        """Return the query of the next write. An older leader checks no condition, so read the object once more."""
        if self.cluster.level >= CAS_LEVEL:
            return {"cas": str(self.seen.version)}
        if self.read() != self.seen:
            raise CommandFailed("somebody has changed it since the plan")
        return {}
