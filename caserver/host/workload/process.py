"""The workload agent: one process on each host, which gives local services their identities.

A feed keeps the identities current. They reach the services as files, and over Unix sockets with the SPIFFE Workload API and
Envoy's SDS. Without any server of the CA, everything goes on with what is there.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import structlog
from msgspec.structs import replace

from caserver.client.authorities import Authorities
from caserver.client.client import Answer, ClientError
from caserver.client.effect import Effect, is_failure
from caserver.client.feed import Feed
from caserver.client.leaf import Identities, Leaf
from caserver.client.machine import machine_mark
from caserver.client.probe import Probe
from caserver.client.reports import Reporter
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import Credentials, Servers
from caserver.common.awaiting import first, wait_at_most, within
from caserver.common.backoff import Backoff
from caserver.common.environment import Workers
from caserver.common.net.service_manager import notify, release_reloads
from caserver.common.telemetry.metrics import (
    WORKLOAD_COMMANDS,
    WORKLOAD_EXPIRY,
    WORKLOAD_LIFETIME,
    WORKLOAD_PROBLEM,
    Reading,
    prometheus,
)
from caserver.common.workers import DetachedWorkers
from caserver.errors import InvalidConfig
from caserver.host.workload.access import (
    Access,
    HostKey,
    JoinedHost,
    check_tls,
    credentials_of,
    leaf_hashes,
    servers_of,
)
from caserver.host.workload.commands import Command, Commands, execute
from caserver.host.workload.delivery import CHECK, Delivery
from caserver.host.workload.effects import Effects
from caserver.host.workload.join_attempts import (
    REJOIN_PAUSES,
    explained,
    first_join,
    join_to_retry,
    joined,
    note_return,
    rejoin_remedy,
)
from caserver.host.workload.log_setup import configure_logs
from caserver.host.workload.machines import departure
from caserver.host.workload.restart import recall, recall_in_time, remember
from caserver.host.workload.settings import Settings, Workload
from caserver.host.workload.sockets import Sockets
from caserver.host.workload.state_claim import StateClaim
from caserver.pki.effect_report import Obstacle, lasting_name

if TYPE_CHECKING:
    from caserver.common.net.listening import Listening
    from caserver.host.workload.bundle_endpoint import BundleEndpoints
    from caserver.host.workload.check import Prober
    from caserver.host.workload.jwt_cache import Tokens

EXIT_FAILED = 1
READY_WITHIN = 30.0  # seconds after which other units may start although a service has no leaf yet
ONCE_WITHIN = 60.0  # seconds in which ``once`` must get all certificates
_LEAVE_WITHIN = 3.0  # seconds that the agent waits for each request at its end

_log = structlog.get_logger("caserver.workload")


def run(read: Callable[[], Settings], environ: Mapping[str, str], *, once: bool = False, mark: str = "") -> int:
    """Run until SIGTERM or SIGINT; return 0 then, and 1 after a failure, which is logged.

    ``read`` reads the settings, also for each reload; InvalidConfig if they are invalid. With ``once``, get a new certificate
    for each service, and end after the files are written and the commands have succeeded. ``mark`` is for ``StateClaim``.
    """
    settings = read()
    os.umask(0o022)  # services must reach their files; each key gets its own mode
    configure_logs(settings)
    for warning in settings.warnings:
        _log.warning(warning)
    try:
        machine = Machine()
        if isinstance(settings.access.credentials, JoinedHost):
            settings = asyncio.run(first_join(settings, machine.runtime, machine.workers))
        with closing(StateClaim(mark)) as claim:
            if once:
                return asyncio.run(Agent(read, environ, machine).run_once(claim.named(settings)))
            agent = Agent(lambda: claim.applied(read()), environ, machine)
            return asyncio.run(_run_with_signals(agent, claim.applied(settings)))
    except (ClientError, OSError) as exc:
        _log.error("the workload agent cannot run", error=explained(exc))
        return EXIT_FAILED


async def _run_with_signals(agent: Agent, settings: Settings) -> int:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, agent.stop)
    loop.add_signal_handler(signal.SIGHUP, agent.reload)
    release_reloads()
    return await agent.run(settings)


@dataclass(frozen=True)
class Machine:
    """What the agent takes from its process and its host. The simulator passes its own."""

    runtime: Runtime = SYSTEM
    workers: Workers = field(default_factory=DetachedWorkers)  # a hanging disk would fill a pool
    execute: Callable[[Command], Awaitable[str]] = execute
    configure_logs: Callable[[Settings], None] = configure_logs
    feed: Callable[..., Feed] = Feed
    probe: Callable[[tuple[str, int]], Prober] = Probe


class Newest:
    """The newest identities, for readers on the event loop."""

    def __init__(self, on_update: Callable[[Identities], object] = lambda _: None) -> None:
        self.identities, self._on_update = Identities(), on_update
        self._newer = asyncio.Event()

    async def changed(self, seen: int) -> None:
        """Return as soon as the version is above ``seen``."""
        while self.identities.version <= seen:
            await self._newer.wait()

    def update(self, identities: Identities) -> None:
        """Take identities, unless newer ones are known."""
        if identities.version > self.identities.version:
            self.identities = identities
            self._on_update(identities)
            newer, self._newer = self._newer, asyncio.Event()
            newer.set()


class Agent:
    """The parts of the process, as the present settings want them."""

    _settings: Settings  # these are set with each feed
    _ca: Servers
    _reporter: Reporter

    def __init__(self, read: Callable[[], Settings], environ: Mapping[str, str], machine: Machine) -> None:
        self._read, self._environ = lambda: joined(read(), machine.runtime), environ
        self._machine, self._clock, self._workers = machine, machine.runtime.clock, machine.workers
        clock, workers, changed = self._clock, self._workers, asyncio.Event()
        self._newest = Newest(lambda identities: self._effects.note(identities))  # noqa: PLW0108 - it is made below
        self._commands = Commands(clock, machine.execute, changed.set)
        self._delivery = Delivery(
            self._newest,
            self._commands,
            clock=clock,
            workers=workers,
            next_leaf_in=self._next_leaf_in,
            is_foreign=lambda service: self._feed is not None and self._feed.is_foreign(service),
            on_change=changed.set,
        )
        self._sockets = Sockets(self._newest, lambda: self.tokens, changed.set, clock=clock, workers=workers)
        self._effects: Effects = Effects(
            self._delivery, self._commands, self._sockets, changed, probe=machine.probe, clock=clock, workers=workers
        )
        self._metrics: tuple[tuple[str, int], Listening] | None = None
        self._tokens: Tokens | None = None  # from the first socket on
        self._endpoints: BundleEndpoints | None = None  # from the first ``bundle_endpoint`` on
        self._feed: Feed | None = None
        self._access: tuple[Access, Credentials] | None = None
        self._authorities, self._saved_authorities = Authorities(), tuple[str, ...]()
        self._saved_servers, self._new_servers = tuple[str, ...](), asyncio.Event()
        self._saving, self._is_unsaved = asyncio.Lock(), False  # of the state file
        self._saved: tuple[Settings, Identities] | None = None
        self._state_repairs = 0  # like ``Delivery.repairs``
        self._stopping, self._reloading = asyncio.Event(), asyncio.Event()

    @property
    def identities(self) -> Identities:
        """The identities that the sockets serve."""
        return self._newest.identities

    @property
    def tokens(self) -> Tokens:
        """The JWT-SVIDs that the sockets serve. They outlast a reload."""
        if self._tokens is None:
            from caserver.host.workload.jwt_cache import PATH, Tokens  # noqa: PLC0415 - files need no tokens

            self._tokens = Tokens(
                self._newest,
                lambda body: self._ca.call("PUT", PATH, body=body, is_awaited=False),
                clock=self._clock,
                workers=self._workers,
            )
        return self._tokens

    def stop(self) -> None:
        """Let ``run`` return."""
        self._stopping.set()

    def reload(self) -> None:
        """Let ``run`` read the settings again."""
        self._reloading.set()

    def is_ready(self) -> bool:
        """Whether every service has an identity that works."""
        return all(map(self._is_ready, self._delivery.workloads))

    def _is_ready(self, workload: Workload) -> bool:
        return self._delivery.is_ready(workload) and not self._sockets.has_failed(workload.service)

    def _next_leaf_in(self, leaf: Leaf) -> float:
        return self._feed.next_leaf_in(leaf) if self._feed else inf

    def problem(self, service: str) -> str:
        """Return why a service gets no new leaf; empty if nothing has failed."""
        return self._feed.problem(service) if self._feed else ""

    async def run(self, settings: Settings) -> int:
        """Serve identities until ``stop``."""
        try:
            await self._apply(settings)
            _log.info(
                "workload agent started",
                services=len(settings.workloads),
                servers=", ".join(settings.access.servers),
                state_file=settings.state_path,
            )
            work = self._delivery.run(), self._commands.run(), self._notify_ready(), self._follow_reloads()
            reports = self._effects.run(lambda *found: self._reporter.update(*found))  # noqa: PLW0108 - it changes
            await first(self._stopping.wait(), self._keep_state(), self._sockets.run(), reports, *work)
            await self._leave()
        finally:
            notify(self._environ, "STOPPING=1")
            await self._close()
        _log.info("workload agent stopped")
        return 0

    async def run_once(self, settings: Settings) -> int:
        """Write the files of all services and run each command once; return 1 if anything failed, which is logged."""
        warn_of_single_run(settings)
        found = recall(settings, Identities())
        self._delivery.workloads, self._effects.state_file = settings.workloads, settings.state_file
        self._delivery.outdated = tuple(found.leaves.values())
        self._start_feed(settings, found, once=True)
        delivering = asyncio.create_task(self._delivery.run())
        try:
            began = self._clock.monotonic()
            await wait_at_most(self._clock, ONCE_WITHIN, self._delivery.settled.wait())
            if missing := ", ".join(self._delivery.missing()):
                waited = round(self._clock.monotonic() - began)
                _log.error("services have no new certificate yet", services=missing, waited_seconds=waited)
            await self._save_state()
            succeeded = await self._commands.run_once()  # also for roots alone
            delivering.cancel()  # the check is about these files
            effects = await self._effects.look_once()
            if succeeded and not _are_loaded(effects):  # the check has ordered the commands again
                succeeded, effects = await self._commands.run_once(), await self._effects.look_once()
            succeeded &= _are_loaded(effects)
            await self._report_once(effects)
            lacks_bundles = self._feed is not None and self._feed.bundles_problem
            if settings.has_doubts:
                _log.error("a command may have done only a part of its work; see the warning about its lines")
            is_done = succeeded and not (missing or lacks_bundles or self._is_unsaved or settings.has_doubts)
            return 0 if is_done else EXIT_FAILED
        finally:
            delivering.cancel()
            await self._close()

    async def _report_once(self, found: Mapping[str, Effect]) -> None:
        """Tell the servers what was written. Nobody follows the next change, so it does not count as confirmed."""
        effects = {
            name: replace(each, is_single_run=True, obstacle=each.obstacle if is_failure(each.obstacle) else None)
            for name, each in found.items()
        }
        self._reporter.update(self.identities.version, effects)
        await self._workers.run(self._reporter.finish, _LEAVE_WITHIN)

    async def _leave(self) -> None:
        """Tell the servers if the services end together with the agent: the machine shuts down, or a sidecar ends."""
        if self._settings.ephemeral:
            await self._release("PUT", f"/v1/connect/ca/release?{urlencode({'holder': self._settings.holder})}")
            return
        host = self._settings.access.credentials
        departs = isinstance(host, JoinedHost) and host.departs
        if await self._workers.run(partial(departure.is_shutting_down, self._environ, is_ephemeral=departs)):
            await self._workers.run(partial(self._reporter.finish, _LEAVE_WITHIN, shuts_down=True))
            if departs:
                await self._release("POST", departure.PATH)

    async def _release(self, method: str, path: str) -> None:
        """End the feed, and send the request by which an ephemeral agent or machine gives up its leaves."""
        if not (self._feed and self._access):
            return
        former = self._ca
        try:
            # The end of the feed would abort a login in progress, and the next one would have to wait.
            await within(self._clock, _LEAVE_WITHIN, self._workers.run(former.log_in))
            self._feed.close()  # it must get no further leaf
            runtime = self._machine.runtime
            self._ca = servers_of(self._settings.access, self._access[1], self._authorities, None, runtime)
            self._ca.check = former.check
            await within(self._clock, _LEAVE_WITHIN, self._workers.run(self._ca.call, method, path))
        except (ClientError, TimeoutError) as exc:
            _log.warning("this agent stays a holder until its leaves expire", error=str(exc) or "no answer in time")
        finally:
            self._ca.close()

    async def _keep_state(self) -> None:
        """Keep the state file up to date, and report again after another process has used our files.

        A process with the same state has our name, so its reports replace ours. While it goes on changing the files, a
        repetition would only replace its reports in turn.
        """
        reported = seen = 0
        while True:
            version = self._newest.identities.version
            self._new_servers.clear()
            await self._save_state()
            before, seen = seen, self._state_repairs + self._delivery.repairs
            if reported < before == seen:
                reported = seen
                self._reporter.repeat()
            await wait_at_most(self._clock, CHECK, first(self._newest.changed(version), self._new_servers.wait()))

    async def _save_state(self) -> None:
        async with self._saving:
            try:
                wanted = self._settings, self._newest.identities
                self._state_repairs += await self._workers.run(remember, *wanted) and wanted == self._saved
                self._saved = wanted
                await self._save_learned()
            except (ClientError, OSError) as exc:
                if not self._is_unsaved:
                    error = exc.strerror if isinstance(exc, OSError) else str(exc)
                    _log.error("cannot write the state file", state_file=self._settings.state_path, error=error)
                self._is_unsaved = True
            else:
                self._is_unsaved = False

    async def _save_learned(self) -> None:
        access, pems, servers = self._settings.access, self._authorities.pems, self._ca.addresses
        learned = {"authorities": pems} if self._saved_authorities not in ((), pems) else {}
        learned |= {"servers": servers} if access.follows and servers != self._saved_servers else {}
        if learned and isinstance(access.credentials, JoinedHost):
            from caserver.host.workload.joining import save_learned  # noqa: PLC0415 - as in ``joined``

            await self._workers.run(save_learned, access.credentials.state_dir, access.host, learned)
            if "authorities" in learned:
                self._saved_authorities = pems
                _log.info("the CAs of the servers have changed", count=len(pems))
            if "servers" in learned:
                self._saved_servers = servers
                _log.info("the servers have changed", servers=", ".join(servers))

    async def _notify_ready(self) -> None:
        """Tell the service manager when services can start."""
        await wait_at_most(self._clock, READY_WITHIN, self._delivery.complete.wait())
        await self._save_state()
        notify(self._environ, "READY=1")
        await self._stopping.wait()

    async def _follow_reloads(self) -> None:
        """Read the settings again for each SIGHUP."""
        while True:
            try:
                settings = await self._next_settings()
                await self._workers.run(check_tls, settings.access)
                await self._apply(settings)
            except InvalidConfig as exc:
                _log.error("reload failed, the settings stay as they are", faults=exc.detail.splitlines())
            except ClientError as exc:
                _log.error("reload failed, the settings stay as they are", faults=[explained(exc)])
            except OSError as exc:
                _log.error("reload incomplete", error=str(exc))
            else:
                for warning in settings.warnings:
                    _log.warning(warning)
                _log.info("reloaded", services=len(settings.workloads))

    async def _next_settings(self) -> Settings:
        """Wait for a reload, or until a join that has failed has an outcome."""
        backoff = Backoff(*REJOIN_PAUSES, self._machine.runtime.entropy)
        while (access := join_to_retry(self._settings)) is not None:
            await wait_at_most(self._clock, backoff.next(), self._reloading.wait())
            if self._reloading.is_set():
                break
            settings = await self._workers.run(joined, replace(self._settings, access=access), self._machine.runtime)
            if join_to_retry(settings) is None:
                return settings
        await self._reloading.wait()
        self._reloading.clear()
        return await self._workers.run(self._read)

    async def _apply(self, settings: Settings) -> None:
        """Put settings into force; OSError if an address or socket cannot be used."""
        self._machine.configure_logs(settings)
        before = Identities()
        if self._feed is not None:
            self._feed.close()
            before = self._feed.identities  # may be newer than those that the event loop has seen
        self._delivery.workloads, self._effects.state_file = settings.workloads, settings.state_file
        self._commands.keep({command for each in settings.workloads for command in (each.command, each.roots_command)})
        self._sockets.owners.clear()
        self._sockets.owners.update(settings.owners)
        self._start_feed(settings, await recall_in_time(settings, before, self._clock, self._workers))
        await self._sockets.serve(settings)
        await self._serve_metrics(settings.metrics)
        await self._serve_workloads(settings.workloads)

    def _start_feed(self, settings: Settings, start_with: Identities, *, once: bool = False) -> None:
        """Follow the identities of all services; ``start_with`` are those of an earlier time."""
        access, before = settings.access, self._access and self._access[0]
        self._saved_servers = access.servers
        if before and before.follows and access.follows and before.host == access.host:
            access = replace(access, servers=self._ca.addresses)  # the file may be older, or read-only
        if self._access is None or replace(self._access[0], servers=access.servers) != access:
            on_join = partial(self._note_return, asyncio.get_running_loop())
            runtime = self._machine.runtime
            self._access = (
                access,
                credentials_of(
                    access, self._send_login, runtime, on_join, lambda: rejoin_remedy(self._settings), self._leaves
                ),
            )
        else:
            self._access[1].renew()  # there may be a new join token
        if settings.access.authorities != self._saved_authorities:  # otherwise the learned ones outlast a reload
            self._saved_authorities = settings.access.authorities
            self._authorities = Authorities(settings.access.authorities)
        loop, services = asyncio.get_running_loop(), [each.spiffe_id or each.service for each in settings.workloads]
        on_list = partial(loop.call_soon_threadsafe, self._new_servers.set) if access.follows else None
        self._settings = settings
        self._ca = servers_of(access, self._access[1], self._authorities, on_list, self._machine.runtime)
        self._reporter = Reporter(
            self._ca,
            _reporter_name(settings),
            holder=settings.holder,
            only_last=once,
            is_transient=settings.ephemeral and not once,
            before=self._reporter if self._feed else None,
            judge=None if once else self._effects.verdict,
        )
        reorder = settings.ephemeral and self._feed is None  # a former process may have released its leaves
        reorder = reorder or any(each in access.inherited for each in leaf_hashes(start_with))
        self._feed = self._machine.feed(
            self._ca,
            services,
            start_with=start_with,
            renew=once,
            reorder=reorder,
            trust_domain=settings.trust_domain,
            holder=settings.holder,
            reporter=self._reporter,
            classical=_with_keystores(settings),
        )
        self._feed.subscribe(lambda identities: loop.call_soon_threadsafe(self._newest.update, identities))
        self._newest.update(self._feed.identities)

    def _note_return(self, loop: asyncio.AbstractEventLoop, answer: Answer) -> None:
        """Get new leaves after a login has joined again: a copy of this disk, or a thief, may have the keys of the old ones."""
        note_return(self._settings, answer)
        loop.call_soon_threadsafe(self.reload)

    def _leaves(self) -> list[Leaf]:
        """Return the leaves that the services have. Any thread may call it."""
        return [*self.identities.leaves.values()]

    def _send_login(self, method: str, path: str, *, body: bytes) -> Answer:
        """Send a login to a server that the present feed has checked. Credentials outlive a reload."""
        return self._ca.call(method, path, body=body, anonymous=True)

    async def _serve_workloads(self, workloads: Sequence[Workload]) -> None:
        """Open and close the bundle endpoints, and forget the tokens of other services."""
        if self._tokens is not None:
            self._tokens.keep({each.service for each in workloads})
        wanted = {(each.bundle_endpoint, each.service) for each in workloads if each.bundle_endpoint}
        if wanted and self._endpoints is None:
            from caserver.host.workload.bundle_endpoint import PATH, BundleEndpoints  # noqa: PLC0415 - loads aiohttp

            self._endpoints = BundleEndpoints(
                self._newest,
                lambda: self._ca.call("GET", PATH, anonymous=True, is_awaited=False),
                clock=self._clock,
                workers=self._workers,
            )
        if self._endpoints is not None:
            await self._endpoints.serve(wanted)

    async def _serve_metrics(self, address: tuple[str, int] | None) -> None:
        if self._metrics is not None and self._metrics[0] != address:
            self._metrics[1].close()
            self._metrics = None
        if self._metrics is None and address is not None:
            from caserver.host.workload.pages import Pages, serve_pages  # noqa: PLC0415 - aiohttp is large, and loads slowly

            pages: Pages = {
                "/metrics": lambda: prometheus(self.readings()),
                "/ready": lambda: "ready\n" if self.is_ready() else None,
            }
            self._metrics = address, await serve_pages(address, pages)

    def readings(self) -> Iterator[Reading]:
        """Yield the metrics."""
        yield Reading(WORKLOAD_COMMANDS, len(self._commands.waiting))
        for each in self._delivery.workloads:
            labels = {"service": each.service}
            yield Reading(WORKLOAD_EXPIRY, self._delivery.seconds_left(each), labels)
            leaf = self._delivery.held(each).leaf
            yield Reading(WORKLOAD_LIFETIME, leaf.not_after - leaf.not_before if leaf else 0, labels)
            problem = self._delivery.held(each).error or self.problem(each.service)
            has_failed = self._is_unsaved or self._effects.has_failed(each.service)
            yield Reading(WORKLOAD_PROBLEM, bool(problem) or has_failed or not self._is_ready(each), labels)

    async def _close(self) -> None:
        if self._feed is not None:
            self._feed.close()
        await self._sockets.serve(None)
        await self._serve_metrics(None)
        await self._serve_workloads(())


def warn_of_single_run(settings: Settings) -> None:
    """Name the settings that a single run cannot follow.

    It must not leave as an ephemeral agent does: its leaves come into use only after its end, and a revocation would miss them.
    """
    host = settings.access.credentials
    if settings.ephemeral or (isinstance(host, JoinedHost) and host.departs):
        _log.warning(
            "with -once, an ephemeral agent cannot tell the servers when its services end, so it stays a holder",
            remedy="keep the agent running until they end; a CI job needs no host, so let it use `caserver login`",
        )
    for workload in settings.workloads:
        if workload.check and not (workload.command or workload.roots_command):
            _log.warning(
                "the program is not checked, because -once has no command that loads the new files",
                service=workload.service,
                remedy="set exec, or reload the program and give its address to `caserver doctor -tls`",
            )


def _are_loaded(effects: Mapping[str, Effect]) -> bool:
    return all(each.obstacle != Obstacle.NOT_LOADED for each in effects.values())


def _with_keystores(settings: Settings) -> set[str]:
    return {each.service for each in settings.workloads if each.pkcs12_password_file and each.directory}


def _reporter_name(settings: Settings) -> str:
    """A host that has joined is a holder of its own, so it keeps its name in a new container with another host name."""
    label = "" if isinstance(settings.access.credentials, JoinedHost | HostKey) else socket.gethostname()
    return lasting_name(f"{settings.claimed or settings.state_path} {machine_mark()}", label)
