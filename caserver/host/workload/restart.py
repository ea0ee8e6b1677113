"""Reads the identities for a restart from the files of the services and the state file, and writes that file.

The default state file is in a directory that services can see, and perhaps change. So it holds no private keys, and
only the fingerprints of our roots. A file of another user is not read.
"""

from __future__ import annotations

from pathlib import Path

from caserver.client.leaf import Identities
from caserver.client.model.stored import Files, recalled
from caserver.client.state_file import read_state, write_state
from caserver.common.awaiting import within
from caserver.common.environment import Clock, Workers
from caserver.host.workload.delivery import HANGS_AFTER
from caserver.host.workload.files import is_unchanged, opened, read_files, read_foreign, written_revision
from caserver.host.workload.given import delete_unused
from caserver.host.workload.settings import Settings, Workload


def recall(settings: Settings, running: Identities) -> Identities:
    """Return the identities to start with; ``running`` are those before a reload. Delete keys of removed services."""
    delete_unused(settings)
    saved = _kept(settings, read_state(settings.state_path))
    return recalled(running, saved, {each.service: _files(each) for each in settings.workloads})


def _files(workload: Workload) -> Files | None:
    found, foreign = read_files(workload), read_foreign(workload)
    return found and Files(*found, is_unchanged(workload, *found, foreign), written_revision(workload), foreign)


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


def remember(settings: Settings, identities: Identities) -> bool:
    """Bring the state file up to date, and return whether it has changed; OSError if that fails."""
    if identities.trust is None:
        return False
    with opened(settings.state_path.parent) as directory:
        return write_state(Path(f"/proc/self/fd/{directory}", settings.state_path.name), _kept(settings, identities))


def _kept(settings: Settings, identities: Identities) -> Identities:
    return identities if settings.state_file else Identities(trust=identities.trust, bundles=identities.bundles)
