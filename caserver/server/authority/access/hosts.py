"""Hosts that get tokens for their services: a join token or a JWT once, then proofs with the key of the host.

The leader judges a proof once, before the log entry, which holds the finished token. A proof counts once, because the next one
must be later. A key may be on several machines, so a join never changes the services or names of a key.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.text.fields import format_go_duration
from caserver.common.text.times import format_time
from caserver.errors import Conflict, ErrorCode, InvalidRequest, PermissionDenied, Unavailable
from caserver.pki.host_proof import SKEW_MAX, Untimely, checked_proof
from caserver.pki.jws import NotVerified
from caserver.remedies import Remedy, outside, run, wait
from caserver.server.acl.binding_rules import SERVICE_NAME
from caserver.server.acl.gate import DENIED, Gate, TokenHasher, refused_login
from caserver.server.acl.permissions import Caller
from caserver.server.acl.refusals import A_HOST
from caserver.server.authority.access.acl_writes import ACLWrites
from caserver.server.authority.access.jwt_check import JWTCheck
from caserver.server.authority.access.limits import SERVICES_MAX, SIZE_NEAR, require_room_for_bar, surplus
from caserver.server.authority.access.machine_joins import new_host
from caserver.server.authority.access.tokens import EXPIRES_MAX, EXPIRES_MIN, check_description
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.grants.claims import with_claims
from caserver.server.authority.writes import Write, WriteHandlers
from caserver.server.operations.acl import TokenWritten
from caserver.server.operations.ca import Removed
from caserver.server.operations.grants import Names
from caserver.server.operations.login import (
    BarName,
    CreateJoinToken,
    EnsureInvited,
    HostEnsured,
    Join,
    RemoveHost,
    UpdateHost,
)
from caserver.server.operations.request import Answer
from caserver.server.replication.log import Log, submit
from caserver.server.state.machine.host_ends import end_after_login
from caserver.server.state.machine.join_groups import member_of
from caserver.server.state.machine.name_bars import bar_on_name, has_lasting_name, is_in_use
from caserver.server.state.machine.removals import is_deleted_key, key_conflict
from caserver.server.state.stored.acl import ACLState, ServiceIdentity, Token
from caserver.server.state.stored.commands import ACLCommand, DeleteHost, DeleteToken, EnsureHost, SetHost
from caserver.server.state.stored.level_numbers import NAMES_LEVEL, PRESENCE_LEVEL
from caserver.server.state.stored.login import HOST_METHOD, TOKEN_LIFETIME, Contact, Host
from caserver.server.state.stored.machine_commands import DismissHost
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.name_bar import NameBar, SetNameBar
from caserver.server.state.views.contacts import CONTACTS_MAX, has_joined_again, with_contact
from caserver.server.state.views.hosts import check_name, find_host
from caserver.server.state.views.lifecycle import EXPIRED_KEPT

USES_MAX = 10_000  # of one join token
_GROUP_EXPIRES_MAX = 90 * 86400  # seconds; of a join token for several hosts, which stays in a launch template
_NEW_KEY = "upgrade the workload agent, or remove its key (host.key, or key_file); then join again with the same token"


class Hosts:
    """Creates join tokens, and tokens for hosts, on the leader."""

    def __init__(
        self, log: Log, *, gate: Gate, hasher: TokenHasher, writes: ACLWrites, guard: ClockGuard, jwts: JWTCheck
    ) -> None:
        self._jwts = jwts
        self._log = log
        self._gate = gate
        self._hasher = hasher
        self._writes = writes
        self._guard = guard
        self._told: set[bytes] = set()  # join tokens whose sender was told that it needs a new key
        self.write_handlers: WriteHandlers = {
            CreateJoinToken: partial(writes.manage, self._create_join_token),
            EnsureInvited: partial(writes.manage, self._ensure),
            BarName: partial(writes.manage, self._bar_name),
            Join: self._join,
            UpdateHost: partial(writes.manage, self._update),
            RemoveHost: partial(writes.manage, self._remove),
        }

    def _create_join_token(self, state: CAState, caller: Caller, request: CreateJoinToken) -> ACLCommand:
        now = self._writes.now
        _check_services(request.services)
        check_description(request.description)
        if request.name is not UNSET:
            owners = state.acl.hosts_named(request.name)
            check_name(state.acl, request.name, request.host_id, _past_expired_token(owners, request, now))
        uses = 1 if request.uses is UNSET else request.uses
        if not 1 <= uses <= USES_MAX:
            raise InvalidRequest(f"Uses: {uses} is not valid; a join token admits 1 to {USES_MAX} hosts")
        _check_lifetime(request.lifetime, EXPIRES_MAX if uses == 1 else _GROUP_EXPIRES_MAX)
        host = Host(
            id=request.host_id,
            description=request.description,
            services=tuple(dict.fromkeys(request.services)),
            credential=self._hasher.hash(state, request.secret),
            created_at=now,
            expires_at=now + request.lifetime,
            name=request.name,
            uses=UNSET if uses == 1 else uses,
        )
        host = self._with_names(state, host, request.names) if request.names else host
        return SetHost(caller.request_id, now, host, b"", 0)

    def _ensure(self, state: CAState, caller: Caller, request: EnsureInvited) -> ACLCommand | HostEnsured:
        """Never invite a host that has joined: a machine that claims to have lost its key may be the thief's."""
        now = self._writes.now
        _check_services(request.services)
        check_description(request.description)
        _check_lifetime(request.lifetime, EXPIRES_MAX)
        known = _ensurable(state, request.name)
        before = known or Host(request.host_id, "", (), b"", now, now, name=request.name)
        is_same_set = {*before.services} == {*request.services}
        services = before.services if is_same_set else tuple(dict.fromkeys(request.services))
        names = Names(request.names.dns_names or (), request.names.ip_addresses or (), request.names.shared)
        host = self._with_names(state, replace(before, services=services, description=request.description), names)
        if host.expires_at is not None:
            credential = self._hasher.hash(state, request.secret)
            host = replace(
                host, id=request.host_id, credential=credential, created_at=now, expires_at=now + request.lifetime
            )
        if host == known:
            return HostEnsured(host, is_changed=False)
        return EnsureHost(caller.request_id, now, host, before.credential, before.modify_index)

    def _bar_name(self, state: CAState, caller: Caller, request: BarName) -> ACLCommand:
        """Refuse the name of a present host or invitation: a bar alone would leave the thief that host."""
        if named := state.acl.hosts_named(request.name):
            host, has_joined = named[0], is_in_use(state, request.name)
            remedy = run("revoke", f"-host={host.id}") if has_joined else run("hosts delete", host.id)
            raise Conflict(f'a host or a join token has the name "{host.name}"').with_remedy(remedy.first())
        check_name(state.acl, request.name, "")
        return SetNameBar(caller.request_id, self._writes.now, request.name, is_barred=True)

    def _update(self, state: CAState, caller: Caller, request: UpdateHost) -> ACLCommand:
        host = known = find_host(state.acl, request.host)
        if request.services is not None:
            _check_services(request.services)
            host = replace(host, services=tuple(dict.fromkeys(request.services)))
        if request.name is not None and request.name != known.name:
            check_name(state.acl, request.name, host.id)
            host = replace(host, name=request.name)
        if request.description is not None:
            check_description(request.description)
            host = replace(host, description=request.description)
        host = self._with_names(state, host, request.names)
        return SetHost(caller.request_id, self._writes.now, host, known.credential, known.modify_index)

    def _with_names(self, state: CAState, host: Host, names: Names) -> Host:
        if names.is_given:
            self._guard.require()  # the clock decides whether a former owner still has a name
        return with_claims(state, host, names, self._writes.now)

    async def _join(self, write: Write, request: Join) -> Answer:
        if request.auth_method and request.bearer:
            await self._jwts.await_keys(request.auth_method, request.bearer)
        answer = await self._writes.manage(self._token_of_proof, write, request)
        if isinstance(answer, TokenWritten) and (oldest := surplus(self._log.state.acl, answer.token.subject)):
            await self._delete_surplus(oldest, f"{write.caller.request_id} surplus")
        return answer

    async def _delete_surplus(self, token: Token, request_id: str) -> None:
        with suppress(Unavailable):  # the host needs its answer, and the token expires anyway
            await submit(self._log, DeleteToken(request_id, self._writes.now, token.accessor_id))

    def _token_of_proof(self, state: CAState, caller: Caller, request: Join) -> ACLCommand:
        now = self._writes.now
        try:
            credential, proved_at, machine = checked_proof(request.proof.reveal(), now)
            new = self._new_host(state, caller, request, credential, machine["former"])
            former = new or self._former(state, caller, request, credential, proved_at)
        except NotVerified as exc:
            refusal = refused_login(self._gate, caller, needs=A_HOST, reason=f"the proof was refused: {exc}")
            if isinstance(exc, Untimely):
                explained = PermissionDenied(f"{refusal.detail}: {exc}")
                raise explained.with_code(ErrorCode.UNTIMELY_PROOF, next_proof=str(exc.wanted)) from None
            raise refusal from None
        host = former if former.uses is UNSET else member_of(former, credential, now)
        host = replace(host, credential=credential, expires_at=None, proved_at=proved_at, kept_until=UNSET)
        if state.level >= NAMES_LEVEL:
            host = _with_machine(state, host, _address(caller), machine, is_join=bool(new or former.expires_at))
        if state.level >= PRESENCE_LEVEL and host.principal:  # no other host could join again
            host = replace(host, ephemeral_until=self._end_of(state, host, now) if machine["ephemeral"] else UNSET)
        token = Token(
            accessor_id=request.accessor_id,
            secret_hash=self._hasher.hash(state, request.secret),
            description="token of a host",
            policies=(),
            service_identities=tuple(map(ServiceIdentity, former.services)),
            local=True,
            created_at=now,
            expires_at=now + TOKEN_LIFETIME,
            auth_method=HOST_METHOD,
            subject=host.id,
        )
        return SetHost(caller.request_id, now, host, b"" if new else former.credential, former.modify_index, token)

    def _end_of(self, state: CAState, host: Host, now: int) -> int:
        """Only a trusted clock moves the end of an ephemeral host to an earlier time: its leaves may still be valid."""
        end = end_after_login(state, now)
        return max(end, host.ephemeral_until or 0) if self._guard.fault() else end

    def _new_host(self, state: CAState, caller: Caller, request: Join, credential: bytes, former: str) -> Host | None:
        """A key that calls itself the former key only asks whether it is still a host. Other disks may have it, too."""
        if former == credential.hex() and credential not in state.acl.hosts:
            return None
        try:
            return new_host(self._jwts, state, request, credential, self._writes.now)
        except NotVerified as exc:
            raise self._jwts.refusal(caller, request.auth_method or "", exc) from None

    def _former(self, state: CAState, caller: Caller, request: Join, credential: bytes, proved_at: int) -> Host:
        """Return the host as it was before the proof; NotVerified if it may not have a token.

        A host that joined with this join token before comes back with its key, for example because an answer was lost.
        """
        hosts, join_token, now = state.acl.hosts, request.join_token, self._writes.now
        known = hosts.get(credential)
        waiting = None if join_token is None else hosts.get(self._hasher.hash(state, join_token))
        if known is not None and waiting is not None and known.joined_with == waiting.id:
            waiting = None  # an agent sends its join token with each login
        if waiting is not None and waiting.expires_at is not None and waiting.expires_at > now:
            if not (conflict := key_conflict(state, credential, waiting)):
                return waiting
            refused_login(self._gate, caller, needs=A_HOST, reason=f"{conflict}; {_NEW_KEY}")
            # Only once: agents of former releases send their join token with each login, and must keep their services.
            if known is None or waiting.credential not in self._told:
                self._told = {each for each in self._told if each in hosts} | {waiting.credential}
                raise PermissionDenied(f"{DENIED}: {conflict}; {_NEW_KEY}")
        if known is None:
            raise NotVerified(_why_unknown(state, credential))
        if proved_at <= (used := _used_until(state.acl, known, now)):
            raise Untimely("the host has sent a later proof before", max(now, used + 1))
        return known

    def _remove(self, state: CAState, caller: Caller, request: RemoveHost) -> ACLCommand | Removed:
        if (host := state.acl.host(request.host_id)) is None:
            return Removed(state.index)
        if request.may_rejoin and (host.principal or has_lasting_name(state, host)):
            return DismissHost(caller.request_id, self._writes.now, host.id)
        if host.principal:
            require_room_for_bar(state, "delete this host with -rejoin, or first readmit machines that no longer exist")
        return DeleteHost(caller.request_id, self._writes.now, request.host_id)


def _why_unknown(state: CAState, credential: bytes) -> str:
    """Return the reason for the log. Refusals are counted by their reason, so it has nothing that a caller can choose."""
    cause = "the host is unknown, and its join token is missing, used or expired"
    if is_deleted_key(state, credential):
        cause = "the key belongs to a deleted host"
    return (
        f"{cause}; only if the machine at this source is yours and was not stolen, stop its agent, or let it join again: "
        "start the agent with -join-file and a new join string of `caserver invite`"
    )


def _ensurable(state: CAState, name: str) -> Host | None:
    """Return the host or join token with this name, if there is one. Conflict if a repeated invitation must not touch it."""
    if (bar := bar_on_name(state, name)) is not None:
        fate = "revoked" if isinstance(bar, NameBar) and bar.is_revoked else "revoked, deleted or renamed"
        problem = f'the name "{bar.name}" is barred, because its host was {fate} at {format_time(bar.at)}'
        remedy = run("readmit", bar.name).given("if no thief has that machine")
        raise Conflict(problem).with_code(ErrorCode.NAME_BARRED, name=bar.name).with_remedy(remedy)
    known = min(state.acl.hosts_named(name), key=lambda host: host.create_index, default=None)
    check_name(state.acl, name, known.id if known else "")
    if known is not None and known.uses:
        raise Conflict(f'"{name}" is the name of a join token for several hosts; choose another name')
    return known


def _with_machine(state: CAState, host: Host, address: str, machine: dict[str, str], *, is_join: bool) -> Host:
    """Return the host with the contact of its latest proof."""
    at = host.proved_at
    contact = Contact(address, machine["label"], machine["release"], machine["disk"], machine["boot"], at, at)
    with suppress(ValueError):  # not hexadecimal
        key = bytes.fromhex(machine["former"]) if is_join else b""
        former = state.acl.hosts.get(key)
        if former is not None and has_joined_again(former, contact):
            host = replace(host, follows=(former.credential, former.proved_at))
        elif former is None and state.restored_index and key not in {b"", host.credential}:
            host = replace(host, follows=(key, at))  # a restore may have lost that host; see ``holders.lost_hosts``
    remember = max([TOKEN_LIFETIME, *(root.leaf_ttl_max for root in state.roots)])
    most = CONTACTS_MAX if state.acl.lookup.size < SIZE_NEAR else 1
    return replace(host, contacts=with_contact(host, contact, remember=remember, most=most))


def _address(caller: Caller) -> str:
    """Return the address of a caller without its port."""
    remote = caller.source.partition(" ")[2]
    return (remote.rpartition(":")[0] or remote).removeprefix("::ffff:")


def _used_until(acl: ACLState, host: Host, now: int) -> int:
    """Return the time up to which a proof of the host may be a replay.

    A stored proof from the future does not count. It has replaced the times of earlier proofs, but their tokens tell them.
    """
    if host.proved_at <= now + SKEW_MAX:
        return host.proved_at
    tokens = acl.tokens_in(acl.group(HOST_METHOD, host.id))
    return max((each.created_at + SKEW_MAX for each in tokens if each.created_at <= now), default=0)


def _check_lifetime(lifetime: int, longest: int) -> None:
    if not EXPIRES_MIN <= lifetime <= longest:
        least, most = (format_go_duration(float(limit)) for limit in (EXPIRES_MIN, longest))
        raise InvalidRequest(f"TTL: a join token is valid for {least} to {most}")


def _past_expired_token(owners: Sequence[Host], request: CreateJoinToken, now: int) -> Remedy | None:
    """Return how to get a name that an expired join token has. A deletion would fail once the leader has removed it."""
    for owner in owners:
        if owner.expires_at is None or owner.expires_at > now:
            continue
        if not owner.uses and request.uses in {UNSET, 1}:
            return outside("that join token has expired, so repeat the command with -ensure, which replaces it")
        left = max(0, owner.expires_at + EXPIRED_KEPT - now)
        return wait(left + 1, until="the leader has removed that expired join token").first()
    return None


def _check_services(services: tuple[str, ...]) -> None:
    if not 1 <= len(services) <= SERVICES_MAX:
        raise InvalidRequest(f"Services: name 1 to {SERVICES_MAX} services")
    for each in services:
        if not SERVICE_NAME.fullmatch(each):
            raise InvalidRequest(f"Services: \"{each}\" is not valid; use lower-case letters, digits, '-' and '_'")
