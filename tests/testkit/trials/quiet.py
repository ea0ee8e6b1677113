"""The wait between two steps of a story, or between two tests that share a site.

Never call it inside a procedure of a guide, because the reader has no such wait. Check the result of a step before it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from http import HTTPStatus

from caserver.pki.effect_report import PATIENT
from caserver.server.holders.reasons import Reason
from tests.testkit.processes.cluster import SLOW_POLL, Cluster, Node, NotInTime, wait_for

_IN_PROGRESS = {Reason.MOVING, *PATIENT}
_INHERITED = "older than a restore"  # such a cleanup is left to the operator


def wait_until_quiet(cluster: Cluster, token: str = "", check: Callable[[], object] = lambda: None) -> None:
    """Wait until no revocation, cleanup, order or reload is open. Meanwhile, ``check`` may raise a failure of the traffic.

    It does not wait for a holder that fails or is away, so that the next step still meets that fault.
    """
    found = list[str]()

    def is_quiet() -> bool | None:
        check()
        found[:] = _open_work(cluster.leader(), token)
        return not found or None

    try:
        wait_for("a quiet site", is_quiet, poll=SLOW_POLL)
    except NotInTime as exc:
        raise NotInTime(f"{exc}: {', '.join(found)}") from None


def _open_work(leader: Node, token: str) -> Iterator[str]:
    """Name the open work. Each kind can cause the later ones, so it is read before them."""
    revocation = leader.get("/v1/connect/ca/revocation", token=token)
    if revocation.status != HTTPStatus.NOT_FOUND and (roots := revocation.json()["RootIDs"]):
        yield f"the revocation of {roots}"
    for holder in leader.get("/v1/connect/ca/holders", token=token).json()["Holders"]:
        if holder["Reason"] in _IN_PROGRESS and holder["Presence"] != "away":
            yield f"{holder['Service']} of {holder['Holder']} ({holder['Reason']})"
    for cleanup in leader.get("/v1/connect/ca/cleanup", token=token).json()["Cleanups"]:
        if cleanup["Left"] and _INHERITED not in cleanup["Reason"]:
            yield f"the cleanup of {cleanup['Left']} ({cleanup['Reason']})"
