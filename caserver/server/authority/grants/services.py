"""Changes the grants of services on the leader, and says what that means for their holders."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from math import ceil

from msgspec import UNSET

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import short_duration
from caserver.common.text.quoting import last_argument
from caserver.common.text.times import format_time
from caserver.errors import Conflict, InvalidRequest
from caserver.pki.dns_names import dns_names
from caserver.pki.spiffe import check_service_name
from caserver.remedies import run
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.grants.claims import address_warnings, service_claims, sharing_warnings
from caserver.server.authority.post_quantum import findings
from caserver.server.authority.post_quantum.rules import algorithms_with
from caserver.server.authority.post_quantum.trials import Trials, Tried
from caserver.server.authority.writes import Attempt, DecideAgain, Write
from caserver.server.holders.pods import PodLeaves, PodWait
from caserver.server.holders.reissue import renew_window
from caserver.server.operations.grants import AnyGrantChange, ChangeKeyGrant, GrantChanged, RenewLeaves
from caserver.server.state.machine.claims import NO_GRANT, grants_of, key_types_of
from caserver.server.state.stored.commands import RenewService, SetKeyGrant, SetServiceGrant
from caserver.server.state.stored.model import CAState, RequestRecord, ServiceGrant
from caserver.server.state.stored.results import Applied
from caserver.server.state.views.denial import LastExpiries
from caserver.server.state.views.hosts import late_agents_warning
from caserver.server.state.views.leaf_contents import check_ttl, settings_of
from caserver.server.state.views.versions import grant_checksum, require_version

SERVICES_MAX = 5000  # with a grant
_NOTICE = 25  # seconds until an agent reads the roots again, which announce the change
_RECOUNT = 50  # the leaves are counted again when their number has changed by this part
_LEFT_FOR_AGENTS, _LEFT_FOR_OTHERS = 45, 10  # percent of its life that a leaf has left at its renewal, at least

_Request = AnyGrantChange | RenewLeaves


class ServiceGrants:
    """Sets names and lifetimes for services, and has their keys replaced."""

    def __init__(
        self,
        *,
        trials: Trials,
        reissued: Callable[[CAState], int],
        pod_leaves: PodLeaves,
        clock: Clock,
        guard: ClockGuard,
    ) -> None:
        self._trials = trials
        self._reissued = reissued
        self._pod_leaves = pod_leaves
        self._clock = clock
        self._guard = guard
        self._expiries = LastExpiries()
        self._counted: tuple[object, int, int] = (None, 0, 0)  # occasion, live leaves then, and the result

    async def change(self, write: Write, request: _Request) -> GrantChanged:
        """Plan or make a change; a retry has no second effect."""
        check_service_name(request.service)
        repeated = partial(_repeated, request.service)
        return await self._trials.around(
            write, lambda tried: write.once(partial(self._decide, request, tried), repeated=repeated)
        )

    async def _decide(self, request: _Request, tried: Tried | None, attempt: Attempt) -> GrantChanged:
        state, request_id, now = attempt.state, attempt.caller.request_id, epoch_seconds(self._clock)
        grant = former = grants_of(state).services.get(request.service, NO_GRANT)
        key_type = former_type = _key_type(state, request.service)
        trial_lines, trial_warnings = list[Note](), list[Note]()
        ends = self._expiries.of(state, request.service, now)
        if ends is None:
            _refuse_pattern(state, request.service)
        command: RenewService | SetServiceGrant = RenewService(request_id, now, request.service)
        if isinstance(request, AnyGrantChange):
            require_version(request.cas, grant_checksum(former, former_type), "the grant of the service")
            if request.names.is_given:
                self._guard.require()  # the clock decides whether a former owner still has a name
            grant = _wanted(state, request, former, now)
            command = SetServiceGrant(request_id, now, request.service, former, grant)
            if isinstance(request, ChangeKeyGrant) and request.key_type != former_type:
                trial_lines, trial_warnings = await self._after_trial(state, request, tried)
                key_type = request.key_type
                command = SetKeyGrant(request_id, now, request.service, former, grant, key_type)
            elif grant == former:
                return GrantChanged(
                    state.index, grant, (Note(NoteCode.NOTHING_CHANGES, "Nothing changes."),), (), key_type or UNSET
                )
        effects = (*trial_lines, *self._effects(state, request, former, grant, ends))
        warnings = (*trial_warnings, *_warnings(state, request, former, grant, ends, now))
        result = Applied(state.index) if request.dry_run else await attempt.submit(command)
        if not isinstance(result, Applied):
            raise DecideAgain("other requests changed the same grant several times; try again")
        return GrantChanged(result.index, grant, effects, warnings, key_type or UNSET)

    async def _after_trial(
        self, state: CAState, request: ChangeKeyGrant, tried: Tried | None
    ) -> tuple[list[Note], list[Note]]:
        """Return the lines and the warnings about the trial of a key type; InvalidRequest if it stops the change."""
        after = algorithms_with(state, request.service, request.key_type)
        if len(after.own) > SERVICES_MAX:
            raise Conflict(f"{SERVICES_MAX} services have their own key type, which is the limit; use LeafKeyType")
        if (result := await self._trials.result_for(state, after, tried)) is None:
            return [], []
        if faults := findings.faults(result, request.consent):
            raise InvalidRequest("\n".join(faults))
        return findings.lines(result), [*findings.warnings(result, request.consent)]

    def _window(self, state: CAState) -> float:
        """Return the seconds over which leaves are replaced. To count them reads every receipt, so a series of grants shares it."""
        occasion = state.roots_index, epoch_seconds(self._clock) // 60
        live = sum(each.live_leaves for each in state.roots)
        counted_for, live_then, leaves = self._counted
        if occasion != counted_for or abs(live - live_then) * _RECOUNT > live_then:
            self._counted = occasion, live, (leaves := self._reissued(state))
        return renew_window(state, leaves)

    def _effects(
        self, state: CAState, request: _Request, former: ServiceGrant, grant: ServiceGrant, ends: int | None
    ) -> Iterator[Note]:
        """``ends`` is when the last leaf of the service expires."""
        service = request.service
        within, longest = ceil(self._window(state)) + _NOTICE, settings_of(state).leaf_ttl
        if ends is not None:
            text = f"Running agents and the caches of the servers take new keys and leaves within {within} s."
            yield Note(NoteCode.LEAVES_FOLLOW, text, seconds=within)
        if ends is not None and isinstance(request, RenewLeaves):
            until = format_time(ends)
            yield Note(NoteCode.FORMER_KEYS_STAY_VALID, f"The former keys work until {until}.", until=until)
        pods = [each for each in self._pod_leaves(state) if each.service == service]
        yield from PodWait.of(pods, epoch_seconds(self._clock)).lines()
        if grant.ttl != former.ttl:
            yield _outage_text(grant.ttl or longest)


def _repeated(service: str, state: CAState, _record: RequestRecord) -> GrantChanged:
    grant = grants_of(state).services.get(service, NO_GRANT)
    effects = (Note(NoteCode.ALREADY_DONE, "An earlier attempt of this request made the change."),)
    return GrantChanged(state.index, grant, effects, (), _key_type(state, service) or UNSET)


def _key_type(state: CAState, service: str) -> str:
    return key_types_of(grants_of(state)).get(service, "")


def _refuse_pattern(state: CAState, service: str) -> None:
    """Refuse a name with a star that has no leaf, unless it has a grant."""
    if "*" in service and service not in grants_of(state).services and not _key_type(state, service):
        raise InvalidRequest(
            "name one service, no pattern. For all services, `caserver config set` sets names and lifetime, "
            "and `caserver rotate` replaces the keys"
        )


def _wanted(state: CAState, request: AnyGrantChange, former: ServiceGrant, now: int) -> ServiceGrant:
    check_ttl(request.ttl or 0)
    if request.ttl and request.ttl > (longest := settings_of(state).leaf_ttl):
        raise InvalidRequest(
            f"TTL: {short_duration(request.ttl)} is longer than LeafCertTTL; use at most {short_duration(longest)}"
        )
    claims = service_claims(state, request.service, former.claims, request.names, now)
    grant = ServiceGrant(claims, former.ttl if request.ttl is None else request.ttl)
    if former == NO_GRANT != grant and len(grants_of(state).services) >= SERVICES_MAX:
        raise Conflict(f"{SERVICES_MAX} services have a grant, which is the limit; delete some, or use LeafDNSNames")
    return grant


def _warnings(
    state: CAState, request: _Request, former: ServiceGrant, grant: ServiceGrant, ends: int | None, now: int
) -> Iterator[Note]:
    """``ends`` is when the last leaf of the service expires."""
    service = request.service
    by_template = dns_names(service, settings_of(state).leaf_domains)
    if service in state.denied:
        yield Note(
            NoteCode.SERVICE_DENIED,
            f"{service} is denied, so it gets no new leaf",
            service=service,
        ).with_remedy(run(f"services allow {last_argument(service)}", to="end that"))
    if ends is None:  # `apply` decides by this code whether a lost name is free at once
        yield Note(
            NoteCode.NO_LIVE_LEAF,
            f"{service} has no live leaf; if you expected one, check the name",
            services=[service],
        )
    elif lost := [each.name for each in former.claims if each not in grant.claims and each.name not in by_template]:
        yield Note(
            NoteCode.GRANTED_NAMES_LOST,
            f"clients that connect to {', '.join(lost)} refuse the new leaves; former ones are valid until {format_time(ends)}",
            names=lost,
            until=format_time(ends),
        )
    added = [each for each in grant.claims if each not in former.claims]
    yield from (*sharing_warnings(state, added, "", now), *address_warnings(state, added))
    names = {service, service.removesuffix("-sidecar-proxy")}
    yield from late_agents_warning(host for host in state.acl.hosts.values() if not names.isdisjoint(host.services))


def _outage_text(ttl: int) -> Note:
    agents, others = (short_duration(ttl * percent // 100) for percent in (_LEFT_FOR_AGENTS, _LEFT_FOR_OTHERS))
    return Note(
        NoteCode.OUTAGE_TOLERANCE,
        f"Leaves of {short_duration(ttl)} survive an outage of the CA of {agents} with an agent or Identity, "
        f"and of {others} with other clients.",
        ttl=short_duration(ttl),
        agents=agents,
        others=others,
    )
