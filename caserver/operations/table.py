"""Every operation between the servers, in one table of how the servers treat it.

Any server sends requests of its clients to the leader (``node.to_leader``), which checks the permission again and calls
the handler (``authority.dispatch``). Rows with ``anywhere`` are for any server. To add an operation, declare its request
and answer in one of the modules beside this one, add a row to ``_ROWS``, and a handler to one of the classes in
``authority`` that have ``handlers``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic

import msgspec

from caserver.acl.permissions import (
    ACL_MODE,
    MANAGEMENT,
    OPERATOR_READ,
    OPERATOR_WRITE,
    SERVICE_WRITE,
    Caller,
    Permission,
)
from caserver.internode.releases import FIRST_LEVEL
from caserver.operations.acl import (
    BootstrapACL,
    ChangeACLMode,
    CloneToken,
    CreatePolicy,
    CreateToken,
    ModeStored,
    OfferACLMode,
    PolicyWritten,
    RemovePolicy,
    RemoveToken,
    TokenWritten,
    UpdatePolicy,
    UpdateToken,
)
from caserver.operations.ca import (
    AbandonCleanup,
    ChangeConfiguration,
    ChangeDenial,
    CleanupsRead,
    DenialChanged,
    DistrustRoot,
    ForecastRead,
    LeavesSigned,
    Plan,
    ReadCertificates,
    ReadCleanups,
    ReadForecast,
    Removed,
    RenewIntermediate,
    RotateRoot,
    SignForClients,
    SignLeaves,
    UndoRotation,
    WithdrawRoot,
)
from caserver.operations.cluster import (
    AbortRestore,
    AdmitRestore,
    AuditRead,
    BackupsRead,
    CommitRestore,
    FinishUpgrade,
    LeadershipMoved,
    ReadAt,
    ReadAudit,
    ReadBackups,
    ReadIndex,
    ReadServers,
    RestoreProgress,
    ServersRead,
    StageRestore,
    TransferLeadership,
    UpgradeFinished,
)
from caserver.operations.login import (
    AuthMethodWritten,
    BindingRuleWritten,
    CreateBindingRule,
    CreateJoinToken,
    HostWritten,
    Join,
    LogIn,
    LogOut,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    RemoveHost,
    UpdateBindingRule,
)
from caserver.operations.receipts import ExchangeReceipts, ReceiptPage
from caserver.operations.request import Answer, AnswerT, Request
from caserver.state.levels import require_known, require_level
from caserver.state.log import Log

DROP_AFTER = 5.0  # seconds from the proposal of a leaf to its signature; later leaves are dropped
_READ_TIMEOUT = 5.0
_STEP_TIMEOUT = 10.0  # one command through the log
_ACL_TIMEOUT = 15.0  # a write that is decided again when others change the same thing
_CHANGE_TIMEOUT = 120.0  # covers an RSA-4096 key and a slow provider


class Operation(msgspec.Struct, Generic[AnswerT], frozen=True):
    """How the servers treat one type of request."""

    request: type[Request[AnswerT]]
    answer: type[AnswerT]
    permission: Permission | None  # of the caller; None: everybody may
    timeout: float  # seconds for one attempt
    # Report an unknown outcome even if a retry is refused: the first attempt may have caused the refusal.
    keep_unknown: bool = False
    anywhere: bool = False  # every server executes it, not only the leader
    level: int = FIRST_LEVEL  # of the cluster; below it the request is refused


_ROWS: tuple[Operation[Any], ...] = (
    Operation(SignLeaves, LeavesSigned, SERVICE_WRITE, DROP_AFTER),  # checked again for the service of each CSR
    Operation(SignForClients, LeavesSigned, None, DROP_AFTER),  # checks each client
    Operation(ChangeConfiguration, Plan, OPERATOR_WRITE, _CHANGE_TIMEOUT, keep_unknown=True),
    *(
        Operation(request, Plan, OPERATOR_WRITE, _CHANGE_TIMEOUT, keep_unknown=True)
        for request in (RotateRoot, RenewIntermediate, UndoRotation, DistrustRoot, WithdrawRoot)
    ),
    Operation(ChangeDenial, DenialChanged, OPERATOR_WRITE, _STEP_TIMEOUT, keep_unknown=True),
    Operation(ReadCleanups, CleanupsRead, OPERATOR_READ, _READ_TIMEOUT),
    Operation(ReadForecast, ForecastRead, OPERATOR_READ, _READ_TIMEOUT),
    Operation(ReadCertificates, ForecastRead, None, 1.0, anywhere=True),
    Operation(ExchangeReceipts, ReceiptPage, None, 1.0, anywhere=True, level=2),
    Operation(AbandonCleanup, Removed, OPERATOR_WRITE, _CHANGE_TIMEOUT, keep_unknown=True),
    Operation(AdmitRestore, RestoreProgress, MANAGEMENT, _READ_TIMEOUT),
    Operation(StageRestore, RestoreProgress, MANAGEMENT, _STEP_TIMEOUT),
    Operation(CommitRestore, RestoreProgress, MANAGEMENT, _CHANGE_TIMEOUT, keep_unknown=True),
    Operation(AbortRestore, RestoreProgress, MANAGEMENT, _STEP_TIMEOUT),
    Operation(ReadIndex, ReadAt, None, _READ_TIMEOUT),
    Operation(ReadServers, ServersRead, OPERATOR_READ, _READ_TIMEOUT),
    Operation(ReadBackups, BackupsRead, None, 1.0, anywhere=True, level=2),
    Operation(TransferLeadership, LeadershipMoved, OPERATOR_WRITE, _STEP_TIMEOUT),
    Operation(FinishUpgrade, UpgradeFinished, OPERATOR_WRITE, _STEP_TIMEOUT, keep_unknown=True, level=2),
    Operation(ReadAudit, AuditRead, OPERATOR_READ, _READ_TIMEOUT),
    Operation(OfferACLMode, ModeStored, None, _ACL_TIMEOUT, keep_unknown=True),
    Operation(ChangeACLMode, ModeStored, ACL_MODE, _ACL_TIMEOUT, keep_unknown=True),
    Operation(BootstrapACL, TokenWritten, None, _ACL_TIMEOUT, keep_unknown=True),  # checks the bootstrap secret
    *(
        Operation(request, answer, MANAGEMENT, _ACL_TIMEOUT, keep_unknown=True)
        for request, answer in (
            (CreateToken, TokenWritten),
            (UpdateToken, TokenWritten),
            (CloneToken, TokenWritten),
            (RemoveToken, Removed),
            (CreatePolicy, PolicyWritten),
            (UpdatePolicy, PolicyWritten),
            (RemovePolicy, Removed),
            (PutAuthMethod, AuthMethodWritten),
            (RemoveAuthMethod, Removed),
            (CreateBindingRule, BindingRuleWritten),
            (UpdateBindingRule, BindingRuleWritten),
            (RemoveBindingRule, Removed),
            (CreateJoinToken, HostWritten),
            (RemoveHost, Removed),
        )
    ),
    Operation(LogIn, TokenWritten, None, _ACL_TIMEOUT, keep_unknown=True),  # checks the JWT
    Operation(LogOut, Removed, None, _ACL_TIMEOUT, keep_unknown=True),  # of the caller's own token
    Operation(Join, TokenWritten, None, _ACL_TIMEOUT, keep_unknown=True),  # checks the proof of the host
)
OPERATIONS: Mapping[type[Request[Any]], Operation[Any]] = {row.request: row for row in _ROWS}

Handler = Callable[[Caller, Any], Awaitable[Answer]]
Handlers = Mapping[type[Request[Any]], Handler]


def operation_of(request: Request[AnswerT]) -> Operation[AnswerT]:
    """Return the row of a request."""
    return OPERATIONS[type(request)]


def require_level_of(request: Request[Any], log: Log) -> None:
    """Raise Conflict if the cluster is not ready for the level in the row of a request."""
    level = operation_of(request).level
    if level > log.state.level and isinstance(request, FinishUpgrade):  # it leads to its own level
        require_known(log.leadership, level)
    else:
        require_level(log.state, log.leadership, level, type(request).__name__)
