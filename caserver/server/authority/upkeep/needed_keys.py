"""Asks the servers whether their newest automatic backups still need a key in a device."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from caserver.errors import CaserverError
from caserver.server.operations.cluster import BackupsRead
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState

Answers = Mapping[str, BackupsRead | None]  # by server; None: it did not answer
AskBackups = Callable[[str], Awaitable[BackupsRead]]  # gets the name of a server, which may be this one


async def backups_of_servers(log: Log, ask: AskBackups) -> Answers:
    """Return the answer of every server."""
    leadership = log.leadership

    async def answer(name: str) -> BackupsRead | None:
        try:
            return await ask(name) if leadership.peers.get(name, True) else None
        except CaserverError:
            return None

    names = sorted({leadership.node, *leadership.peers})
    return dict(zip(names, await asyncio.gather(*map(answer, names)), strict=True))


def why_needed(state: CAState, label: str, answers: Answers) -> str:
    """Return why a released key must stay; empty if it may go. Without it, the newest backup could restore no CA.

    Operators copy the backups of any one server, so each server that answers must have a backup with the successor. A server
    that does not answer may be the only one with backups, so it counts until another server has such a backup.
    """
    if state.active_root is None:  # nothing is backed up yet
        return ""
    behind = [name for name, each in answers.items() if each and _is_behind(each, label, state.ca_epoch)]
    if behind:
        return f"{', '.join(behind)} must first write a backup that names its successor"
    silent = [name for name, each in answers.items() if each is None]
    if silent and not any(each and each.newest for each in answers.values()):
        return f"{', '.join(silent)} must first answer, and may have the only backups"
    return ""


def _is_behind(answer: BackupsRead, label: str, ca_epoch: int) -> bool:
    if answer.newest:
        return answer.newest.ca_epoch < ca_epoch or label in answer.newest.keys
    return any(code == "BackupOverdue" for code, _ in answer.problems)  # below level 4, other servers say no more
