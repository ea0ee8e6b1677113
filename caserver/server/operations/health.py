"""The request for the problems of one server."""

from __future__ import annotations

from caserver.server.operations.request import PEER_TIMEOUT, Answer, Request, Writes, operation


class ProblemsRead(Answer, frozen=True):
    """Code and reason of each problem that ``/v1/status/ready`` of one server shows."""

    problems: tuple[tuple[str, str], ...]
    seals_secret: bool | None = None  # it has the setting cluster_secret_seal; None: unknown


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=4)
class ReadProblems(Request[ProblemsRead], frozen=True):
    """Read the problems of a server."""
