"""The first part of the table of findings: the codes that ``/v1/status/ready`` lists, too. ``codes`` has the rest."""

from __future__ import annotations

from typing import NamedTuple

from caserver.pki.checks import Severity
from caserver.remedies import Remedy, outside, run, runbook, wait

GRACE = 30.0  # seconds; a restart of a server, or a failover of Vault, is over sooner
ELECTION_GRACE = 10.0  # seconds; after them, a server without a leader is also not ready
BACKUP_RETRY_MAX = 60.0  # seconds between two attempts to write a backup, unless the interval is shorter
WARNING = Severity.WARNING
SIGNING_ALERT = "SigningAtRisk"

SERVER_DOWN = runbook("server-down")
READ_LOG = outside("read the log of {server}")
REPAIR_PROVIDER = outside("repair the provider, or the access of {server} to it; the leader tries again by itself")
OPEN_SECRET = outside(
    "do not restart {server}. Its log has the error of the command that opens the secret; repair that, and reload the server"
).otherwise(
    outside("on {server}, run `caserver secret seal`, which takes the secret from its memory"),
    "if the sealing key has changed or is gone",
)
NEW_VAULT_TOKEN = runbook("vault", to="give the servers a token that lasts")
_NEW_VAULT_ROOT = runbook("vault", to="rotate to the new root")
_CLOCKS = outside("check the clocks of the servers").then(runbook("health", to="repair the certificates"))
_DELETE_UNUSED = outside("delete unused hosts and tokens")
_NEW_CERTIFICATE = outside("replace cert_file and key_file on {server}, which notices the change by itself")


class Code(NamedTuple):
    """One kind of finding."""

    meaning: str  # whole sentences in Markdown; links begin in ``docs/reference/``
    remedy: Remedy  # unless the finding has a more exact one; ``{server}`` is the server that has the fault
    severity: Severity = Severity.FAILURE
    grace: float = 0.0  # seconds for which it is only pending
    alert: str = ""  # without "Caserver"; empty: see ``alert_of``
    replaces: str = ""  # a released code that is less exact; only the released routes then list that code
    names_server: bool = False  # the reason says which server has the fault


# Load balancers read /v1/status/ready, so new findings do not belong here.
READY_CODES = {
    "NoLeader": Code(
        "This server knows no leader, so it cannot get leaves signed or make changes.",
        wait(ELECTION_GRACE, until="the servers have elected a leader")
        .otherwise(outside("check that the servers reach each other on their Raft ports"))
        .otherwise(SERVER_DOWN),
        grace=ELECTION_GRACE,
    ),
    "NotFounded": Code(
        "A new cluster cannot form yet, usually because some of its servers have not started. A server with the flag "
        "`-rejoin` only joins an existing cluster.",
        outside("start all servers of the new cluster, without -rejoin"),
    ),
    "NotListed": Code(
        "This server runs, but it is not a member of the cluster.",
        runbook("servers", to="add {server} to the cluster").otherwise(outside("stop it"), "if it was removed"),
    ),
    "NotAVoter": Code(
        "This server is still copying the data of the cluster. It cannot vote until it has caught up.",
        outside("stop no other server until {server} has caught up, and check its disk and its network").otherwise(
            SERVER_DOWN
        ),
        grace=GRACE,
    ),
    "ServerUnreachable": Code(
        "A server is not connected to the leader in both directions, cannot connect to its forward port, or hangs.",
        outside("start {server}, or restart it if it hangs").otherwise(SERVER_DOWN),
        grace=GRACE,
    ),
    "IncompatibleRelease": Code(
        "This server and another server run releases that cannot work together.",
        outside("install the right release on the server that differs, and keep its data_dir"),
    ),
    "LogStalled": Code(
        "The disk with this server's `data_dir` does not answer.",
        outside("repair the disk of {server}; the other servers go on"),
    ),
    "KeyNotHeld": Code(
        "Some stored data was encrypted with a cluster secret that is missing from this server's `cluster_secret` "
        "list.",
        outside("add the former secret to cluster_secret on {server}, and reload that server"),
        alert=SIGNING_ALERT,
    ),
    "SecretNotOpened": Code(
        "This server runs, but it could not open its [sealed secret](../guides/sealed-secret.md) at its next start. Or, "
        "under systemd, the file has changed, and only `systemctl reload caserver` lets the server try it.",
        OPEN_SECRET,
        names_server=True,
    ),
    "SecretNotSealed": Code(
        "This server has the setting `cluster_secret_seal`, but a plain secret is in its settings or in its `data_dir`. "
        "`doctor` also names a server that lacks the setting while another has it. Both are warnings.",
        runbook("sealed-secret", to="seal the secret of {server}"),
        WARNING,
        names_server=True,
    ),
    "RevocationUnfinished": Code(
        "A [revocation](roots.md#revocation) has not withdrawn the old roots yet, or holders have not confirmed "
        "the withdrawal. So stolen leaves may still work. The leader finishes it, and `status` shows what it waits for.",
        outside("wait for the leader, which finishes it when the holders have followed").otherwise(
            runbook("stolen-host")
        ),
    ),
    "RootDistrusted": Code(
        "A root was marked as stolen, but it is still in the trust bundle. The reason has the command that withdraws "
        "the root.",
        runbook("stolen-root", to="withdraw the root without breaking services"),
        alert="RootDistrusted",
    ),
    "ClockSkew": Code(
        "The [clock](health.md#clocks) of this server has jumped, or differs from the majority of the servers by more "
        "than 30 seconds. The clock must then stay correct for a minute before the server signs again.",
        outside("correct the clock of that server with NTP; it signs again after a steady minute"),
        alert=SIGNING_ALERT,
        names_server=True,
    ),
    "CANotInitialized": Code(
        "The CA has no root yet. This is normal for a moment after the first start.",
        wait(GRACE, until="the leader has made the first root").otherwise(READ_LOG),
        alert=SIGNING_ALERT,
    ),
    "CATrouble": Code(
        "The leader cannot use the CA, for example because the configuration of the CA is wrong. Correct the "
        "configuration of a new CA in the setting `ca_config`, and of an existing CA with `caserver config set`.",
        outside("read the log of {server}, and correct the setting that it names; the leader tries again by itself"),
        alert=SIGNING_ALERT,
    ),
    "CARootExpired": Code(
        "The active root CA certificate has expired.",
        runbook("rotate", to="replace the root"),
        alert=SIGNING_ALERT,
    ),
    "CAChainExpired": Code(
        "caserver signs below [your company's root](company-chain.md#renew-the-intermediate), and a certificate in "
        "that chain has expired.",
        runbook("external-root", to="install a new intermediate"),
        alert=SIGNING_ALERT,
    ),
    "CANotYetValid": Code(
        "The active root or its intermediate is not valid yet. This happens if the [clocks](health.md#clocks) were "
        "ahead when the certificate was created.",
        _CLOCKS,
        alert=SIGNING_ALERT,
    ),
    "RotatedInFuture": Code(
        "The root was rotated while the [clocks](health.md#clocks) were ahead. The root is valid, but its "
        "cross-signed certificate is not valid yet.",
        _CLOCKS,
    ),
    "IntermediateExpiring": Code(
        "The leader has failed to renew the intermediate certificate.",
        outside("repair the provider, or the access of {server} to it"),
        grace=GRACE,
    ),
    "RotationFailed": Code(
        "An automatic rotation of the root (`AutoRotate`) has failed.",
        outside("repair the provider, or correct the setting that stops the rotation"),
    ),
    "CleanupOwed": Code(
        "The leader has failed to remove caserver's keys or issuers from a former provider. See "
        "[cleanups](health.md#cleanups).",
        outside("repair the former provider"),
        grace=GRACE,
    ),
    "ACLModeDiffers": Code(
        "The ACL settings in this server's file differ from the ACL settings that the cluster uses.",
        outside("correct the acl block in the file of {server}, and reload that server"),
    ),
    "CallerAtLimit": Code(
        "One client has been at the [signing limit](providers.md#the-signing-limit) for a minute, probably because it "
        "requests leaves in a loop. `doctor` names the client in a warning.",
        outside("stop the loop of that client; if it needs so many leaves, raise the setting CSRMaxPerSecond"),
        WARNING,
    ),
    "AuditFailed": Code(
        "The server cannot write to the file of its audit trail.",
        outside(
            "on {server}, check the free space, permissions and disk of the audit file; the server tries again every second"
        ),
    ),
    "BackupOverdue": Code(
        "An [automatic backup](snapshots.md#automatic-backups) is due, but it fails or hangs.",
        outside("on {server}, check the free space, permissions and disk of snapshot.dir").then(
            wait(BACKUP_RETRY_MAX + 1, until="that server has tried again")
        ),
        alert="BackupOverdue",
        names_server=True,
    ),
    "NamesOmitted": Code(
        "New leaves lack a DNS name or IP address that their service was given. This can happen [after a "
        "restore](names.md#after-a-restore).",
        run("services grants", to="see these names").then(
            outside("remove them, or allow them in the CA configuration")
        ),
    ),
    "PartnerBundleStale": Code(
        "The cluster's copy of the roots of a [partner](partners.md) may be outdated or incomplete. Usually, the "
        "leader has been unable to fetch these roots for 15 seconds. The reason names any other cause, such as a "
        "bundle from a file that expires within 30 days.",
        outside("let the leader {server} reach the endpoint of the partner; the last bundle stays in use"),
        alert="PartnerOutOfStep",
    ),
    "PartnerBehind": Code(
        "For a minute, a partner has not confirmed a change of this cluster: a new root, a withdrawn root, or a new "
        "JWT key.",
        outside("let the partner's leader reach these servers; `caserver doctor` at the partner has the cause"),
        alert="PartnerOutOfStep",
    ),
    "TokensNearLimit": Code(
        "Hosts and tokens use 80% of the [space that they may use](sizing.md#limits).",
        _DELETE_UNUSED,
    ),
    "BackupNearLimit": Code(
        "A backup has reached 75% of the largest size that can be restored.",
        _DELETE_UNUSED,
        names_server=True,
    ),
    "HoldersNotStored": Code(
        "This server cannot write its records of holders. If no server has stored them, some holders are unknown "
        "after a restart of all servers.",
        outside(
            "on {server}, check the free space, permissions and disk of data_dir; the server tries again every 30 s"
        ),
    ),
    "HTTPSFilesRejected": Code(
        "A certificate, key or CA file for HTTPS is missing or unusable. The server keeps using the files that it "
        "loaded before, so it still trusts client CAs that you have removed.",
        outside("correct the files for HTTPS on {server}, which notices the change by itself"),
    ),
    "CertificateInvalid": Code(
        "The HTTPS certificate of this server has expired, or is not valid yet.",
        _NEW_CERTIFICATE,
        alert=SIGNING_ALERT,
    ),
    "CertificateExpires": Code(
        "The HTTPS certificate of this server is in the last tenth of its lifetime, or is already invalid.",
        _NEW_CERTIFICATE,
    ),
    "KeyUnreachable": Code(
        "This server cannot sign with the key in its HSM. If this server is the leader, no leaves are signed.",
        outside("repair the HSM or its login on that server, which notices the repair").otherwise(runbook("pkcs11")),
        names_server=True,
    ),
    "ProviderUnavailable": Code(
        "The provider, which keeps the keys of the CA, does not answer.",
        REPAIR_PROVIDER,
        grace=GRACE,
        alert=SIGNING_ALERT,
    ),
    "ProviderUnknown": Code(
        "The leader's health check of the provider has failed with an unexpected error.",
        READ_LOG,
    ),
    "VaultUnavailable": Code(
        "Vault is sealed, down or too slow.",
        outside("repair Vault, or the network connection to it; nothing else is needed"),
        grace=GRACE,
        alert=SIGNING_ALERT,
    ),
    "VaultMisconfigured": Code(
        "The leader cannot use the settings for Vault, for example because a file is missing.",
        outside("correct that setting or file for Vault on {server}"),
        alert=SIGNING_ALERT,
    ),
    "VaultRefused": Code(
        "Vault refuses a request, because caserver's token lacks a permission.",
        outside("add the missing permission to the policy in Vault"),
        alert=SIGNING_ALERT,
    ),
    "VaultTokenExpiring": Code(
        "The Vault token expires soon, and cannot be renewed.",
        NEW_VAULT_TOKEN,
    ),
    "VaultTokenRejected": Code(
        "The Vault token has expired or was revoked, or Vault refuses the login. No leaves are signed.",
        NEW_VAULT_TOKEN,
        alert=SIGNING_ALERT,
    ),
    "VaultFilesRejected": Code(
        "The TLS files or the token file for Vault have changed, and the new files are unusable. The server keeps "
        "using the files that it loaded before.",
        outside("correct the files for Vault on {server}"),
    ),
    "VaultRootChanged": Code(
        "In Vault, the engine at `RootPKIPath` is gone, or another root has become its default issuer. While the active "
        "root still exists there, the verdict has only a warning with another code.",
        outside("undo the change in Vault").otherwise(_NEW_VAULT_ROOT, "only if the root was replaced on purpose"),
        grace=GRACE,
    ),
    "VaultIssuerMissing": Code(
        "Somebody has deleted caserver's intermediate (its issuer) in Vault.",
        wait(GRACE, until="the leader has made another intermediate").otherwise(run("roots renew-intermediate")),
        grace=GRACE,
        alert=SIGNING_ALERT,
    ),
    "VaultMountChanged": Code(
        "In Vault, the engine at `IntermediatePKIPath` was replaced by another engine.",
        outside("move the other engine in Vault away, or set another IntermediatePKIPath"),
        alert=SIGNING_ALERT,
    ),
    "VaultIntermediateExpiring": Code(
        "The intermediate in Vault expires sooner than a new leaf would.",
        run("roots renew-intermediate"),
        alert=SIGNING_ALERT,
    ),
}
