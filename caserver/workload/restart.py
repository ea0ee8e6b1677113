"""Reads the identities for a restart from the files of the services and the state file, and writes that file.

The default state file is in a directory that services can see, and perhaps change. So it holds no keys and no roots.
"""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from caserver.client.leaf import Identities
from caserver.client.state_file import read_state, write_state
from caserver.environment import Clock, Workers, within
from caserver.workload.delivery import HANGS_AFTER
from caserver.workload.files import opened, read_identities
from caserver.workload.settings import Settings


def recall(settings: Settings, running: Identities) -> Identities:
    """Return the identities to start with; ``running`` are those before a reload."""
    saved = _kept(settings, read_state(settings.state_path))
    found = read_identities(settings.workloads, replace(running, trust=running.trust or saved.trust))
    if found.trust is None:
        return found
    # A full disk may have left either place behind.
    domain, has_dropped = found.trust.trust_domain, found.trust.has_dropped
    bundles = (each for each in (found.bundle, saved.bundle) if each and each.trust_domain == domain)
    return replace(
        found,
        bundle=next((each for each in bundles if not any(map(has_dropped, each.roots))), None),
        leaves={name: leaf for name, leaf in {**saved.leaves, **found.leaves}.items() if leaf.trust_domain == domain},
    )


async def recall_in_time(settings: Settings, running: Identities, clock: Clock, workers: Workers) -> Identities:
    """Like ``recall``, but a running agent goes on with its own identities if a disk hangs.

    A new process must wait: only the files name its CA.
    """
    reading = workers.run(recall, settings, running)
    if running.trust is None:
        return await reading
    try:
        return await within(clock, HANGS_AFTER, reading)
    except TimeoutError:
        return running


def remember(settings: Settings, identities: Identities) -> None:
    """Bring the state file up to date; OSError if that fails."""
    if identities.trust is not None:
        with opened(settings.state_path.parent) as directory:
            write_state(Path(f"/proc/self/fd/{directory}", settings.state_path.name), _kept(settings, identities))


def _kept(settings: Settings, identities: Identities) -> Identities:
    return identities if settings.state_file else Identities(trust=identities.trust)
