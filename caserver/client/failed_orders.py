"""Remembers how the last order of each service has failed, because its report depends on that. Times are monotonic."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from http import HTTPStatus
from typing import NamedTuple

from caserver.client.client import ClientError, UnexpectedResponse
from caserver.client.refusals import is_unknown_token

BUSY_FOR = 60.0  # seconds for which a busy server may put orders off, before the service counts as failing


class Cause(NamedTuple):
    """Why an order has brought no leaf."""

    status: int = 0  # 0 if the servers have not refused the order
    is_of_service: bool = False  # otherwise the whole order has failed, as by a login or by a setting of the server


class _Failure(NamedTuple):
    cause: Cause
    since: float  # of the first failure in a row


class FailedOrders:
    """The services whose last order has brought no leaf."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}

    def add(self, service: str, cause: Cause, now: float) -> None:
        """Note a failed order."""
        known = self._failures.get(service)
        self._failures[service] = _Failure(cause, known.since if known else now)

    def remove(self, services: Iterable[str]) -> None:
        """Note that these services have got their leaves."""
        for service in services:
            self._failures.pop(service, None)

    @property
    def forbidden(self) -> Collection[str]:
        """The services whose order was refused with 403."""
        return {service for service, failure in self._failures.items() if failure.cause.status == HTTPStatus.FORBIDDEN}

    def advice(self, service: str) -> str:
        """Return words to append to the problem of a service in the log. The refusal of a whole order has its own cause."""
        is_forbidden = service in self.forbidden and self._failures[service].cause.is_of_service
        return "; if the name is mistyped, correct it; otherwise run: caserver doctor" if is_forbidden else ""

    def put_off(self, now: float) -> Collection[str]:
        """Return the services that only wait for a busy server.

        If they reported that as a failure, each refusal would cost the servers a report, a log entry and a census.
        """
        return {
            service
            for service, failure in self._failures.items()
            if failure.cause.status == HTTPStatus.TOO_MANY_REQUESTS and now < failure.since + BUSY_FOR
        }


def cause_of(error: ClientError) -> Cause:
    """Return the cause for ``add`` if a whole order has failed. An unknown token says nothing about permissions."""
    return Cause(error.status if isinstance(error, UnexpectedResponse) and not is_unknown_token(error) else 0)
