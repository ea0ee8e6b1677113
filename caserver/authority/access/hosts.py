"""Hosts that get tokens for their services: a join token once, then proofs with the key of the host.

The leader judges a proof once, before the log entry, which holds the finished token. A proof counts once, because the next one
must be later.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from caserver.acl.binding_rules import SERVICE_NAME
from caserver.acl.gate import Gate, TokenHasher, refused_login
from caserver.acl.permissions import Caller
from caserver.authority.access.acl_writes import ACLWrites
from caserver.authority.access.limits import surplus
from caserver.authority.access.tokens import EXPIRES_MAX, EXPIRES_MIN, check_description
from caserver.errors import InvalidRequest, Unavailable
from caserver.fields import format_go_duration
from caserver.operations.acl import TokenWritten
from caserver.operations.ca import Removed
from caserver.operations.login import CreateJoinToken, Join, RemoveHost
from caserver.operations.request import Answer
from caserver.operations.table import Handlers
from caserver.pki.host_proof import checked_proof
from caserver.pki.jws import NotVerified
from caserver.state.acl import ServiceIdentity, Token
from caserver.state.commands import ACLCommand, DeleteHost, DeleteToken, SetHost
from caserver.state.log import Log, submit
from caserver.state.login import HOST_METHOD, Host
from caserver.state.model import CAState

TOKEN_LIFETIME = 3600  # seconds
SERVICES_MAX = 100  # of one host


class Hosts:
    """Creates join tokens, and tokens for hosts, on the leader."""

    def __init__(self, log: Log, *, gate: Gate, hasher: TokenHasher, writes: ACLWrites) -> None:
        self._log = log
        self._gate = gate
        self._hasher = hasher
        self._writes = writes
        self.handlers: Handlers = {
            CreateJoinToken: partial(writes.manage, self._create_join_token),
            Join: self._join,
            RemoveHost: partial(writes.manage, self._remove),
        }

    def _create_join_token(self, state: CAState, caller: Caller, request: CreateJoinToken) -> ACLCommand:
        now = self._writes.now
        _check_services(request.services)
        check_description(request.description)
        if not EXPIRES_MIN <= request.lifetime <= EXPIRES_MAX:
            least, most = (format_go_duration(float(each)) for each in (EXPIRES_MIN, EXPIRES_MAX))
            raise InvalidRequest(f"TTL: a join token is valid for {least} to {most}")
        host = Host(
            id=request.host_id,
            description=request.description,
            services=tuple(dict.fromkeys(request.services)),
            credential=self._hasher.hash(state, request.secret),
            created_at=now,
            expires_at=now + request.lifetime,
        )
        return SetHost(caller.request_id, now, host, b"", 0)

    async def _join(self, caller: Caller, request: Join) -> Answer:
        answer = await self._writes.manage(self._token_of_proof, caller, request)
        if isinstance(answer, TokenWritten) and (oldest := surplus(self._log.state.acl, answer.token.subject)):
            command = DeleteToken(f"{caller.request_id} surplus", self._writes.now, oldest.accessor_id)
            with suppress(Unavailable):  # the host needs its answer, and the token expires anyway
                await submit(self._log, command)
        return answer

    def _token_of_proof(self, state: CAState, caller: Caller, request: Join) -> ACLCommand:
        now = self._writes.now
        try:
            credential, proved_at = checked_proof(request.proof.reveal(), now)
            former = self._former(state, request, credential, proved_at)
        except NotVerified as exc:
            raise refused_login(self._gate, caller, needs="a host", reason=f"the proof was refused: {exc}") from None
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
            subject=former.id,
        )
        host = replace(former, credential=credential, expires_at=None, proved_at=proved_at)
        return SetHost(caller.request_id, now, host, former.credential, former.modify_index, token)

    def _former(self, state: CAState, request: Join, credential: bytes, proved_at: int) -> Host:
        """Return the host as it was before the proof; NotVerified if it may not have a token.

        A host that joined with this join token before comes back with its key, for example because an answer was lost.
        """
        hosts, join_token = state.acl.hosts, request.join_token
        waiting = None if join_token is None else hosts.get(self._hasher.hash(state, join_token))
        if waiting is not None and waiting.expires_at is not None and waiting.expires_at > self._writes.now:
            return waiting
        known = hosts.get(credential)
        if known is None:
            raise NotVerified("the host is unknown, and its join token is missing, used or expired")
        if proved_at <= known.proved_at:
            raise NotVerified("the host has sent a later proof before")
        return known

    def _remove(self, state: CAState, caller: Caller, request: RemoveHost) -> ACLCommand | Removed:
        if state.acl.host(request.host_id) is None:
            return Removed(state.index)
        return DeleteHost(caller.request_id, self._writes.now, request.host_id)


def _check_services(services: tuple[str, ...]) -> None:
    if not 1 <= len(services) <= SERVICES_MAX:
        raise InvalidRequest(f"Services: name 1 to {SERVICES_MAX} services")
    for each in services:
        if not SERVICE_NAME.fullmatch(each):
            raise InvalidRequest(f"Services: \"{each}\" is not valid; use lower-case letters, digits, '-' and '_'")
