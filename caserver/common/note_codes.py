"""The code of each step, warning and effect that the HTTP API sends, with the names of its values."""

from __future__ import annotations

from enum import StrEnum
from typing import Self


class NoteCode(StrEnum):
    """What a step, warning or effect says. Later releases add codes and values."""

    value_names: tuple[str, ...]

    def __new__(cls, code: str, value_names: str = "") -> Self:
        """Declare a code. Programs rely on it, so never rename a code or a value."""
        member = str.__new__(cls, code)
        member._value_ = code
        member.value_names = tuple(value_names.split())
        return member

    OTHER = "Other"  # from a server of another release

    # The steps of a revocation.
    STOLEN = "Stolen", "kind id name"
    DELETE_STOLEN = "DeleteStolen", "kind id name"
    REFUSE_KEYS = "RefuseKeys", "service"
    BAR_SUBJECT = "BarSubject", "subject methods tokens"
    REPLACE_ROOT = "ReplaceRoot", "root seconds"
    DISTRUST_ROOT = "DistrustRoot", "root seconds replaces_jwt_keys"
    REMOVE_ROOT = "RemoveRoot", "root"

    # The warnings of a revocation.
    CONNECTIONS_STAY_OPEN = "ConnectionsStayOpen"
    ROOTS_READ_AT_START = "RootsReadAtStart"
    HOST_CAN_LOG_IN = "HostCanLogIn", "host"
    SUBJECT_CAN_LOG_IN = "SubjectCanLogIn", "subject"

    # Distrust and withdrawal.
    BACK_UP_AFTERWARDS = "BackUpAfterwards"

    # The effects of a change of the CA.
    RESTART_FOR_ROOTS = "RestartForRoots"
    REJECTION_WITHOUT_RESTART = "RejectionWithoutRestart"

    # Pods.
    RESTART_PODS = "RestartPods", "command workloads comment"
    PODS_KEEP_OLD_ROOTS = "PodsKeepOldRoots", "seconds"

    # Partners.
    PARTNERS_CONFIRM = "PartnersConfirm", "partners"
    PARTNERS_DROP_ROOT = "PartnersDropRoot", "partners"

    # The cluster secret, reloads and upgrades.
    REMOVE_FORMER_SECRETS = "RemoveFormerSecrets", "key servers hosts partners"
    SECRET_NOT_OPENED = "SecretNotOpened", "reason"
