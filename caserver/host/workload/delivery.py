"""Bring new identities to the services: write their files, and run their commands afterwards.

While ``exec_roots`` waits or fails, a new leaf still gets ``exec``. For the first files in a directory, the commands run
without their spread. A pending command survives a restart of the agent.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from math import inf
from pathlib import Path

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.effect import Chain, Roots
from caserver.client.leaf import Foreign, Identities, Leaf, TrustBundle
from caserver.client.model.answer import fingerprint
from caserver.client.reports import SOON
from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.text.text_files import Unreadable
from caserver.common.text.times import format_time
from caserver.host.workload.attestation import Source
from caserver.host.workload.commands import Command, Commands
from caserver.host.workload.files import (
    are_written,
    is_applied,
    keystore_password,
    read_files,
    read_foreign,
    remove_versions,
    roots_change,
    set_applied,
    write_files,
    written_version,
)
from caserver.host.workload.occupancy import OWN_DIRECTORY, Occupancy, other_service
from caserver.host.workload.settings import Workload
from caserver.host.workload.turns import until_exec, until_exec_roots

CHECK = 5.0  # seconds between two comparisons of the files with the identities
HANGS_AFTER = 10.0  # seconds
_HANGS = f"the disk has not answered for {HANGS_AFTER:g} seconds"
_READ_TIME = 10.0  # seconds that a program has to read a version of the files, after a newer one has replaced it
_LEAF_TIME = 1.0  # seconds that a command waits for the successor of a rejected leaf; a second run must wait longer
_ORDER_TIME = 2.0  # seconds that a command waits for a leaf that is due, from its order

_log = structlog.get_logger("caserver.workload")


class Held(Struct, frozen=True):
    """The identity that a service finds in its files, or at its socket if it has no files."""

    leaf: Leaf | None = None
    bundle: TrustBundle | None = None  # None unless the agent has delivered it
    is_sound: bool = False  # the roots accept the leaf, and none of them is withdrawn
    error: str = ""  # why the files are not as they should be
    foreign: Foreign = ()

    @property
    def roots(self) -> tuple[TrustBundle | None, Foreign]:
        """The roots of all trust domains."""
        return self.bundle, self.foreign


class Content(Struct, frozen=True):
    """A chain and a trust bundle; None where they are unknown."""

    chain: Chain | None = None
    roots: Roots | None = None


class Delivery:
    """Keeps the files of all services equal to their identities."""

    def __init__(
        self,
        source: Source,
        commands: Commands,
        *,
        clock: Clock,
        workers: Workers,
        next_leaf_in: Callable[[Leaf], float] = lambda _: inf,
        is_foreign: Callable[[str], bool] = lambda _: False,
        on_change: Callable[[], object] = lambda: None,
    ) -> None:
        """``next_leaf_in`` returns the seconds until the order of the successor of a leaf."""
        # May be changed at any time; a new version of the identities must follow.
        self.workloads: Sequence[Workload] = ()
        self.outdated: Collection[Leaf] = ()  # leaves that do not count as the newest
        self.complete = asyncio.Event()  # every service has the newest leaf
        self.settled = asyncio.Event()  # the same, but for those that are refused, or are foreign
        self.repairs = 0  # how often it has replaced files that something else had changed
        self._source = source
        self._commands = commands
        self._clock, self._workers = clock, workers
        self._next_leaf_in, self._is_foreign, self._on_change = next_leaf_in, is_foreign, on_change
        self._held: dict[Workload, Held] = {}
        self._written: dict[str, Content] = {}  # by service
        self._loaded: dict[str, Content] = {}
        self._revisions: dict[str, str] = {}  # of the roots in the files of each service
        self._replaced: dict[str, dict[str, float]] = {}  # the latest versions of each service, with the monotonic time
        self._refused: set[str] = set()  # services whose password file or directory is refused
        self._occupancies: dict[tuple[str, Path | None], Occupancy] = {}  # by service and directory
        self._warnings: dict[str, str] = {}  # about the password file of each service
        self._tasks: dict[str, asyncio.Task[Held]] = {}  # the latest delivery to each service

    async def run(self) -> None:
        """Deliver each change, and repair the files, until cancelled."""
        try:
            while True:
                identities = self._source.identities
                await self._deliver_all(self.workloads, identities)
                missing = set(self.missing())
                possible = {each for each in missing - self._refused if not self._is_foreign(each)}
                for event, awaited in ((self.complete, missing), (self.settled, possible)):
                    if awaited:
                        event.clear()
                    else:
                        event.set()
                await wait_at_most(self._clock, CHECK, self._source.changed(identities.version))
        finally:
            for task in self._tasks.values():
                task.cancel()
            self._occupy(())

    def held(self, workload: Workload) -> Held:
        """Return what a service had at the last check."""
        return self._held.get(workload, Held())

    def written(self, workload: Workload) -> Content:
        """Return what this process has last written for a service, or found in place."""
        return self._written.get(workload.service, Content())

    def loaded(self, workload: Workload) -> Content:
        """Return what the files had when the commands of a service last succeeded."""
        return self._loaded.get(workload.service, Content())

    def repeat(self, workload: Workload, command: Command, served: Chain | None) -> None:
        """Run a command of a service again in its turn, because its program has not loaded the files, and shows ``served``."""
        if workload.service in self._commands.progress():  # newer files have just ordered one
            return
        if command in self._commands.restarted_once:  # a single run would wait for a second whole spread
            return
        now = self._clock.now().timestamp()
        if command == workload.roots_command:
            wait = until_exec_roots(workload, b"".join(self.written(workload).chain or ()), now)
            self._commands.restart(command, lambda: None, service=workload.service, change="not loaded", delay=wait)
        else:
            wait = until_exec(workload, served, self.held(workload).bundle, now)
            self._commands.add(command, lambda: None, service=workload.service, turn_in=wait)

    def seconds_left(self, workload: Workload) -> int:
        """Return for how long the leaf of a service is valid; 0 without one."""
        leaf = self.held(workload).leaf
        return 0 if leaf is None else max(0, int(leaf.not_after - self._clock.now().timestamp()))

    def is_ready(self, workload: Workload) -> bool:
        """Whether a service has an identity that works."""
        held = self.held(workload)
        has_begun = held.leaf is not None and held.leaf.not_before <= self._clock.now().timestamp()
        return held.is_sound and has_begun and self.seconds_left(workload) > 0

    def missing(self) -> list[str]:
        """Return the services without their newest leaf."""
        leaves, held = self._source.identities.leaves, {each.service: self.held(each) for each in self.workloads}
        outdated = {each.chain[0] for each in self.outdated}  # a shorter chain does not make a leaf new
        return [
            name
            for name, each in held.items()
            if each.bundle is None or each.leaf != leaves.get(name) or (each.leaf and each.leaf.chain[0] in outdated)
        ]

    async def _deliver_all(self, workloads: Sequence[Workload], identities: Identities) -> None:
        """Deliver to all services at once. A service whose disk hangs is left out until its call returns."""
        self._occupy(workloads)
        finished = await self._finished(self._start_deliveries(workloads, identities))
        held = {each: finished.get(each) or Held(self.held(each).leaf, error=_HANGS) for each in workloads}
        if held != self._held:
            self._held = held
            self._forget_all_but({each.service for each in workloads if each.directory})
            self._on_change()

    def _occupy(self, workloads: Sequence[Workload]) -> None:
        """Release the directories of all other workloads. Each delivery renews the lock on its own directory."""
        former, places = self._occupancies, [(each.service, each.directory) for each in workloads]
        self._occupancies = {place: former.pop(place) if place in former else Occupancy() for place in places}
        for each in former.values():
            each.end()

    def _start_deliveries(
        self, workloads: Sequence[Workload], identities: Identities
    ) -> dict[Workload, asyncio.Task[Held]]:
        """Start a delivery to each service whose former delivery has ended."""
        self._tasks = {service: task for service, task in self._tasks.items() if not task.done()}
        idle = (each for each in workloads if each.service not in self._tasks)
        started = {each: asyncio.create_task(self._deliver(each, identities)) for each in idle}
        self._tasks |= {each.service: task for each, task in started.items()}
        return started

    async def _finished(self, started: Mapping[Workload, asyncio.Task[Held]]) -> dict[Workload, Held]:
        """Return the results of the deliveries that end in time, and log the others."""
        if started:
            await wait_at_most(self._clock, HANGS_AFTER, asyncio.wait(started.values()))
        finished = {each: task.result() for each, task in started.items() if task.done()}
        for each in started.keys() - finished.keys():
            _log.error("cannot write the files", service=each.service, directory=each.directory, error=_HANGS)
        return finished

    def _forget_all_but(self, services: Collection[str]) -> None:
        """Forget what was written and loaded for services that no longer have files."""
        self._written = {name: each for name, each in self._written.items() if name in services}
        self._loaded = {name: each for name, each in self._loaded.items() if name in services}
        self._replaced = {name: each for name, each in self._replaced.items() if name in services}

    async def _deliver(self, workload: Workload, identities: Identities) -> Held:
        leaf, bundle, before = identities.leaves.get(workload.service), identities.bundle, self.held(workload)
        directory = workload.directory
        if error := await self._password_error(workload):  # at once, not only when there is a leaf
            return await self._failed(workload, identities, error)
        other, is_occupied = await self._workers.run(other_service, workload) if directory else ("", False)
        occupancy = self._occupancies.get((workload.service, directory)) or Occupancy()
        if error := occupancy.refusal(workload, other, is_occupied=is_occupied):
            self._refused.add(workload.service)
            return await self._failed(workload, identities, error)
        if directory is not None and leaf is None and identities.trust is not None:
            found = await self._workers.run(read_files, workload)
            if found and found[0].trust_domain == identities.trust.trust_domain:
                leaf = found[0]  # a service that gets no new leaf still needs the new roots
        if leaf is None or bundle is None or workload.service in identities.untouched:
            return await self._workers.run(_found, workload, identities, "")
        revision = identities.trust.revision if identities.trust else ""
        foreign = identities.foreign(workload.service)
        if workload.service in identities.bundles.untouched:
            foreign = await self._workers.run(read_foreign, workload)
        if directory is not None and (error := await self._write(workload, directory, leaf, bundle, foreign, revision)):
            return await self._failed(workload, identities, error)
        if error := _after_takeover(workload, before, other):
            return await self._failed(workload, identities, error)
        if (before.leaf, *before.roots) == (leaf, bundle, foreign):
            return before
        is_sound = bundle.accepts(leaf)
        _log_change(workload, before, leaf, is_sound=is_sound)
        return Held(leaf, bundle, is_sound, foreign=foreign)

    async def _failed(self, workload: Workload, identities: Identities, error: str) -> Held:
        if error != self.held(workload).error:
            _log.error("cannot write the files", service=workload.service, directory=workload.directory, error=error)
        return await self._workers.run(_found, workload, identities, error)

    async def _password_error(self, workload: Workload) -> str:
        """Return why the password file of a service is refused, or an empty text."""
        service, warning = workload.service, ""
        try:
            if workload.pkcs12_password_file is not None:
                _, warning = await self._workers.run(keystore_password, workload)
        except Unreadable as exc:
            self._refused.add(service)
            return str(exc)
        self._refused.discard(service)
        if warning not in ("", self._warnings.get(service)):
            _log.warning("Java cannot open the keystores with their password file", service=service, warning=warning)
        self._warnings[service] = warning
        return ""

    async def _write(
        self, workload: Workload, directory: Path, leaf: Leaf, bundle: TrustBundle, foreign: Foreign, revision: str
    ) -> str:
        """Write the files if they are new or damaged; return why that failed, or an empty text."""
        before = self.held(workload)
        is_same = (before.leaf, *before.roots) == (leaf, bundle, foreign)
        if occupancy := self._occupancies.get((workload.service, directory)):
            await self._workers.run(occupancy.renew, workload)
        is_known = is_same and self._revisions.get(workload.service) == revision
        if is_known and await self._workers.run(are_written, workload, directory, leaf, bundle, foreign):
            await self._remove_replaced(workload)
            return ""
        try:
            is_first = before.leaf is None and not await self._recall_files(workload, directory)
            version = await self._replace_files(workload, directory, leaf, bundle, foreign, revision)
            written = Held(leaf, bundle, bundle.accepts(leaf), foreign=foreign)
            self._written[workload.service] = Content(leaf.chain, frozenset(bundle.roots))
            self._on_change()
            self._order_commands(workload, directory, version, written, is_first=is_first)
        except (OSError, ValueError) as exc:
            return str(exc)
        self._revisions[workload.service] = revision
        if is_known:
            self.repairs += 1
            _log.warning("files written again", service=workload.service, directory=directory)
        return ""

    async def _recall_files(self, workload: Workload, directory: Path) -> bool:
        """Return whether there are files of an earlier time. If the program has loaded their leaf, it bounds the spread."""
        found = await self._workers.run(read_files, workload)
        if found and workload.spread and is_applied(directory, await self._workers.run(written_version, workload)):
            self._note_loaded(workload, Content(found[0].chain))
        return found is not None

    async def _replace_files(
        self, workload: Workload, directory: Path, leaf: Leaf, bundle: TrustBundle, foreign: Foreign, revision: str
    ) -> str:
        """Write a version, and keep the latest ones: a new leaf and new roots can come within milliseconds."""
        former, in_use = await self._workers.run(written_version, workload), self._in_use(workload)
        version = await self._workers.run(write_files, workload, directory, leaf, bundle, revision, foreign, in_use)
        if version != former:
            self._replaced[workload.service] = in_use | {former: self._clock.monotonic()}
        return version

    async def _remove_replaced(self, workload: Workload) -> None:
        """Remove the versions that quick changes have left, with their keys. The latest one stays until the next change."""
        replaced = self._replaced.get(workload.service, {})
        if len(replaced) > 1 and not self._in_use(workload):
            latest = max(reversed(replaced), key=replaced.__getitem__)
            await self._workers.run(remove_versions, workload, [latest])
            self._replaced.pop(workload.service, None)

    def _in_use(self, workload: Workload) -> dict[str, float]:
        since = self._clock.monotonic() - _READ_TIME
        return {name: at for name, at in self._replaced.get(workload.service, {}).items() if at > since}

    def _order_commands(
        self, workload: Workload, directory: Path, version: str, written: Held, *, is_first: bool
    ) -> None:
        """Order the commands that have not succeeded for a version of the files."""
        before, content, delay = self.held(workload), self.written(workload), self._delay(written)
        now = self._clock.now().timestamp()
        if change := roots_change(directory) if workload.roots_command else "":
            # The first files usually come before the program starts; a later restart would be needless.
            wait = 0.0 if is_first else until_exec_roots(workload, os.fsencode(change.partition(" ")[0]), now)
            done = partial(self._succeeded, workload, content, partial(set_applied, directory, version, change))
            self._commands.restart(
                workload.roots_command, done, service=workload.service, change=change, delay=max(wait, delay)
            )
            if before.leaf == written.leaf and before.bundle is not None and before.roots != written.roots:
                return  # only the roots are new
            content = replace(content, roots=None)  # a reload does not read them
        elif workload.roots_command:
            self._note_loaded(workload, Content(roots=content.roots))
        if is_applied(directory, version):
            self._note_loaded(workload, content)
        elif workload.command:
            done = partial(self._succeeded, workload, content, partial(set_applied, directory, version))
            wait = until_exec(workload, self.loaded(workload).chain, written.bundle, now)
            self._commands.add(workload.command, done, service=workload.service, delay=delay, turn_in=wait)

    def _delay(self, written: Held) -> float:
        """Return the seconds for which a command waits for the next leaf. A second run would come only after a pause."""
        due_in = self._next_leaf_in(written.leaf) if written.leaf else inf
        if due_in <= SOON and written.is_sound:
            return due_in + _ORDER_TIME
        return 0.0 if written.is_sound else _LEAF_TIME

    def _succeeded(self, workload: Workload, content: Content, mark: Callable[[], None]) -> None:
        mark()
        self._note_loaded(workload, content)

    def _note_loaded(self, workload: Workload, content: Content) -> None:
        before = self.loaded(workload)
        self._loaded[workload.service] = Content(content.chain or before.chain, content.roots or before.roots)


def _after_takeover(workload: Workload, before: Held, other: str) -> str:
    """Return an error if an ``other`` service had replaced our files: by an older agent, or in a file system without locks."""
    if other and before.leaf is not None:
        return f"another process has written the files of {other} into this directory; {OWN_DIRECTORY}"
    if other:
        _log.warning("replaced the files of another service", service=workload.service, former=other)
    return ""


def _found(workload: Workload, identities: Identities, error: str) -> Held:
    """Judge files that the agent cannot bring up to date."""
    found, directory = read_files(workload), workload.directory
    if found is None or directory is None or not are_written(workload, directory, *found, read_foreign(workload)):
        return Held(error=error)
    leaf, bundle = found
    is_trusted = identities.trust is None or identities.trust.roots.issuperset(map(fingerprint, bundle.roots))
    return Held(leaf, None, is_trusted and bundle.accepts(leaf), error)


def _log_change(workload: Workload, before: Held, leaf: Leaf, *, is_sound: bool) -> None:
    if not is_sound:
        _log.warning("the trust bundle rejects the leaf; the service needs a new one", service=workload.service)
    elif before.leaf != leaf or before.error or not before.is_sound:
        files = {} if workload.directory is None else {"directory": workload.directory}
        _log.info("leaf in use", service=workload.service, valid_until=format_time(leaf.not_after), **files)
