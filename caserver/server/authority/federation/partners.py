"""Adds, changes and removes partners, on the leader."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

import structlog
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note, distinct
from caserver.common.text.quoting import first_few, printable
from caserver.errors import Conflict, InvalidRequest, NotFound, NotInitialized
from caserver.pki.certificates import der_fingerprint, load_certificate, public_key_der
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe import check_service_name, domain_of, foreign_domain_problem
from caserver.pki.spiffe_bundle import Contents, Owner, other_domains, own_roots, read_file
from caserver.remedies import run
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.federation.endpoints import Download, Fetcher, FetchFailed, left_out, normalized, stored
from caserver.server.authority.federation.offers import FetchResult, leaf_domains
from caserver.server.authority.federation.refresh import expires_at
from caserver.server.authority.writes import Attempt, WriteHandlers
from caserver.server.operations.federation import ChangePartner, Federate, PartnerChanged
from caserver.server.replication.log import Log
from caserver.server.state.machine.expiry import services_with_leaves
from caserver.server.state.machine.federation_apply import is_same_source, partner_named, partners_of
from caserver.server.state.stored.commands import AddPartner, PartnerCommand, RemovePartner, SetPartnerServices
from caserver.server.state.stored.federation import PARTNERS_MAX, SERVICES_MAX, Bundle, Partner, Remote
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.views.partner_views import bundle_problem, bundle_refusal

_log = structlog.get_logger("caserver.authority.federation")


class Partners:
    """Executes the requests of operators. A retry has no second effect."""

    def __init__(self, log: Log, *, guard: ClockGuard, download: Download, clock: Clock, entropy: Entropy) -> None:
        self._log, self._download, self._clock, self._entropy = log, download, clock, entropy
        self._guard = guard  # hosts order additions and removals by their times
        self.write_handlers: WriteHandlers = {
            Federate: lambda write, request: write.once(partial(self._add, request), repeated=_repeated),
            ChangePartner: lambda write, request: write.once(partial(self._change, request), repeated=_repeated),
        }

    async def _add(self, request: Federate, attempt: Attempt) -> PartnerChanged:
        state = attempt.state
        present = _replaced(state, request)
        _require_bundle(state, present)
        owner = _owner(request.trust_domain, present)
        wanted, in_file = _wanted(request, present, owner)
        answer = await self._fetched(wanted, state, owner)
        partner = replace(wanted, bundle=answer.bundle, remote=answer.remote)
        _require_bundle(self._log.state, present)  # the fetch may have taken seconds
        self._guard.require()
        now = epoch_seconds(self._clock)
        command = AddPartner(attempt.caller.request_id, now, _added_at(present), partner, request.services is None)
        index = await _commit(attempt, command, "added")
        faults = map(printable, filter(None, (in_file, answer.fault)))
        omissions = distinct(Note(NoteCode.PARTNER_BUNDLE_INCOMPLETE, fault, reason=fault) for fault in faults)
        warnings = *omissions, *_warnings(state, partner, request.services or (), now), *_equal_domains(state, answer)
        return PartnerChanged(index, (*warnings, *(_replacement_warnings(present, partner) if present else ())))

    async def _fetched(self, partner: Partner, state: CAState, owner: Owner) -> FetchResult:
        """Prove that the endpoint works, and return its answer.

        A first bundle only verifies the endpoint, so its sequence number does not count.
        """
        if not partner.endpoint.urls:
            return FetchResult(partner.bundle, partner.remote)
        if upstreams := other_domains(partner.bundle.roots, partner.trust_domain):
            owner = replace(owner, upstreams=upstreams | owner.upstreams, is_first=False)
        fetcher = Fetcher(self._download, clock=self._clock, entropy=self._entropy)
        try:
            result = await fetcher.fetch(replace(partner, bundle=Bundle(partner.bundle.roots)), state, owner)
        except FetchFailed as exc:
            leader = self._log.leadership.node
            error = InvalidRequest(f"{leader} cannot fetch the bundle, so nothing has changed: {exc.fault.reason}")
            raise (error.with_remedy(exc.fault.remedy) if exc.fault.remedy else error) from None
        if result.has_refused_root or (result.fault and not (result.bundle.roots or result.bundle.jwt_keys)):
            raise InvalidRequest(f"nothing has changed, because {printable(result.fault)}")
        return result

    async def _change(self, request: ChangePartner, attempt: Attempt) -> PartnerChanged:
        state, domain = attempt.state, request.trust_domain
        if (present := partner_named(state, domain)) is None:
            known = [each.trust_domain for each in partners_of(state)]
            others = f"partners are: {first_few(known)}" if known else "there is none"
            raise NotFound(f'there is no partner "{printable(domain[:255])}"; {others}')
        now = present.added_at if self._guard.fault() else epoch_seconds(self._clock)  # a removal cannot wait
        head = attempt.caller.request_id, now, present.added_at, domain
        services = None if request.services is None else _checked(request.services)
        command = RemovePartner(*head) if services is None else SetPartnerServices(*head, services)
        index = await _commit(attempt, command, "removed" if services is None else "changed")
        lost = set(present.services) - set(services or ())
        unknown: Iterable[Note] = ()
        if services is not None:
            live = services_with_leaves(state.ledger, now)
            lost &= live  # a mistyped name has no program
            unknown = _unknown_services(services, live)
        return PartnerChanged(index, (*(_removal_warnings(domain, sorted(lost)) if lost else ()), *unknown))


async def _commit(attempt: Attempt, command: PartnerCommand, event: str) -> int:
    index = await attempt.commit_once(command)
    _log.warning(f"partner {event}", partner=command.trust_domain, source=attempt.caller.source, index=index)
    return index


def _repeated(_state: CAState, record: RequestRecord) -> PartnerChanged:
    return PartnerChanged(record.index)


def _replaced(state: CAState, request: Federate) -> Partner | None:
    """Return the partner that a request replaces; an error if its trust domain cannot be added."""
    domain, present = request.trust_domain, partner_named(state, request.trust_domain)
    if state.active_root is None:
        raise NotInitialized.yet()
    if problem := foreign_domain_problem(domain):
        raise InvalidRequest(f'the trust domain "{printable(domain[:255])}" {problem}; write it as in example.org')
    if domain == state.trust_domain:
        raise InvalidRequest(
            f"{domain} is the trust domain of this cluster, for which no partner may speak; use the string or the "
            "domain of the other cluster. Two clusters with the same trust domain cannot federate"
        )
    if present and not request.replace:
        raise Conflict(f"{domain} is a partner already; to trust this source for it from now on, add -replace")
    if not present and len(partners_of(state)) >= PARTNERS_MAX:
        raise InvalidRequest(f"there are {PARTNERS_MAX} partners, which is the limit; remove one first")
    return present


def _require_bundle(state: CAState, present: Partner | None) -> None:
    """Refuse a new partner that could not get our roots. A present one may be replaced: its source may be an impostor."""
    if present:
        return
    if refusal := bundle_refusal(state):
        raise Conflict(f"a partner could not get our roots: {refusal}")
    if state.change and state.change.configuration.effective.wants_mldsa:
        raise Conflict("a change to an ML-DSA root is in progress, and a partner could not get such a root")


def _owner(domain: str, present: Partner | None) -> Owner:
    """Return the rules for the first bundle. A new source keeps the upstream CAs of the partner that it replaces."""
    before = own_roots(present.bundle.roots, Owner(domain))[0] if present else ()
    return Owner(domain, other_domains(before, domain))


def _wanted(request: Federate, present: Partner | None, owner: Owner) -> tuple[Partner, str]:
    """Return the partner before its first fetch, and what is left out of its file; InvalidRequest."""
    endpoint = normalized(request.endpoint)
    serves_itself = domain_of(endpoint.spiffe_id) == request.trust_domain
    if bool(request.bundle) != (needs_bundle := endpoint.profile == "file" or serves_itself):
        raise InvalidRequest(
            f"{'give' if needs_bundle else 'leave out'} the bundle (-bundle); it belongs to the profile file, and to "
            "https_spiffe with an endpoint of the partner's own trust domain"
        )
    if serves_itself and endpoint.ca_pem:
        raise InvalidRequest("leave out the CAs of the endpoint (-endpoint-ca); the bundle verifies it")
    try:
        found = read_file(request.bundle, owner) if request.bundle else Contents((), ())
    except ValueError as exc:
        raise InvalidRequest(f"the bundle {exc}") from None
    remote = None
    if endpoint.profile == "caserver":
        known = present.remote if present and is_same_source(present, request.authorities) else None
        remote = Remote(request.authorities, withdrawals=known.withdrawals if known else ())
    kept = present.services if present else ()
    services = kept if request.services is None else _checked(request.services)
    return Partner(request.trust_domain, services, endpoint, stored(found), remote), left_out(found)


def _checked(services: tuple[str, ...]) -> tuple[str, ...]:
    if len(services) > SERVICES_MAX:
        raise InvalidRequest(f"there are {len(services)} services; the limit for one partner is {SERVICES_MAX}")
    for each in services:
        if each in ("", "*"):
            raise InvalidRequest(f'"{each}" is not a service; name each one that gets the bundle')
        check_service_name(each)
    return tuple(sorted(set(services)))


def _unknown_services(services: tuple[str, ...], live: set[str]) -> Iterator[Note]:
    if names := sorted(set(services) - live):
        yield Note(
            NoteCode.NO_LIVE_LEAF,
            f"{first_few(names)} {'have' if names[1:] else 'has'} no live leaf; if you expected one, check the name",
            services=names,
        )


def _added_at(partner: Partner | None) -> int:
    return partner.added_at if partner else 0


def _withdrawn(partner: Partner) -> set[str]:
    return {name for name, count in partner.remote.withdrawals if count % 2} if partner.remote else set()


def _removal_warnings(domain: str, services: list[str]) -> Iterator[Note]:
    yield Note(
        NoteCode.PARTNER_CONNECTIONS_STAY_OPEN,
        f"open connections stay open, so restart the services that the partner may have called: {first_few(services)}",
    )
    yield Note(
        NoteCode.PARTNER_FILE_ENDS,
        f"take federated/{domain}.pem out of the configuration of {first_few(services)}: there, it trusts nobody now, and is gone after a reboot",
        partner=domain,
    )


def _replacement_warnings(former: Partner, partner: Partner) -> Iterator[Note]:
    if dropped := {*former.bundle.roots} - {*partner.bundle.roots}:
        yield Note(
            NoteCode.PARTNER_ROOTS_DROPPED,
            f"roots of the former source that are no longer trusted: {len(dropped)}. Open connections stay open; if that "
            "source was an impostor, restart the services that it may have called",
            count=len(dropped),
        )
    if returned := sorted(_withdrawn(former).intersection(map(der_fingerprint, partner.bundle.roots))):
        yield Note(
            NoteCode.PARTNER_ROOTS_RETURN,
            f"the former source had reported these roots as withdrawn, and they are trusted again: {first_few(returned)}. "
            "Ask the partner: if it has restored an old backup, it must withdraw them again",
            fingerprints=returned,
        )
    if partner.remote and len(_withdrawn(partner)) > partner.remote.withdrawals_offered:
        yield Note(
            NoteCode.PARTNER_ROOTS_STAY_REFUSED,
            "roots that this partner has reported as withdrawn stay refused, although it no longer reports that. Only if "
            "the partner has never withdrawn them, remove it and add it again",
        )


def _warnings(state: CAState, partner: Partner, named: tuple[str, ...], now: int) -> Iterator[Note]:
    domain, end = partner.trust_domain, expires_at(partner)
    if not partner.services:
        yield Note(
            NoteCode.PARTNER_HAS_NO_SERVICE,
            f"no service gets the bundle yet; give each service that accepts it to `caserver partners set {domain} -service`",
            partner=domain,
        )
    if end is None or end <= now:
        yield Note(
            NoteCode.PARTNER_HAS_NO_VALID_ROOT,
            "the bundle has no valid root, so no leaf of the partner is accepted",
            partner=domain,
        )
    roots = [load_certificate(encode_pem("CERTIFICATE", each)) for each in partner.bundle.roots]
    if upstreams := sorted(printable(each[:255]) for each in other_domains(partner.bundle.roots, domain)):
        yield Note(
            NoteCode.PARTNER_HAS_UPSTREAM,
            f"its roots belong to the trust domain {first_few(upstreams)}, which can then sign the identities of {domain}. "
            "Unless that is its upstream CA, the name or the file is wrong",
            partner=domain,
            upstreams=upstreams,
        ).with_remedy(run("partners remove", domain).given("if so"))
    if named:
        yield from _unknown_services(named, services_with_leaves(state.ledger, now))
    yield from filter(None, [bundle_problem(state, [partner])])
    if partner.remote is not None and partner.remote.confirmed is None:
        yield Note(
            NoteCode.PARTNER_DOES_NOT_TRUST_YET,
            "it does not trust this cluster yet",
            partner=domain,
        ).with_remedy(run("partners string", to="get the line that its operator must add"))
    theirs = {*map(public_key_der, roots)}
    if any(public_key_der(load_certificate(each.pem)) in theirs for each in state.roots):
        yield Note(
            NoteCode.PARTNER_HAS_OUR_ROOT,
            "both trust domains have the same root, so each can sign the identities of the other, with or without "
            "federation; give each cluster a root of its own",
            partner=domain,
        )
    yield from _overlaps(state, partner)


def _equal_domains(state: CAState, answer: FetchResult) -> Iterator[Note]:
    for domain in leaf_domains(state):
        if domain in answer.leaf_domains:
            yield Note(
                NoteCode.PARTNER_HAS_OUR_NAMES,
                f"both clusters name their services SERVICE.{domain}, so a program that admits by name, such as nginx or "
                "PostgreSQL, cannot tell the partner's services from yours; give the partner a port and a CA file of its own, "
                "or give one cluster another domain",
                domain=domain,
            )


def _overlaps(state: CAState, partner: Partner) -> Iterator[Note]:
    domain = partner.trust_domain
    others = [each for each in partners_of(state) if each.trust_domain != domain]
    if names := [each.trust_domain for each in others if {*each.bundle.roots} & {*partner.bundle.roots}]:
        yield Note(
            NoteCode.PARTNERS_SHARE_ROOT,
            f"it shares a root with {first_few(names)}, so each of these partners can sign the identities of the others",
            partner=domain,
            others=names,
        )
    if names := [each.trust_domain for each in others if domain in other_domains(each.bundle.roots, each.trust_domain)]:
        yield Note(
            NoteCode.PARTNER_IS_UPSTREAM,
            f"the bundle of {first_few(names)} has a root of {domain}, which can sign its identities. Unless that is its "
            "upstream CA, add that partner again with -replace and the right bundle",
            partner=domain,
            others=names,
        )
