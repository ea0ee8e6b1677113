"""Every code of ``/v1/status/ready``, with its meaning for the manual and the remedy that ``doctor`` prints."""

from __future__ import annotations

from typing import NamedTuple


class Code(NamedTuple):
    """One problem that a server can report."""

    meaning: str  # whole sentences in Markdown; links begin in ``docs/reference/``
    remedy: str  # released commands print it, so it keeps its text and the released spelling of commands


CODES = {
    "NoLeader": Code(
        "This server knows no leader, so it cannot get leaves signed or make changes.",
        "check that a majority of the servers runs and reaches each other",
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
    ),
    "ServerUnreachable": Code(
        "Another server is not connected to the leader, or hangs.",
        "start or restart it, or read its log",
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
    ),
    "SecretNotOpened": Code(
        "This server runs, but it could not open its [sealed secret](../guides/sealed-secret.md) at its next start. Or, "
        "under systemd, the file has changed, and only `systemctl reload caserver` lets the server try it.",
        "do not restart that server; its log has the command's error. Repair the cause, then reload the server",
    ),
    "SecretNotSealed": Code(
        "This server has the setting `cluster_secret_seal`, but a plain secret is in its settings or in its `data_dir`. "
        "From cluster level 4 on, `doctor` also names a server that lacks the setting while another has it. Both are warnings.",
        "add cluster_secret_seal there, run caserver secret seal, and delete a file cluster_secret in its data_dir; or remove "
        "the setting on all servers",
    ),
    "RevocationUnfinished": Code(
        "A [revocation](roots.md#revocation) has begun, but the old roots are still trusted. So the stolen leaves "
        "still work. From cluster level 5 on, the leader finishes it, and `status` shows what it waits for.",
        "run the command in the reason, unless it is still running",
    ),
    "RootDistrusted": Code(
        "A root was marked as stolen, but it is still in the trust bundle. The reason has the command that withdraws "
        "the root.",
        "run the command with -dry-run to see which services break, then without",
    ),
    "ClockSkew": Code(
        "The [clock](health.md#clocks) of this server has jumped, or differs from the majority of the servers by more "
        "than 30 seconds. The clock must then stay correct for a minute before the server signs again.",
        "set the clock right; a leader signs again after a steady minute",
    ),
    "CANotInitialized": Code(
        "The CA has no root yet. This is normal for a moment after the first start.",
        "wait a moment; then look for CATrouble",
    ),
    "CATrouble": Code(
        "The leader cannot use the CA, for example because the configuration of the CA is wrong. Correct the "
        "configuration of a new CA in the setting `ca_config`, and of an existing CA with `caserver config set`.",
        "follow the reason: correct ca_config or write a configuration",
    ),
    "CARootExpired": Code(
        "The active root CA certificate has expired.",
        "rotate the root (caserver help rotate)",
    ),
    "CAChainExpired": Code(
        "caserver signs below [your company's root](company-chain.md#renew-the-intermediate), and a certificate in "
        "that chain has expired.",
        "have a new intermediate signed, or rotate the root; see caserver connect ca forecast",
    ),
    "CANotYetValid": Code(
        "The active root or its intermediate is not valid yet. This happens if the [clocks](health.md#clocks) were "
        "ahead when the certificate was created.",
        "check the clocks of the servers; then run the command in the reason",
    ),
    "RotatedInFuture": Code(
        "The root was rotated while the [clocks](health.md#clocks) were ahead. The root is valid, but its "
        "cross-signed certificate is not valid yet.",
        "check the clocks of the servers; then run the command in the reason",
    ),
    "IntermediateExpiring": Code(
        "The leader has failed to renew the intermediate certificate.",
        "follow the reason; the leader tries again",
    ),
    "RotationFailed": Code(
        "An automatic rotation of the root (`AutoRotate`) has failed.",
        "follow the reason; the leader tries again",
    ),
    "CleanupOwed": Code(
        "The leader has failed to remove caserver's keys or issuers from a former provider. See "
        "[cleanups](health.md#cleanups).",
        "caserver connect ca cleanup list shows it; see cleanups (caserver help health)",
    ),
    "ACLModeDiffers": Code(
        "The ACL settings in this server's file differ from the ACL settings that the cluster uses.",
        "correct the file, then caserver reload",
    ),
    "CallerAtLimit": Code(
        "One client has been at the [signing limit](providers.md#the-signing-limit) for a minute, probably because it "
        "requests leaves in a loop. `doctor` names the client in a warning.",
        "stop its loop, or delete its host or token; if it needs so many leaves, raise CSRMaxPerSecond",
    ),
    "AuditFailed": Code(
        "The server cannot write to the file of its audit trail.",
        "make room, or correct the permissions",
    ),
    "BackupOverdue": Code(
        "An [automatic backup](snapshots.md#automatic-backups) is due, but it fails or hangs.",
        "follow the reason: make room, or correct snapshot.dir; the server tries again",
    ),
    "NamesOmitted": Code(
        "New leaves lack a DNS name or IP address that their service was given. This can happen [after a "
        "restore](names.md#after-a-restore).",
        "remove these names, or change the CA configuration; see: caserver connect ca service list",
    ),
    "PartnerBundleStale": Code(
        "The cluster's copy of the roots of a [partner](partners.md) may be outdated or incomplete. Usually, the "
        "leader has been unable to fetch these roots for 15 seconds. The reason names any other cause, such as a "
        "bundle from a file that expires within 30 days. In the advice, the way means the network connection.",
        "repair the way from the leader to the partner, or follow the reason; the last bundle stays",
    ),
    "PartnerBehind": Code(
        "For a minute, a partner has not confirmed a change of this cluster: a new root, a withdrawn root, or a new "
        "JWT key. In the advice, the way means the network connection.",
        "repair the way from the partner's leader to these servers; its own doctor has the reason",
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
    ),
    "ProviderUnknown": Code(
        "The leader's health check of the provider has failed with an unexpected error.",
        "look into the log of the leader",
    ),
    "VaultUnavailable": Code(
        "Vault is sealed, down or too slow.",
        "repair Vault; nothing else is needed",
    ),
    "VaultMisconfigured": Code(
        "The leader cannot use the settings for Vault, for example because a file is missing.",
        "correct the setting or file that the reason names",
    ),
    "VaultRefused": Code(
        "Vault refuses a request, because caserver's token lacks a permission.",
        "add the permission that the reason names",
    ),
    "VaultTokenExpiring": Code(
        "The Vault token expires soon, and cannot be renewed.",
        "caserver connect ca update Token=@FILE, or use AuthMethod; if a login is refused, follow the reason",
    ),
    "VaultTokenRejected": Code(
        "The Vault token has expired or was revoked, or Vault refuses the login. No leaves are signed.",
        "caserver connect ca update Token=@FILE; with AuthMethod, follow the reason",
    ),
    "VaultFilesRejected": Code(
        "The TLS files or the token file for Vault have changed, and the new files are unusable. The server keeps "
        "using the files that it loaded before.",
        "correct the files",
    ),
    "VaultRootChanged": Code(
        "In Vault, the engine at `RootPKIPath` is gone, or another root has become its default issuer.",
        "caserver connect ca rotate uses the new default; or undo the change in Vault",
    ),
    "VaultIssuerMissing": Code(
        "Somebody has deleted caserver's intermediate (its issuer) in Vault.",
        "wait; the leader makes another one",
    ),
    "VaultMountChanged": Code(
        "In Vault, the engine at `IntermediatePKIPath` was replaced by another engine.",
        "move the other engine away, or set another path",
    ),
    "VaultIntermediateExpiring": Code(
        "The intermediate in Vault expires sooner than a new leaf would.",
        "find out why its renewal fails: see IntermediateExpiring",
    ),
}
