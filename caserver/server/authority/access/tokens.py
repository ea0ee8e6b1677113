"""The leader's decisions on tokens and policies. Error texts are Consul's, but a caller's mistake is always a 4xx."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Protocol

import structlog
from msgspec.structs import replace

from caserver.common.environment import Entropy, Workers
from caserver.common.text.fields import Secret, format_go_duration
from caserver.errors import (
    ACLDisabled,
    CaserverError,
    Conflict,
    ErrorCode,
    InvalidRequest,
    NotFound,
    PermissionDenied,
)
from caserver.remedies import Remedy, outside, run
from caserver.server.acl.binding_rules import SERVICE_NAME
from caserver.server.acl.gate import SHA256_LEVEL, Gate, TokenHasher, recorded, unknown_token
from caserver.server.acl.permissions import MANAGEMENT, MANAGEMENT_RULES, Caller
from caserver.server.acl.policy_text import parse_rules
from caserver.server.authority.access.acl_writes import ACLWrites
from caserver.server.authority.writes import Attempt, Submit, Write, WriteHandlers
from caserver.server.config.acl_settings import ALLOW, DENY, ACLSettings
from caserver.server.keys.bootstrap_secret import FILE, BootstrapSecret
from caserver.server.operations.acl import (
    BootstrapACL,
    ChangeACLMode,
    CloneToken,
    CreatePolicy,
    CreateToken,
    ModeStored,
    OfferACLMode,
    PolicyFields,
    RemovePolicy,
    RemoveToken,
    TokenFields,
    UpdatePolicy,
    UpdateToken,
)
from caserver.server.operations.ca import Removed
from caserver.server.operations.request import Answer
from caserver.server.replication.log import Log, submit
from caserver.server.state.machine.removals import may_create_initial
from caserver.server.state.stored.acl import (
    ANONYMOUS_ID,
    INITIAL_DESCRIPTION,
    MANAGEMENT_DESCRIPTION,
    MANAGEMENT_ID,
    MANAGEMENT_NAME,
    RESERVED_PREFIX,
    ACLMode,
    ACLState,
    Grant,
    Policy,
    ServiceIdentity,
    Token,
    new_id,
)
from caserver.server.state.stored.commands import (
    ACLBootstrap,
    ACLCommand,
    ACLInitialize,
    DeletePolicy,
    DeleteToken,
    SetACLMode,
    SetPolicy,
    SetToken,
)
from caserver.server.state.stored.level_numbers import REMOVALS_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Reason
from caserver.server.state.views.versions import index_of, require_version

EXPIRES_MIN, EXPIRES_MAX = 60, 24 * 3600  # seconds (Consul's defaults)
BOOTSTRAP_DESCRIPTION = "Bootstrap Token (Global Management)"
DESCRIPTION_MAX = 1024
SECRET_MISSING = (
    f"Permission denied: show the bootstrap secret as the token; it is in the file {FILE} in the data_dir of every server; "
    "give that file to `caserver acl bootstrap -token-file`"
)
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_POLICY_NAME = re.compile(r"[A-Za-z0-9\-_]{1,128}")

_log = structlog.get_logger("caserver.authority.tokens")


def _is_too_early(state: CAState, initial: Secret | bytes) -> bool:
    return isinstance(initial, bytes) and state.level < SHA256_LEVEL


class ResetFile(Protocol):
    """File that an operator puts into the leader's data directory to allow another bootstrap."""

    def read(self) -> int:
        """Return the index in the file, 0 if there is no file."""
        ...

    def remove(self) -> None:
        """Remove the file: it allows one bootstrap."""
        ...


class Tokens:
    """Creates, changes and deletes tokens and policies on the leader."""

    def __init__(
        self,
        log: Log,
        *,
        gate: Gate,
        settings: Callable[[], ACLSettings],
        hasher: TokenHasher,
        secret: BootstrapSecret | None,
        reset: ResetFile,
        writes: ACLWrites,
        entropy: Entropy,
        workers: Workers,
    ) -> None:
        """``secret`` is needed to bootstrap; None: no secret is needed, as with ``-dev``."""
        self._log = log
        self._gate = gate
        self._settings = settings
        self._hasher = hasher
        self._secret = secret
        self._reset = reset
        self._writes = writes
        self._entropy = entropy
        self._workers = workers  # parse rules: that can take as long as a heartbeat
        self.write_handlers: WriteHandlers = {
            OfferACLMode: self._offer_mode,
            ChangeACLMode: partial(writes.write, self._set_mode),
            BootstrapACL: self._bootstrap,
            CreateToken: partial(writes.manage, self._create_token),
            UpdateToken: partial(writes.manage, self._update_token),
            CloneToken: partial(writes.manage, self._clone_token),
            RemoveToken: partial(writes.manage, self._remove_token),
            CreatePolicy: partial(self._write_policy, self._create_policy),
            UpdatePolicy: partial(self._write_policy, self._update_policy),
            RemovePolicy: partial(writes.manage, self._remove_policy),
        }

    async def initialize(self) -> None:
        """With ACLs on, create the built-in token and policy, and the management token of this server's settings.

        Stores the mode of this server's settings if none is stored.
        """
        if (mode := self._gate.mode).enabled:
            is_further = self.creates_initial
            await self._initialize(partial(submit, self._log), mode, self._settings().initial)
            if is_further:
                _log.warning("acl.tokens.initial_management of this server has become a further management token")

    @property
    def creates_initial(self) -> bool:
        """Whether ``initialize`` would add a management token to a cluster that has its ACLs already."""
        state, given = self._log.state, self._settings().initial
        if given is None or not (state.acl.mode and state.acl.mode.enabled) or _is_too_early(state, given):
            return False
        try:
            hashed = self._initial_hash(state, given)
        except CaserverError:  # this server lacks the key of the tokens, which is a fault of its own
            return False
        return state.acl.token_of(hashed) is None and may_create_initial(state, hashed)

    def _initial_hash(self, state: CAState, given: Secret | bytes) -> bytes:
        return self._hasher.of_sha256(state, given) if isinstance(given, bytes) else self._hasher.hash(state, given)

    async def _initialize(self, propose: Submit, mode: ACLMode | None, initial: Secret | bytes | None) -> None:
        grants = await self._workers.run(parse_rules, MANAGEMENT_RULES)
        management = Policy(
            id=MANAGEMENT_ID,
            name=MANAGEMENT_NAME,
            description=MANAGEMENT_DESCRIPTION,
            rules=MANAGEMENT_RULES,
            grants=grants,
            datacenters=(),
        )
        command = ACLInitialize(self._writes.now, mode, management, self._initial(self._log.state, initial))
        result = await propose(command)
        if isinstance(result, Applied):
            acl = self._log.state.acl
            _log.info("ACLs initialized", mode=str(acl.mode or "not set"), tokens=len(acl.tokens))
        elif result.reason is not Reason.DUPLICATE_REQUEST:
            raise Conflict(f"ACLs were not initialized: {result.reason} {result.detail}".rstrip())

    def _initial(self, state: CAState, given: Secret | bytes | None) -> Token | None:
        """Return the token for a secret of the settings, or for its SHA-256."""
        if given is None:
            return None
        if _is_too_early(state, given):
            _log.warning(
                f"ignored acl.tokens.initial_management_sha256: it needs cluster level {SHA256_LEVEL}; "
                "run `caserver upgrade finish` and restart the leader, or use `caserver acl bootstrap`"
            )
            return None
        hashed = self._initial_hash(state, given)
        token = self._management_token(new_id(self._entropy.bytes(16)), hashed, description=INITIAL_DESCRIPTION)
        if state.acl.token_of(token.secret_hash) is not None or may_create_initial(state, token.secret_hash):
            return token
        if isinstance(given, Secret):  # a hash may stay in the file
            _log.warning("ignored acl.tokens.initial_management: its token may have been deleted; remove the setting")
        # From level 2 on, ``apply`` only remembers the secret. Below, it would create the token.
        return token if state.level >= REMOVALS_LEVEL else None

    # -- the mode

    async def _offer_mode(self, write: Write, request: OfferACLMode) -> ModeStored:
        """Store the mode of another server's settings, unless a mode is stored."""
        return await write.each_time(partial(self._store_offer, request))

    async def _store_offer(self, request: OfferACLMode, attempt: Attempt) -> ModeStored:
        self._writes.require_key()
        if attempt.state.acl.mode is None:
            initial = request.initial_management or request.initial_management_sha256 or None
            await self._initialize(attempt.submit, ACLMode(True, request.default_allow), initial)
        return ModeStored(self._gate.mode, self._log.state.acl.index)

    def _set_mode(self, state: CAState, caller: Caller, request: ChangeACLMode) -> ACLCommand:
        policy, known = request.default_policy, state.acl.mode
        if policy not in {"", ALLOW, DENY}:
            raise InvalidRequest(f'DefaultPolicy: "{policy[:64]}" is not valid; use deny or allow')
        default_allow = policy == ALLOW or (not policy and known is not None and known.default_allow)
        return SetACLMode(caller.request_id, self._writes.now, ACLMode(request.enabled, default_allow))

    # -- tokens

    async def _bootstrap(self, write: Write, request: BootstrapACL) -> Answer:
        if MANAGEMENT_ID not in self._log.state.acl.policies:  # ACLs were never on
            await write.each_time(self._create_builtins)
        try:
            return await self._writes.write(self._bootstrap_token, write, request)
        except PermissionDenied as refusal:  # log guesses of the bootstrap secret
            raise recorded(self._gate, refusal, write.caller, MANAGEMENT, operation="BootstrapACL") from None

    async def _create_builtins(self, attempt: Attempt) -> None:
        """Create the built-in token and policy, but only for a caller with the bootstrap secret."""
        state, secret = attempt.state, self._secret
        if (
            MANAGEMENT_ID not in state.acl.policies
            and secret is not None
            and secret.is_shown(state, attempt.caller.token)
        ):
            await self._initialize(attempt.submit, None, None)

    def _bootstrap_token(self, state: CAState, caller: Caller, request: BootstrapACL) -> ACLCommand:
        if not self._gate.mode.enabled and (self._secret is None or caller.token is None):
            raise ACLDisabled
        lost = state.acl.bootstrap_index
        if lost:
            given = self._reset.read()
            if not given:
                text = f"Permission denied: ACL bootstrap no longer allowed (reset index: {lost})"
                raise PermissionDenied(text).with_code(ErrorCode.BOOTSTRAP_DONE, reset_index=str(lost))
            if given != lost:
                text = f"Invalid bootstrap reset index (specified {given}, reset index: {lost})"
                raise InvalidRequest(text).with_code(ErrorCode.WRONG_RESET_INDEX, reset_index=str(lost))
        if self._secret is not None and not self._secret.is_shown(state, caller.token):
            raise PermissionDenied(SECRET_MISSING)
        if lost:
            # First of all: if the file stayed, it would allow another bootstrap after a snapshot is restored.
            self._reset.remove()
        self._check_new(state, request.accessor_id, request.secret)
        hashed = self._hasher.hash(state, request.secret)
        token = self._management_token(request.accessor_id, hashed, description=BOOTSTRAP_DESCRIPTION)
        return ACLBootstrap(caller.request_id, self._writes.now, token, lost)

    def _management_token(self, accessor_id: str, secret_hash: bytes, *, description: str) -> Token:
        return Token(
            accessor_id=accessor_id,
            secret_hash=secret_hash,
            description=description,
            policies=(MANAGEMENT_ID,),
            service_identities=(),
            local=False,
            created_at=self._writes.now,
            expires_at=None,
        )

    def _create_token(self, state: CAState, caller: Caller, request: CreateToken) -> ACLCommand:
        self._check_new(state, request.accessor_id, request.secret)
        now, fields = self._writes.now, request.fields
        if fields.auth_method:
            raise InvalidRequest("AuthMethod field is disallowed outside of Login")
        token = Token(
            accessor_id=request.accessor_id,
            secret_hash=self._hasher.hash(state, request.secret),
            description=fields.description,
            policies=(),
            service_identities=(),
            local=fields.local,
            created_at=now,
            expires_at=_expiry(fields, now),
        )
        return SetToken(caller.request_id, now, _with_permissions(state.acl, token, fields), 0)

    def _update_token(self, state: CAState, caller: Caller, request: UpdateToken) -> ACLCommand:
        accessor_id, fields = request.accessor_id, request.fields
        if not _UUID.fullmatch(accessor_id):
            raise InvalidRequest("AccessorID is not a valid UUID")
        known = self._live(state, accessor_id)
        if known is None:
            raise NotFound(f'Cannot find token "{accessor_id}"')
        if fields.secret is not None and self._hasher.hash(state, fields.secret) != known.secret_hash:
            raise InvalidRequest("Changing a tokens SecretID is not permitted")
        if fields.local != known.local:
            raise InvalidRequest(f"cannot toggle local mode of {accessor_id}")
        if fields.lifetime or fields.expires_at not in {None, known.expires_at}:
            raise InvalidRequest(f"Cannot change expiration time of {accessor_id}")
        if fields.auth_method not in {"", known.auth_method}:
            raise InvalidRequest(f"Cannot change AuthMethod of {accessor_id}")
        changed = _with_permissions(state.acl, replace(known, description=fields.description), fields)
        return SetToken(caller.request_id, self._writes.now, changed, known.modify_index)

    def _clone_token(self, state: CAState, caller: Caller, request: CloneToken) -> ACLCommand:
        source = self._live(state, request.source_id)
        if source is None:
            raise unknown_token()
        if source.auth_method:
            raise InvalidRequest("Cannot clone a token created from an auth method")
        self._check_new(state, request.accessor_id, request.secret)
        check_description(request.description)
        token = replace(
            source,
            accessor_id=request.accessor_id,
            secret_hash=self._hasher.hash(state, request.secret),
            description=request.description or source.description,
            created_at=self._writes.now,
        )
        return SetToken(caller.request_id, self._writes.now, token, 0)

    def _remove_token(
        self, state: CAState, caller: Caller, request: RemoveToken, if_own: Remedy | None = None
    ) -> ACLCommand | Removed:
        accessor_id = request.accessor_id
        if not _UUID.fullmatch(accessor_id):
            raise InvalidRequest("Accessor ID is missing or an invalid UUID")
        if accessor_id == ANONYMOUS_ID:
            raise InvalidRequest("Delete operation not permitted on the anonymous token")
        token = state.acl.tokens.get(accessor_id)
        if token is None:
            return Removed(state.index)
        if caller.token is not None and self._hasher.hash(state, caller.token) == token.secret_hash:
            refusal = InvalidRequest("Deletion of the request's authorization token is not permitted")
            raise refusal.with_remedy(if_own) if if_own else refusal
        secret, held = self._settings().initial_management, token.secret_hash
        if secret is not None and self._hasher.hash(state, secret) == held and may_create_initial(state, held):
            raise Conflict(
                "the next leader would create this token again: first remove acl.tokens.initial_management from the "
                "files of all servers, and reload them"
            )
        return DeleteToken(caller.request_id, self._writes.now, accessor_id)

    def require_removable(self, state: CAState, caller: Caller, accessor_id: str) -> None:
        """Raise the error with which the deletion of a token would be refused, if any."""
        repetition = outside(f"repeat the command with the whole ID, -accessor-id={accessor_id}")
        remedy = run("tokens replace", to="get a new token").first().then(repetition)
        self._remove_token(state, caller, RemoveToken(accessor_id), remedy)

    def _live(self, state: CAState, accessor_id: str) -> Token | None:
        token = state.acl.tokens.get(accessor_id)
        return None if token is None or token.is_expired(self._writes.now) else token

    def _check_new(self, state: CAState, accessor_id: str, secret: Secret) -> None:
        """InvalidRequest unless both are UUIDs that no token uses, neither as an accessor ID nor as a secret."""
        for name, given in (("AccessorID", accessor_id), ("SecretID", secret.reveal())):
            if not _UUID.fullmatch(given):
                raise InvalidRequest(f"Invalid Token: {name} is not a valid UUID")
            if given in state.acl.tokens or state.acl.token_of(self._hasher.hash(state, Secret(given))) is not None:
                raise InvalidRequest(f"Invalid Token: {name} is already in use")
            if given.startswith(RESERVED_PREFIX):
                raise InvalidRequest(f'Invalid Token: UUIDs with the prefix "{RESERVED_PREFIX}" are reserved')

    # -- policies

    async def _write_policy(
        self, decide: Callable[..., ACLCommand], write: Write, request: CreatePolicy | UpdatePolicy
    ) -> Answer:
        check_policy_name(request.fields.name)
        check_description(request.fields.description)
        grants = await self._workers.run(parse_rules, request.fields.rules)
        return await self._writes.manage(partial(decide, grants), write, request)

    def _create_policy(
        self, grants: tuple[Grant, ...], state: CAState, caller: Caller, request: CreatePolicy
    ) -> ACLCommand:
        name = request.fields.name
        if state.acl.policy_named(name) is not None:
            raise InvalidRequest(f'Invalid Policy: A Policy with Name "{name}" already exists')
        return SetPolicy(caller.request_id, self._writes.now, _policy(request.policy_id, request.fields, grants), 0)

    def _update_policy(
        self, grants: tuple[Grant, ...], state: CAState, caller: Caller, request: UpdatePolicy
    ) -> ACLCommand:
        policy_id, fields = request.policy_id, request.fields
        if not _UUID.fullmatch(policy_id):
            raise InvalidRequest("Policy ID invalid UUID")
        known, namesake = state.acl.policies.get(policy_id), state.acl.policy_named(fields.name)
        require_version(request.cas, index_of(known), "the policy")
        if known is None:
            raise NotFound(f"cannot find policy {policy_id}")
        if namesake is not None and namesake.id != known.id:
            raise InvalidRequest(f'Invalid Policy: A policy with name "{fields.name}" already exists')
        if known.id == MANAGEMENT_ID:
            _check_builtin(fields, known)
        return SetPolicy(caller.request_id, self._writes.now, _policy(policy_id, fields, grants), known.modify_index)

    def _remove_policy(self, state: CAState, caller: Caller, request: RemovePolicy) -> ACLCommand | Removed:
        if request.policy_id == MANAGEMENT_ID:
            raise InvalidRequest("Delete operation not permitted on the builtin global-management policy")
        if request.policy_id not in state.acl.policies:
            return Removed(state.index)
        require_version(request.cas, index_of(state.acl.policies[request.policy_id]), "the policy")
        return DeletePolicy(caller.request_id, self._writes.now, request.policy_id)


def _policy(policy_id: str, fields: PolicyFields, grants: tuple[Grant, ...]) -> Policy:
    return Policy(
        id=policy_id,
        name=fields.name,
        description=fields.description,
        rules=fields.rules,
        grants=grants,
        datacenters=fields.datacenters,
    )


def _with_permissions(acl: ACLState, token: Token, fields: TokenFields) -> Token:
    """Return ``token`` with the policies and service identities of ``fields``, without duplicates."""
    check_description(fields.description)
    policies = dict.fromkeys(_policy_id(acl, *link) for link in fields.policies)
    identities = dict.fromkeys(fields.service_identities)
    for each in identities:
        _check_identity(each, local=fields.local)
    return replace(token, policies=tuple(policies), service_identities=tuple(identities))


def _policy_id(acl: ACLState, policy_id: str, name: str) -> str:
    if policy_id:
        if policy_id not in acl.policies:
            raise InvalidRequest(f'No such ACL policy with ID "{policy_id}"')
        return policy_id
    policy = acl.policy_named(name)
    if policy is None:
        raise InvalidRequest(f'No such ACL policy with name "{name}"')
    return policy.id


def _check_identity(identity: ServiceIdentity, *, local: bool) -> None:
    name = identity.service
    if not name:
        raise InvalidRequest("Service identity is missing the service name field on this token")
    if local and identity.datacenters:
        raise InvalidRequest(f'Service identity "{name}" cannot specify a list of datacenters on a local token')
    if not SERVICE_NAME.fullmatch(name):
        raise InvalidRequest(
            f"Service identity \"{name}\" has an invalid name. Only alphanumeric characters, '-' and '_' are allowed"
        )


def _expiry(fields: TokenFields, now: int) -> int | None:
    if fields.lifetime < 0:
        raise InvalidRequest(f"Token Expiration TTL '{format_go_duration(fields.lifetime)}' should be > 0")
    if fields.lifetime and fields.expires_at is not None:
        raise InvalidRequest("Token Expiration TTL and Expiration Time cannot both be set")
    if fields.lifetime:
        expires_at = now + int(fields.lifetime)
    elif fields.expires_at is None:
        return None
    else:
        expires_at = fields.expires_at
    if expires_at < now:
        raise InvalidRequest("ExpirationTime cannot be before CreateTime")
    given, least, most = (format_go_duration(float(each)) for each in (expires_at - now, EXPIRES_MIN, EXPIRES_MAX))
    if expires_at - now > EXPIRES_MAX:
        raise InvalidRequest(f"ExpirationTime cannot be more than {most} in the future (was {given})")
    if expires_at - now < EXPIRES_MIN:
        raise InvalidRequest(f"ExpirationTime cannot be less than {least} in the future (was {given})")
    return expires_at


def check_policy_name(name: str) -> None:
    """Raise InvalidRequest unless a policy may have this name."""
    if not name:
        raise InvalidRequest("Invalid Policy: no Name is set")
    if not _POLICY_NAME.fullmatch(name):
        raise InvalidRequest("Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")


def _check_builtin(fields: PolicyFields, known: Policy) -> None:
    if fields.datacenters:
        raise InvalidRequest("Changing the Datacenters of the builtin global-management policy is not permitted")
    if fields.rules != known.rules:
        raise InvalidRequest("Changing the Rules for the builtin global-management policy is not permitted")


def check_description(description: str) -> None:
    """Raise InvalidRequest if a description is too long."""
    if len(description) > DESCRIPTION_MAX:
        raise InvalidRequest(f"Description: longer than {DESCRIPTION_MAX} characters; shorten it")
