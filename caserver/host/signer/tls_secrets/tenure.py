"""The work of a signer while it holds the Lease: from the Secrets to the feed, and from the feed to Secrets and reports.

A tenure begins with what Kubernetes has, and keeps nothing for the next one. So a restart and a takeover are the
same case.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from math import inf

import structlog
from msgspec import Raw
from msgspec.structs import replace

from caserver.client.effect import Effect, History, is_failure
from caserver.client.feed import Feed
from caserver.client.leaf import Identities
from caserver.client.model.answer import fingerprint
from caserver.client.model.leaves import stored_stamp
from caserver.client.model.stored import Files, recalled
from caserver.client.reports import Reporter
from caserver.common.awaiting import first, wait_at_most
from caserver.common.text.quoting import first_few
from caserver.host.signer.api import decoded
from caserver.host.signer.part import Dependencies, signer_servers
from caserver.host.signer.secret_blocks import SecretBlock, ServicePort
from caserver.host.signer.tls_secrets.consumers import Consumers
from caserver.host.signer.tls_secrets.content import LABEL, mark_of
from caserver.host.signer.tls_secrets.evidence import Checks, SecretUse, effect_of_secrets
from caserver.host.signer.tls_secrets.lease import Lease
from caserver.host.signer.tls_secrets.looks import workers_for_checks
from caserver.host.signer.tls_secrets.mirror import Mirror, Resource
from caserver.host.signer.tls_secrets.objects import SecretObject
from caserver.host.signer.tls_secrets.writer import Writer
from caserver.host.workload.check import Prober
from caserver.host.workload.given import Given
from caserver.pki.effect_report import SECRETS_HOLDER, SlowestSecret
from caserver.pki.post_quantum.trial import REFUSALS, Trial, Verdict

_WRITES_MAX = 8  # at once; lists and the Lease need connections, too
# Seconds.
_LISTED_WITHIN = 30.0  # after which the other namespaces go on without one that fails
_GATHER = 0.1  # between two derivations of the reports
_TICK = 1.0  # between two looks at the deadlines
_CUT_OFF = 60.0  # without an answer of the servers, after which another signer may take over

_log = structlog.get_logger("caserver.signer")


class Tenure:
    """Keeps all Secrets. The Secrets of one service share its leaf."""

    def __init__(
        self, dependencies: Dependencies, lease: Lease, reporter: str, probe: Callable[[tuple[str, int]], Prober]
    ) -> None:
        """``reporter`` names all signers of this Lease in reports."""
        self._dependencies = dependencies
        self._clock = dependencies.clock
        self._lease = lease
        self._reporter = reporter
        self._changed = asyncio.Event()
        self._outdated = set[str]()  # services whose effect may have changed
        self._look_at: dict[str, float] = {}  # monotonic; when time alone changes it
        self._effects: dict[str, Effect] = {}
        self._histories = defaultdict[str, History](History)
        self._missing_ports = set[ServicePort]()  # that the log has named
        self._abandoned: dict[str, str] = {}  # the service of each own Secret that the settings lack
        self._feed: Feed | None = None
        self._of_service = defaultdict[str, list[Checks]](list)
        self._readers = defaultdict[str, set[str]](set)  # by namespace: the services that depend on it
        self.writers: dict[str, Writer] = {}  # by NAMESPACE/NAME
        self.has_answer = False  # of the servers; until then, the roots may be outdated
        writes = asyncio.Semaphore(_WRITES_MAX)
        blocks = sorted(dependencies.settings.secrets, key=lambda block: block.service)  # as the feed orders leaves
        served = sorted({block.namespace for block in blocks})
        lookers = workers_for_checks(dependencies, served)
        for block in blocks:
            on_change = partial(self._note, block.service)
            self.writers[block.title] = writer = Writer(dependencies, block, lease, writes, on_change)
            checks = Checks(dependencies, writer, probe=probe, on_change=on_change, workers=lookers[block.namespace])
            self._of_service[block.service].append(checks)
            for name in block.pod_namespaces:
                self._readers[name].add(block.service)
        self._secrets = {name: self._mirror(name) for name in served}
        self._consumers = Consumers(dependencies, blocks, self._note_namespace)
        self._mirrors = [*self._secrets.values(), *self._consumers.mirrors]

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await first(self._supply(), *(mirror.run() for mirror in self._mirrors))
        finally:
            if self._feed is not None:
                self._feed.close()
            for checks in self._all_checks():
                checks.follow(())

    def problem(self, block: SecretBlock) -> str:
        """Return why a Secret or one of its pods lacks the newest identity; empty if nothing has failed."""
        effect = self._effects.get(block.service, Effect())
        is_meant = effect.secret is not None and effect.secret.name == block.title
        of_pods = str(effect.obstacle) if is_meant and is_failure(effect.obstacle) else ""
        of_feed = self._feed.problem(block.service) if self._feed else ""
        return self.writers[block.title].part.problem or of_feed or of_pods

    def _mirror(self, namespace: str) -> Mirror[SecretObject | str]:
        own = Resource("secrets", {"labelSelector": f"{LABEL}={self._dependencies.settings.endpoint.namespace}"})
        on_change = partial(self._see, namespace)
        return Mirror(self._dependencies, namespace, own, read=self._read, on_change=on_change)

    def _read(self, data: Raw) -> SecretObject | str:
        """Return a Secret; only its service if the settings lack it, because a tenant can label any number of them."""
        stored = decoded(data, SecretObject)
        if f"{stored.metadata.namespace}/{stored.metadata.name}" in self.writers:
            return stored
        mark = mark_of(stored, self._dependencies.settings.endpoint.namespace)
        return mark.service if mark else ""

    def _see(self, namespace: str, name: str) -> None:
        title = f"{namespace}/{name}"
        found = self._secrets[namespace].objects.get(name)
        if writer := self.writers.get(title):
            writer.see(found if isinstance(found, SecretObject) else None)
            return
        self._abandoned.pop(title, None)
        if found and isinstance(found, str):
            _log.warning("the settings lack a Secret of this signer, so its leaf will expire", secret=title)
            if found in self._of_service:  # otherwise the servers notice that the service is missing
                self._abandoned[title] = found
        self._outdated.update(self._of_service)

    def _note(self, service: str) -> None:
        self._outdated.add(service)
        self._changed.set()

    def _note_namespace(self, name: str) -> None:
        self._outdated |= self._readers[name]
        self._changed.set()

    def _all_checks(self) -> Iterator[Checks]:
        return (checks for siblings in self._of_service.values() for checks in siblings)

    async def _supply(self) -> None:
        deadline = self._clock.monotonic() + _LISTED_WITHIN
        while self._clock.monotonic() < deadline and any(
            mirror.is_stale and mirror.is_allowed.is_set() for mirror in self._mirrors
        ):
            await self._clock.sleep(_GATHER)
        writing = (writer.run(self._secrets[writer.block.namespace].is_allowed) for writer in self.writers.values())
        await first(self._follow(*self._start_feed()), *writing)

    def _start_feed(self) -> tuple[Feed, Reporter]:
        settings = self._dependencies.settings
        holder = SECRETS_HOLDER + settings.cluster_name
        servers = signer_servers(settings.access, self._dependencies.servers.runtime)
        reporter = Reporter(servers, self._reporter, holder=holder, judge=self._verdict, may_report=self._lease.is_held)
        self._feed = Feed(
            servers,
            self._of_service,
            start_with=self._recalled(),
            trust_domain=settings.trust_domain,
            holder=holder,
            reporter=reporter,
            spreads=False,  # kubelets spread the reloads, and a leaf that comes with its root saves one
        )
        loop = asyncio.get_running_loop()
        self._feed.subscribe(lambda _: loop.call_soon_threadsafe(self._changed.set))
        return self._feed, reporter

    def _recalled(self) -> Identities:
        """Return the identities in the Secrets. They supply the bytes of the roots that the Lease names, and add none."""
        found = [(writer.latest, writer) for writer in self.writers.values() if writer.latest]
        files = dict[str, Files | None].fromkeys(self._of_service)
        stamps = {}
        for version, writer in sorted(found, key=lambda pair: pair[0].written_at):
            leaf = version.given.leaf
            files[leaf.service] = Files(leaf, version.given.bundle, is_unchanged=False, revision="")
            stamps[fingerprint(leaf.chain[0])] = writer.stamp
            self._histories[leaf.service].add(leaf, version.given.bundle)
        if found and self._lease.trust is None:
            _log.warning(
                "the Lease names no CA, so the signer stays with the CA of the Secrets",
                secrets=first_few([writer.block.title for _, writer in found]),
                remedy="to move to another CA, stop the signers, and delete the Lease and these Secrets",
            )
        identities = recalled(Identities(), Identities(trust=self._lease.trust), files)
        return replace(identities, trust=identities.trust and replace(identities.trust, stamps=stamps))

    async def _follow(self, feed: Feed, reporter: Reporter) -> None:
        """Pass each change of the feed to the writers, and each change of the pods to the reporter."""
        version = 0  # of the identities that the writers have
        stale: list[tuple[bool, bool]] = []
        contact_at = self._clock.monotonic()
        while True:
            self._changed.clear()
            if feed.has_contact:
                self.has_answer = True
                contact_at = self._clock.monotonic()
            self._lease.is_offered = self._clock.monotonic() > contact_at + _CUT_OFF
            if stale != (stale := [(mirror.is_stale, mirror.is_forbidden) for mirror in self._mirrors]):
                self._outdated.update(self._of_service)
            identities = feed.identities
            if self.has_answer and identities.version > version:
                version = identities.version
                self._pass_on(identities)
            self._derive()
            reporter.update(version, dict(self._effects))
            await self._clock.sleep(_GATHER)
            await wait_at_most(self._clock, _TICK, self._changed.wait())

    def _pass_on(self, identities: Identities) -> None:
        self._lease.trust = identities.trust or self._lease.trust
        for writer in self.writers.values():
            if given := _next_identity(writer, identities):
                self._histories[writer.block.service].add(given.leaf, given.bundle)
                writer.want(given, stored_stamp(given.leaf, identities.trust.stamps if identities.trust else {}))

    def _derive(self) -> None:
        now = self._clock.monotonic()
        services = self._outdated.union(service for service, at in self._look_at.items() if at <= now)
        self._outdated = set()
        for service in sorted(services):
            siblings = self._of_service[service]
            uses = [use for checks in siblings for use in self._uses(checks)]
            abandoned = (title for title, its in self._abandoned.items() if its == service)
            uses += [SecretUse(place=SlowestSecret(title, is_abandoned=True)) for title in abandoned]
            self._effects[service] = effect_of_secrets(uses, self._histories[service])
            is_unwritten = any(checks.writer.differs_since < inf for checks in siblings)
            due_at = min(checks.writer.next_due_at() for checks in siblings)
            self._look_at[service] = now + _TICK if is_unwritten else due_at

    def _uses(self, checks: Checks) -> Iterator[SecretUse]:
        block = checks.writer.block
        checks.follow(self._consumers.of(block))
        has_unknown_pods = self._consumers.are_unknown(block)
        for check in () if has_unknown_pods else block.checks:
            if self._consumers.has_port(check):
                self._missing_ports.discard(check)
            elif check not in self._missing_ports:
                self._missing_ports.add(check)
                _log.warning("no Service has the port in check", secret=block.title, check=str(check))
        return checks.uses(is_unreadable=self._secrets[block.namespace].is_stale, has_unknown_pods=has_unknown_pods)

    def _verdict(self, service: str, trial: Trial) -> Verdict:
        """Return the worst verdict of the pods of a service. Another thread calls this."""
        verdicts = [verdict for checks in self._of_service[service] for verdict in checks.verdicts(trial)]
        return max(
            verdicts, key=lambda verdict: (verdict in REFUSALS, verdict != Verdict.ACCEPTS), default=Verdict.NO_CHECK
        )


def _next_identity(writer: Writer, identities: Identities) -> Given | None:
    """Return the next identity of a Secret; None if there is no new one.

    Without a new leaf, a Secret still needs the new roots. It then keeps its own leaf: the feed may have an outdated one from
    another Secret of the service.
    """
    bundle = identities.bundle
    leaf = identities.leaves.get(writer.block.service)
    if bundle is None or (leaf and writer.wanted and (writer.wanted.leaf, writer.wanted.bundle) == (leaf, bundle)):
        return None
    if leaf is None or not bundle.accepts(leaf):
        leaf = writer.latest.given.leaf if writer.latest else None
    if leaf is None or leaf.trust_domain != bundle.trust_domain:
        return None
    given = Given(leaf, bundle)
    return None if given == writer.wanted else given
