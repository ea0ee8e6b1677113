"""Asks for the cluster level, so that a command refuses a newer feature before anything changes."""

from __future__ import annotations

from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.failures import Phrase
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.health.holders import FINISHING_LEVEL, level_of


def cluster_level(api: API, failure: Phrase) -> int:
    """Ask for the cluster level; 0 if the server is too old to tell."""
    # A follower first catches up with the leader. A default read would also wait for the first root.
    return level_of(api.send(failure, routes.GET_CA_ROOTS, query={"max_stale": "1ms"}).headers)


def require_level(level: int, feature: str) -> None:
    """Raise CommandFailed unless the cluster can store holds, skips and dismissals."""
    if level < FINISHING_LEVEL:
        raise CommandFailed(
            f"{feature} needs cluster level {FINISHING_LEVEL}, but this cluster has {f'level {level}' if level else 'a lower level'}. "
            f"Nothing has changed.\nUpgrade all servers to release 0.5.0, and run: {with_own_flags('caserver upgrade finish')}"
        )
