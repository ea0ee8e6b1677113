"""The table of findings: code, meaning, remedy and severity. Commands, page, metric, alerts and manual follow it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from math import inf
from typing import NamedTuple

from caserver.pki.checks import Check, Severity

GRACE = 30.0  # seconds; a restart of a server, or a failover of Vault, is over sooner
ELECTION_GRACE = 10.0  # seconds; after them, a server without a leader is also not ready
UPKEEP_CODES = {"CleanupOwed", "IntermediateExpiring"}  # they have a grace only since release 0.6.0
READ_MANUAL = "follow the reason; `caserver help health` explains the codes"
_WARNING = Severity.WARNING
_SIGNING = "SigningAtRisk"
_IN_FINDING = "depends on the cause; the finding has it"
_RUN_COMMAND = "run the command in the finding"
_REPAIR_KEY_SET = "let the servers reach that address, or correct it with caserver auth-methods update"


class Code(NamedTuple):
    """One kind of finding."""

    meaning: str  # whole sentences in Markdown; links begin in ``docs/reference/``
    remedy: str  # released commands print it, so it keeps its text and the released spelling of commands
    severity: Severity = Severity.FAILURE
    grace: float = 0.0  # seconds for which it is only pending
    alert: str = ""  # without "Caserver"; empty: see ``alert_of``
    replaces: str = ""  # a released code that is less exact; only the released routes then list that code


# /v1/status/ready lists these, too. Load balancers read that route, so new findings do not belong here.
READY_CODES = {
    "NoLeader": Code(
        "This server knows no leader, so it cannot get leaves signed or make changes.",
        "check that a majority of the servers runs and reaches each other",
        grace=ELECTION_GRACE,
    ),
    "NotFounded": Code(
        "A new cluster cannot form yet, usually because some of its servers have not started. A server with the flag "
        "`-rejoin` only joins an existing cluster.",
        "start the servers that the reason names; remove -rejoin in a new cluster",
    ),
    "NotListed": Code(
        "This server runs, but it is not a member of the cluster.",
        "add it with the command in the reason, or stop it",
    ),
    "NotAVoter": Code(
        "This server is still copying the data of the cluster. It cannot vote until it has caught up.",
        "wait; stop no other server until then",
        grace=GRACE,
    ),
    "ServerUnreachable": Code(
        "Another server is not connected to the leader, or hangs.",
        "start or restart it, or read its log",
        grace=GRACE,
    ),
    "IncompatibleRelease": Code(
        "This server and another server run releases that cannot work together.",
        "install the right release on the server that differs; keep its data_dir",
    ),
    "LogStalled": Code(
        "The disk with this server's `data_dir` does not answer.",
        "repair the disk; the other servers go on",
    ),
    "KeyNotHeld": Code(
        "Some stored data was encrypted with a cluster secret that is missing from this server's `cluster_secret` "
        "list.",
        "add the former secret to the list and reload",
        alert=_SIGNING,
    ),
    "SecretNotOpened": Code(
        "This server runs, but it could not open its [sealed secret](../guides/sealed-secret.md) at its next start. Or, "
        "under systemd, the file has changed, and only `systemctl reload caserver` lets the server try it. If the sealing key has "
        "changed or is gone, run `caserver secret seal` on that server.",
        "do not restart that server; its log has the command's error. Repair the cause, then reload the server",
    ),
    "SecretNotSealed": Code(
        "This server has the setting `cluster_secret_seal`, but a plain secret is in its settings or in its `data_dir`. "
        "`doctor` also names a server that lacks the setting while another has it. Both are warnings.",
        "add cluster_secret_seal there, run caserver secret seal, and delete a file cluster_secret in its data_dir; or remove "
        "the setting on all servers",
        _WARNING,
    ),
    "RevocationUnfinished": Code(
        "A [revocation](roots.md#revocation) has not withdrawn the old roots yet, or holders have not confirmed "
        "the withdrawal. So stolen leaves may still work. The leader finishes it, and `status` shows what it waits for.",
        "run the command in the reason, unless it is still running; if there is none, wait for the leader",
    ),
    "RootDistrusted": Code(
        "A root was marked as stolen, but it is still in the trust bundle. The reason has the command that withdraws "
        "the root.",
        "run the command with -dry-run to see which services break, then without",
        alert="RootDistrusted",
    ),
    "ClockSkew": Code(
        "The [clock](health.md#clocks) of this server has jumped, or differs from the majority of the servers by more "
        "than 30 seconds. The clock must then stay correct for a minute before the server signs again.",
        "set the clock right; a leader signs again after a steady minute",
        alert=_SIGNING,
    ),
    "CANotInitialized": Code(
        "The CA has no root yet. This is normal for a moment after the first start.",
        "wait a moment; then look for CATrouble",
        alert=_SIGNING,
    ),
    "CATrouble": Code(
        "The leader cannot use the CA, for example because the configuration of the CA is wrong. Correct the "
        "configuration of a new CA in the setting `ca_config`, and of an existing CA with `caserver config set`.",
        "follow the reason: correct ca_config or write a configuration",
        alert=_SIGNING,
    ),
    "CARootExpired": Code(
        "The active root CA certificate has expired.",
        "rotate the root (caserver help rotate)",
        alert=_SIGNING,
    ),
    "CAChainExpired": Code(
        "caserver signs below [your company's root](company-chain.md#renew-the-intermediate), and a certificate in "
        "that chain has expired.",
        "have a new intermediate signed, or rotate the root; see caserver forecast",
        alert=_SIGNING,
    ),
    "CANotYetValid": Code(
        "The active root or its intermediate is not valid yet. This happens if the [clocks](health.md#clocks) were "
        "ahead when the certificate was created.",
        "check the clocks of the servers; then run the command in the reason",
        alert=_SIGNING,
    ),
    "RotatedInFuture": Code(
        "The root was rotated while the [clocks](health.md#clocks) were ahead. The root is valid, but its "
        "cross-signed certificate is not valid yet.",
        "check the clocks of the servers; then run the command in the reason",
    ),
    "IntermediateExpiring": Code(
        "The leader has failed to renew the intermediate certificate.",
        "follow the reason; the leader tries again",
        grace=GRACE,
    ),
    "RotationFailed": Code(
        "An automatic rotation of the root (`AutoRotate`) has failed.",
        "follow the reason; the leader tries again",
    ),
    "CleanupOwed": Code(
        "The leader has failed to remove caserver's keys or issuers from a former provider. See "
        "[cleanups](health.md#cleanups).",
        "caserver cleanups shows it; see cleanups (caserver help health)",
        grace=GRACE,
    ),
    "ACLModeDiffers": Code(
        "The ACL settings in this server's file differ from the ACL settings that the cluster uses.",
        "correct the file, then caserver reload",
    ),
    "CallerAtLimit": Code(
        "One client has been at the [signing limit](providers.md#the-signing-limit) for a minute, probably because it "
        "requests leaves in a loop. `doctor` names the client in a warning.",
        "stop its loop, or delete its host or token; if it needs so many leaves, raise CSRMaxPerSecond",
        _WARNING,
    ),
    "AuditFailed": Code(
        "The server cannot write to the file of its audit trail.",
        "make room, or correct the permissions",
    ),
    "BackupOverdue": Code(
        "An [automatic backup](snapshots.md#automatic-backups) is due, but it fails or hangs.",
        "follow the reason: make room, or correct snapshot.dir; the server tries again",
        alert="BackupOverdue",
    ),
    "NamesOmitted": Code(
        "New leaves lack a DNS name or IP address that their service was given. This can happen [after a "
        "restore](names.md#after-a-restore).",
        "remove these names, or change the CA configuration; see: caserver services grants",
    ),
    "PartnerBundleStale": Code(
        "The cluster's copy of the roots of a [partner](partners.md) may be outdated or incomplete. Usually, the "
        "leader has been unable to fetch these roots for 15 seconds. The reason names any other cause, such as a "
        "bundle from a file that expires within 30 days.",
        "repair the network connection from the leader to the partner, or follow the reason; the last bundle stays",
        alert="PartnerOutOfStep",
    ),
    "PartnerBehind": Code(
        "For a minute, a partner has not confirmed a change of this cluster: a new root, a withdrawn root, or a new "
        "JWT key.",
        "repair the network connection from the partner's leader to these servers; its own doctor has the reason",
        alert="PartnerOutOfStep",
    ),
    "TokensNearLimit": Code(
        "Hosts and tokens use 80% of the [space that they may use](sizing.md#limits).",
        "delete unused hosts and tokens",
    ),
    "BackupNearLimit": Code(
        "A backup has reached 75% of the largest size that can be restored.",
        "delete unused hosts and tokens",
    ),
    "HoldersNotStored": Code(
        "This server cannot write its records of holders. If no server has stored them, some holders are unknown "
        "after a restart of all servers.",
        "check the free space and the permissions of data_dir; the server tries again every 30 seconds",
    ),
    "HTTPSFilesRejected": Code(
        "A certificate, key or CA file for HTTPS is missing or unusable. The server keeps using the files that it "
        "loaded before, so it still trusts client CAs that you have removed.",
        "correct the files; the server notices it",
    ),
    "CertificateInvalid": Code(
        "The HTTPS certificate of this server has expired, or is not valid yet.",
        "replace cert_file and key_file; the server notices it",
        alert=_SIGNING,
    ),
    "CertificateExpires": Code(
        "The HTTPS certificate of this server is in the last tenth of its lifetime, or is already invalid.",
        "replace cert_file and key_file; the server notices it",
    ),
    "KeyUnreachable": Code(
        "This server cannot sign with the key in its HSM. If this server is the leader, no leaves are signed.",
        "follow the reason on that server, which notices the repair; see pkcs11 (caserver help pkcs11)",
    ),
    "ProviderUnavailable": Code(
        "The provider, which keeps the keys of the CA, does not answer.",
        "check the provider; cached leaves are still served",
        grace=GRACE,
        alert=_SIGNING,
    ),
    "ProviderUnknown": Code(
        "The leader's health check of the provider has failed with an unexpected error.",
        "look into the log of the leader",
    ),
    "VaultUnavailable": Code(
        "Vault is sealed, down or too slow.",
        "repair Vault; nothing else is needed",
        grace=GRACE,
        alert=_SIGNING,
    ),
    "VaultMisconfigured": Code(
        "The leader cannot use the settings for Vault, for example because a file is missing.",
        "correct the setting or file that the reason names",
        alert=_SIGNING,
    ),
    "VaultRefused": Code(
        "Vault refuses a request, because caserver's token lacks a permission.",
        "add the permission that the reason names",
        alert=_SIGNING,
    ),
    "VaultTokenExpiring": Code(
        "The Vault token expires soon, and cannot be renewed.",
        "caserver config set Token=@FILE, or use AuthMethod; with TokenFile or a refused login, follow the reason",
    ),
    "VaultTokenRejected": Code(
        "The Vault token has expired or was revoked, or Vault refuses the login. No leaves are signed.",
        "caserver config set Token=@FILE; with AuthMethod or TokenFile, follow the reason",
        alert=_SIGNING,
    ),
    "VaultFilesRejected": Code(
        "The TLS files or the token file for Vault have changed, and the new files are unusable. The server keeps "
        "using the files that it loaded before.",
        "correct the files",
    ),
    "VaultRootChanged": Code(
        "In Vault, the engine at `RootPKIPath` is gone, or another root has become its default issuer. While the active "
        "root still exists there, the verdict has only a warning with another code.",
        "undo the change in Vault, or rotate in the way that the reason names",
        grace=GRACE,
    ),
    "VaultIssuerMissing": Code(
        "Somebody has deleted caserver's intermediate (its issuer) in Vault.",
        "wait; the leader makes another one",
        grace=GRACE,
        alert=_SIGNING,
    ),
    "VaultMountChanged": Code(
        "In Vault, the engine at `IntermediatePKIPath` was replaced by another engine.",
        "move the other engine away, or set another path",
        alert=_SIGNING,
    ),
    "VaultIntermediateExpiring": Code(
        "The intermediate in Vault expires sooner than a new leaf would.",
        "find out why its renewal fails: see IntermediateExpiring",
        alert=_SIGNING,
    ),
}

CODES = READY_CODES | {
    "SigningFails": Code(
        "The leader's [trial signatures](health.md#trials) fail, so services get no new leaves.",
        "follow the reason; the leader tries again by itself, and cached leaves are still served",
        grace=GRACE,
        alert=_SIGNING,
    ),
    "CannotSignAsLeader": Code(
        "A follower could not sign if it became the leader, for example because its own Vault token is invalid.",
        "follow the reason on that server, which notices the repair; do not stop the leader until then",
        grace=GRACE,
    ),
    "SigningNotChecked": Code(
        "It is unknown whether a server can sign, for example because a trial would use up its credential.",
        "if the credential is the cause, give each server a token file (caserver help vault); otherwise follow the reason",
        _WARNING,
    ),
    "SecretTrialFails": Code(
        "A server has just failed to open its sealed secret, or still waits for the key service. `SecretNotOpened` follows.",
        "do not restart that server; its log has the command's error",
        grace=GRACE,
    ),
    "VaultTokenLimited": Code(
        "The Vault token [will not last](providers.md#tokens-that-last), for example because it ends with its parent.",
        "replace the token, as the reason says",
        _WARNING,
    ),
    "VaultCannotRenew": Code(
        "Vault signs leaves, but the leader's token lacks a permission for the next intermediate, rotation or token renewal.",
        "add the permission that the reason names; if a login has got a further policy, then renew the intermediate",
        _WARNING,
    ),
    "VaultRotationUnfinished": Code(
        "The engine at `RootPKIPath` has a new default issuer, which caserver does not use yet. The former issuer still exists.",
        "run the command in the reason; keep the former issuer in Vault until then",
        _WARNING,
        alert="Degraded",
        replaces="VaultRootChanged",
    ),
    "KeySetUnavailable": Code(
        "The leader cannot fetch the keys of an auth method, so its logins fail.", _REPAIR_KEY_SET, grace=GRACE
    ),
    "KeySetStale": Code(
        "The leader cannot fetch the keys of an auth method. Logins work only until the keys or the leader change.",
        _REPAIR_KEY_SET,
        _WARNING,
    ),
    "BindingRuleOpen": Code(
        "Other customers of a [shared issuer](access-control.md#shared-issuers) can match a binding rule, and get its leaves.",
        "name your organization or project in the selector; see caserver help logins",
        _WARNING,
    ),
    "MachineClaimShared": Code(
        "Several runs or machines can share the `MachineClaim` of an auth method, so the first to join locks out the others.",
        "remove MachineClaim and use logins, or set it to a claim that names one machine",
        _WARNING,
    ),
    "LeaderUnreachable": Code(
        "A server knows the leader, but its requests to the leader fail. So its clients get no new leaves. The follower "
        "itself reports the failure at once, unless its leader has changed.",
        "check that the named server reaches the forward port of the leader, and that the leader is not overloaded",
        grace=GRACE,
    ),
    "ServerSilent": Code(
        "A server is connected, but has not reported the result of its trial.",
        "check that the servers reach its forward port, and read its log",
        grace=GRACE,
    ),
    "ServerBehind": Code(
        "A server is connected, but does not keep up with the leader.",
        "check its disk, its load and the network",
        grace=GRACE,
        alert="ServerBehind",
    ),
    "ChainsRejected": Code(
        "Services reject new leaves, or will soon. The finding names the root and the cause.", _IN_FINDING
    ),
    "FormerRootsUnreached": Code(
        "Services that know only an old root reject new leaves, and not all holders have confirmed the new root.",
        "let them fetch /v1/connect/ca/roots again, or restart them",
    ),
    "ChainsDoubtful": Code(
        "Only some programs reject new leaves, such as strict ones or those that the servers do not know.",
        _IN_FINDING,
        _WARNING,
    ),
    "ExpiresLater": Code(
        "A person must replace a [certificate or token](roots.md#what-expires) within 30 days.",
        _RUN_COMMAND,
        _WARNING,
        alert="ReplaceSoon",
    ),
    "ExpiresSoon": Code(
        "A person must replace a certificate or token within a week.", _RUN_COMMAND, alert="ReplaceSoon"
    ),
    "ExpiresNow": Code("A person must replace a certificate or token within a day.", _RUN_COMMAND, alert="ReplaceNow"),
    "RenewalFails": Code(
        "caserver has failed to renew a certificate or token. While the cause is pending, so is this finding.",
        READ_MANUAL,
    ),
    "HolderFails": Code(
        "A workload agent reports a failure, such as a reload command that fails. While its leaf is valid, a failed order "
        f"of a new leaf is only pending for {GRACE:g} s.",
        "see: caserver hosts, or caserver services -search=SERVICE",
        alert="HolderFails",
    ),
    "HolderBreaks": Code(
        "A holder lacks the present roots. Its connections fail within a day, or fail already.",
        _IN_FINDING,
        alert="HolderBreaks",
    ),
    "HolderAtRisk": Code(
        "A holder lacks the present roots, and its connections will fail later.",
        _IN_FINDING,
        _WARNING,
        alert="HolderAtRisk",
    ),
    "HolderBehind": Code("A holder may lack the present roots.", "see: caserver services -root=former", _WARNING),
    "HoldersUnknown": Code(
        "The servers do not know every holder of an old leaf, or whether a holder still runs.",
        "check those services with doctor -tls; see: caserver services -root=former",
        _WARNING,
    ),
    "HoldersNotCounted": Code(
        "The server has not compared the holders with the present roots yet, so their faults are unknown.",
        "wait a moment; if this lasts, read the log of that server",
        grace=GRACE,
    ),
    "HoldersVanished": Code(
        "Ephemeral machines are out of contact, but have not said that they shut down.",
        "this ends when the leaves expire; if the machines no longer run: caserver holders dismiss -vanished",
        _WARNING,
    ),
    "PortClosed": Code(
        "A program with a `check` does not listen at that address.",
        "start the program, or correct the address",
        _WARNING,
    ),
    "OtherProtocol": Code(
        "A program listens at the address in its `check`, but no TLS handshake has ever worked there.",
        "remove the check, or give it a port that begins with TLS",
        _WARNING,
    ),
    "RevocationBlocked": Code(
        "A revocation that began now would wait for holders that fail or are away.",
        "repair or start these holders; for the remedies, run: caserver holders",
        _WARNING,
    ),
    "RevocationSlow": Code("The signing limit would make a revocation slow.", "raise the signing limit", _WARNING),
    "HostKeyShared": Code(
        "Several machines use the key of one host.",
        "see caserver hosts; give each machine its own join string, or revoke a stolen host",
        _WARNING,
    ),
    "HostsMissing": Code(
        "Some hosts have not logged in since a restore.",
        "running hosts return by themselves; if the servers have new addresses, tell the hosts: caserver help restore",
        _WARNING,
    ),
    "HostsAway": Code(
        "Some hosts are out of contact. In the first minute after a restart or an election, they may still reconnect.",
        "start their workload agents, or delete the hosts that no longer exist; see caserver help host-problem",
        _WARNING,
    ),
    "HostsSilent": Code(
        "Some hosts have not logged in for an hour, and it is unknown whether they run.",
        "check that they run and reach the servers; delete those that are gone: caserver hosts prune -h",
        _WARNING,
    ),
    "TokensInherited": Code(
        "A new cluster still accepts the management tokens of the backup from which it started.",
        "run caserver tokens replace -delete-others",
        _WARNING,
    ),
    "SecretChangeUnfinished": Code(
        "A [change of the cluster secret](../guides/change-secret.md) is unfinished.",
        "take the next step, which the finding names",
        _WARNING,
    ),
    "CleanupHeld": Code(
        "The leader holds a [cleanup](health.md#cleanups) back.",
        "to keep it, or after you have removed it yourself, run: caserver cleanups forget ID",
        _WARNING,
    ),
    "NamesNotPortable": Code(
        "Strict SPIFFE libraries reject the names of some services.",
        "use only letters, digits, dots, hyphens and underscores in names",
        _WARNING,
    ),
    "JWTIssuerLost": Code("The URL of the JWT issuer names no server of this cluster.", _IN_FINDING, _WARNING),
    "MLDSAMissing": Code("The TLS library of a server lacks ML-DSA, although a root uses it.", _IN_FINDING, _WARNING),
    "BundleIncomplete": Code("Partners cannot get a root, because of its key type.", _IN_FINDING, _WARNING),
    "NotForProduction": Code(
        "The cluster lacks ACLs, HTTPS, automatic backups or a third server.", "see caserver help production", _WARNING
    ),
    "NotChecked": Code("A part could not be checked.", "try again", _WARNING),
}
_UNKNOWN = Code("A later release declares it.", READ_MANUAL)


def finding(
    code: str,
    name: str,
    text: str,
    remedy: str = "",
    *,
    fails_at: datetime | None = None,
    lasted: float = inf,
    subject: str = "",
) -> Check:
    """Return a finding with the severity of its code. ``remedy`` is more exact than that of the table.

    ``lasted`` is its age in seconds. A fault of unknown age is never pending.
    """
    row = CODES.get(code, _UNKNOWN)
    is_warning = row.severity is Severity.WARNING
    return Check(name, text, remedy or row.remedy, fails_at, is_warning, code, max(0.0, lasted) < row.grace, subject)


def replaced_code(code: str) -> str:
    """Return the released code that this code replaces; empty if there is none."""
    return CODES.get(code, _UNKNOWN).replaces


def most_exact(checks: Sequence[Check]) -> list[Check]:
    """Return the checks without the findings that another finding replaces."""
    replaced = {replaced_code(check.code) for check in checks} - {""}
    return [check for check in checks if check.code not in replaced]


def has_grace(code: str) -> bool:
    """Return whether the severity of a code depends on its age."""
    return bool(CODES.get(code, _UNKNOWN).grace)


def lacks_upkeep_grace(version: str) -> bool:
    """Return whether a release takes ``UPKEEP_CODES`` for failures at once. Its conditions never have them."""
    return re.match(r"0\.[0-5]\.", version) is not None


def alert_of(code: str) -> str:
    """Return the alert that reports a code, without "Caserver"."""
    row = CODES.get(code, _UNKNOWN)
    if row.alert:
        return row.alert
    if code in READY_CODES:
        return "Degraded"
    return "CheckWarns" if row.severity is Severity.WARNING else "CheckFails"
