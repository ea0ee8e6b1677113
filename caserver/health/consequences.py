"""The causes of findings. A consequence comes after its causes, and has the remedy of the first one."""

from __future__ import annotations

from collections.abc import Sequence

from caserver.health.codes import explained_by
from caserver.pki.checks import Check

WITHOUT_LEADER = ("NotFounded", "NotListed", "NoLeader")  # no command helps before they end; the most telling one first
OUTAGES = ("VaultUnavailable", "ProviderUnavailable")
# The causes of each consequence, the most telling one first. A cause may be the consequence of an earlier row.
_CAUSES = {
    "NoLeader": ("NotFounded", "NotListed"),
    "CANotInitialized": ("CATrouble", *WITHOUT_LEADER, "ClockSkew"),
    "ChainsRejected": ("CANotInitialized",),
    "VaultIssuerMissing": ("VaultRootChanged",),
    "IntermediateExpiring": ("VaultRootChanged",),
    "SigningFails": ("VaultIssuerMissing",),
    "RenewalFails": (*OUTAGES, "VaultTokenRejected", "VaultTokenExpiring", "IntermediateExpiring", "RotationFailed"),
}
# Without a leader, no backup is confirmed and no host logs in. And no advised command would work.
_FOLLOW_LOST_LEADER = {"BackupOverdue", "HostsAway", "HostsSilent", "HoldersUnknown"}
# These have their own remedy, which works only after the repair of other problems.
_LATE = {"RevocationUnfinished", "RootDistrusted", "CleanupOwed", "CannotSignAsLeader", "BackupOverdue"}


def with_causes(checks: Sequence[Check], *, is_led: bool = True) -> list[Check]:
    """Give each consequence the remedy of its cause. Its own one, such as a wait, would lead nowhere."""
    found = list(checks)
    for code, causes in _CAUSES.items():
        present = [check for cause in causes for check in found if check.code == cause]
        found = [explained_by(check, present) if check.code == code else check for check in found]
    leaderless = [] if is_led else [check for code in WITHOUT_LEADER for check in found if check.code == code]
    return [explained_by(check, leaderless) if _needs_leader(check) else check for check in found]


def _needs_leader(check: Check) -> bool:
    return check.code in _FOLLOW_LOST_LEADER or bool(check.commands and check.code not in WITHOUT_LEADER)


def place(check: Check) -> tuple[int, bool, bool]:
    """Return the key that puts causes first. Chains fail while another problem prevents a root, so they come last."""
    first = WITHOUT_LEADER.index(check.code) if check.code in WITHOUT_LEADER else len(WITHOUT_LEADER)
    return first, check.code in _LATE or check.code in _CAUSES, check.name == "chains"
