"""The table of findings: code, meaning, remedy and severity. Commands, page, metric, alerts and manual follow it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from math import inf

from caserver.health.links import BREAKS, BREAKS_WITHIN
from caserver.health.quorum import SAVE_STATE
from caserver.health.ready_codes import (
    GRACE,
    NEW_VAULT_TOKEN,
    OPEN_SECRET,
    READ_LOG,
    READY_CODES,
    REPAIR_PROVIDER,
    SERVER_DOWN,
    SIGNING_ALERT,
    WARNING,
    Code,
)
from caserver.pki.checks import Check, Severity
from caserver.remedies import Remedy, hang_up, outside, run, runbook, wait

UPKEEP_CODES = {"CleanupOwed", "IntermediateExpiring"}  # they have a grace only since release 0.6.0
_REPAIR_KEY_SET = outside("let the servers reach that address, or correct it in the auth method").then(
    run("doctor", to="fetch the keys at once")
)
_SAME_PORT = outside(
    "undo any change of forward_port in the `peer` blocks, make them equal on all servers, and restart the corrected server"
)
_FETCH_ROOTS = outside("let them fetch /v1/connect/ca/roots again, or restart them")
_REPLACE = run("forecast", to="see how to replace it")
_HOST_PROBLEM = runbook("host-problem")

CODES = READY_CODES | {
    "SigningFails": Code(
        "The leader's [trial signatures](health.md#trials) fail, so services get no new leaves.",
        REPAIR_PROVIDER,
        grace=GRACE,
        alert=SIGNING_ALERT,
        names_server=True,
    ),
    "CannotSignAsLeader": Code(
        "A follower could not sign if it became the leader, for example because its own Vault token is invalid.",
        outside("do not stop the leader, and repair the access of {server} to the provider; it notices the repair"),
        grace=GRACE,
        names_server=True,
    ),
    "SigningNotChecked": Code(
        "It is unknown whether a server can sign, for example because a trial would use up its credential.",
        outside("if a trial would use up the credential for Vault, give each server a token file"),
        WARNING,
    ),
    "SigningRestricted": Code(
        "The setting `http_config` of a server refuses the requests to sign that come from the machine that asks for the "
        "verdict. That may be deliberate. The metric does not count this finding.",
        outside("correct http_config in the settings of {server}, and reload that server"),
        WARNING,
    ),
    "SecretTrialFails": Code(
        "A server has just failed to open its sealed secret, or still waits for the key service. `SecretNotOpened` follows.",
        OPEN_SECRET,
        grace=GRACE,
        names_server=True,
    ),
    "SettingsRejected": Code(
        "The last [reload](configuration.md#reload) of a server has failed, and its files are not corrected yet. The server "
        "runs with its former settings, but a restart would read these files.",
        outside("correct the settings of {server} before it restarts").then(hang_up()),
        names_server=True,
    ),
    "StartWouldFail": Code(
        "A server runs, but its settings, or a file that they name, have changed so that its next start would refuse them.",
        outside("correct the settings of {server} before it restarts"),
        WARNING,
        names_server=True,
    ),
    "TooManyOpenFiles": Code(
        "A server has no free file descriptor. Its open connections still work.",
        outside("on {server}, restart the server with a higher limit for open files (LimitNOFILE, or `ulimit -n`)"),
        names_server=True,
    ),
    "DatacenterDiffers": Code(
        "The servers differ in the setting `datacenter`. The leader writes its own into the SPIFFE ID of each leaf, and "
        "refuses the workload agents that use a server with another one. A server that has started with another one than a majority does not lead.",
        outside(
            "give all servers the datacenter that your services expect in SPIFFE IDs, and restart the changed servers one at a time"
        ),
    ),
    "DatacenterChanged": Code(
        "The servers have started with another `datacenter`, so new leaves have other SPIFFE IDs. The warning ends after one "
        "`LeafCertTTL`, when no leaf has a former ID.",
        outside("set the former datacenter on every server and restart them, or change your rules for SPIFFE IDs"),
        WARNING,
    ),
    "SettingsDiffer": Code(
        "The servers differ in a [setting that must be equal on all](configuration.md#equal-on-all-servers).",
        outside("give that setting the same value on all servers, and restart the changed servers one at a time"),
        WARNING,
    ),
    "VaultTokenLimited": Code(
        "The Vault token [will not last](providers.md#tokens-that-last), for example because it ends with its parent.",
        NEW_VAULT_TOKEN,
        WARNING,
    ),
    "VaultCannotRenew": Code(
        "Vault signs leaves, but the leader's token lacks a permission for the next intermediate, rotation or token renewal.",
        outside("add the missing permission to the policy in Vault"),
        WARNING,
    ),
    "VaultRotationUnfinished": Code(
        "The engine at `RootPKIPath` has a new default issuer, which caserver does not use yet. The former issuer still exists.",
        outside("keep the former issuer in Vault").then(run("rotate")),
        WARNING,
        alert="Degraded",
        replaces="VaultRootChanged",
    ),
    "KeySetUnavailable": Code(
        "The leader cannot fetch the keys of an auth method, so its logins fail.", _REPAIR_KEY_SET, grace=GRACE
    ),
    "KeySetStale": Code(
        "The leader cannot fetch the keys of an auth method. Logins work only until the keys or the leader change.",
        _REPAIR_KEY_SET,
        WARNING,
    ),
    "BindingRuleOpen": Code(
        "Other customers of a [shared issuer](access-control.md#shared-issuers) can match a binding rule, and get its leaves.",
        runbook("logins", to="name your organization or project in the selector"),
        WARNING,
    ),
    "MachineClaimShared": Code(
        "Several runs or machines can share the `MachineClaim` of an auth method, so the first to join locks out the others.",
        outside("remove MachineClaim and use logins, or set it to a claim that names one machine"),
        WARNING,
    ),
    "LeaderUnreachable": Code(
        "A server knows the leader, but its requests to the leader fail. So its clients get no new leaves. The follower "
        "itself reports the failure at once, unless its leader has changed.",
        outside("let {server} reach the forward port of the leader, also through firewalls")
        .otherwise(_SAME_PORT)
        .otherwise(
            outside(
                "read the log of the leader, and relieve its machine of any overload; otherwise restart it, so that another server leads"
            )
        ),
        grace=GRACE,
        names_server=True,
    ),
    "ServerSilent": Code(
        "A server is connected, but does not answer at its forward port, or has not reported the result of its trial.",
        outside("let the servers reach the forward port of {server}, also through firewalls")
        .otherwise(_SAME_PORT)
        .otherwise(SERVER_DOWN),
        grace=GRACE,
        names_server=True,
    ),
    "ServerBehind": Code(
        "A server is connected, but does not keep up with the leader.",
        outside("check the disk, the load and the network of {server}").otherwise(SERVER_DOWN),
        grace=GRACE,
        alert="ServerBehind",
    ),
    "LinkUnstable": Code(
        f"The connection between two servers has broken {BREAKS} times within {BREAKS_WITHIN} s, without a restart, as with lost packets. "
        "The failure tolerance of `status` and `doctor` does not count on that server.",
        outside("check {server} for lost packets, and for an overload that lets it pause").then(
            wait(BREAKS_WITHIN, until="its connections have proven stable")
        ),
        WARNING,
    ),
    "ServerDuplicated": Code(
        "Two processes run under one `node_name`, as after a machine was cloned. They can vote twice, so changes may get lost.",
        outside(
            "stop the copy of {server}, and keep the original running; a further server needs its own name and data"
        ),
    ),
    "DataLost": Code(
        "Files in the data directory of a running server were deleted, moved or replaced. It works only from its memory, "
        "and ends when it next compacts its log.",
        SAVE_STATE.then(run("status", to="see the repair for this cluster")),
        names_server=True,
    ),
    "ChainsRejected": Code(
        "Services reject new leaves, or will soon. The finding names the root and the cause.", _FETCH_ROOTS
    ),
    "FormerRootsUnreached": Code(
        "Services that know only an old root reject new leaves, and not all holders have confirmed the new root.",
        _FETCH_ROOTS,
    ),
    "ChainsDoubtful": Code(
        "Only some programs reject new leaves, such as strict ones or those that the servers do not know.",
        _FETCH_ROOTS,
        WARNING,
    ),
    "ExpiresLater": Code(
        "A person must replace a [certificate or token](roots.md#what-expires) within 30 days.",
        _REPLACE,
        WARNING,
        alert="ReplaceSoon",
    ),
    "ExpiresSoon": Code("A person must replace a certificate or token within a week.", _REPLACE, alert="ReplaceSoon"),
    "ExpiresNow": Code("A person must replace a certificate or token within a day.", _REPLACE, alert="ReplaceNow"),
    "RenewalFails": Code(
        "caserver has failed to renew a certificate or token. While the cause is pending, so is this finding.",
        REPAIR_PROVIDER,
    ),
    "HolderFails": Code(
        "A workload agent reports a failure, such as a reload command that fails. While its leaf is valid, a failed order "
        f"of a new leaf is only pending for {GRACE:g} s.",
        _HOST_PROBLEM,
        alert="HolderFails",
    ),
    "HolderBreaks": Code(
        "A holder lacks the present roots. Its connections fail within a day, or fail already.",
        _HOST_PROBLEM,
        alert="HolderBreaks",
    ),
    "HolderAtRisk": Code(
        "A holder lacks the present roots, and its connections will fail later.",
        _HOST_PROBLEM,
        WARNING,
        alert="HolderAtRisk",
    ),
    "HolderBehind": Code(
        "A holder may lack the present roots, or its agent has dropped its service.",
        run("holders", to="list them with their remedies"),
        WARNING,
    ),
    "HoldersUnknown": Code(
        "The servers do not know every holder of an old leaf, or whether a holder still runs.",
        run("services -root=former", to="list the services that may need an old root"),
        WARNING,
    ),
    "HoldersNotCounted": Code(
        "The server has not compared the holders with the present roots yet, so their faults are unknown.",
        wait(2 * GRACE, until="{server} has counted them").otherwise(READ_LOG),
        grace=GRACE,
    ),
    "HoldersVanished": Code(
        "Ephemeral machines are out of contact, but have not said that they shut down.",
        outside("this warning ends when their leaves expire").otherwise(
            run("holders dismiss -vanished"), "only if the machines no longer run"
        ),
        WARNING,
    ),
    "PortClosed": Code(
        "A program with a `check` does not listen at that address.",
        outside("start the program, and let it listen at the address of its clients; check must name that address"),
        WARNING,
    ),
    "OtherProtocol": Code(
        "A program listens at the address in its `check`, but no TLS handshake has ever worked there.",
        outside("remove the check, or give it a port that begins with TLS"),
        WARNING,
    ),
    "OtherCAs": Code(
        "A program with a `check` asks its clients only for certificates of other CAs.",
        outside("let it verify its clients with roots.pem, and reload it"),
        WARNING,
    ),
    "RevocationBlocked": Code(
        "A revocation that began now would wait for holders that fail, or for agents that are offline.",
        run("holders", to="list these holders with their remedies"),
        WARNING,
    ),
    "StolenLeavesValid": Code(
        "The latest revocation could not withdraw a root, because caserver has not generated it. The warning ends when the "
        "stolen leaves expire.",
        outside("until then, let your programs refuse the stolen service").otherwise(
            runbook("stolen-root", to="replace that root"), "if the leaves must end earlier"
        ),
        WARNING,
    ),
    "RevocationSlow": Code(
        "The signing limit would make a revocation slow.", outside("raise the setting CSRMaxPerSecond"), WARNING
    ),
    "HostKeyShared": Code(
        "The key of a host was copied. The servers cannot tell a clone from a machine that was restored from a backup.",
        outside("join the original and each copy again, and then delete the former host").otherwise(
            runbook("stolen-host"), "if the key was stolen"
        ),
        WARNING,
    ),
    "HostsMissing": Code(
        "Some hosts have not logged in since a restore. Or an agent calls as a host that the restored backup lacks; the finding "
        "then names it, and prints how to [join it again](../guides/restore.md#hosts-that-joined-after-the-backup).",
        outside("running hosts return by themselves").otherwise(
            runbook("restore", to="tell the hosts"), "if the servers have new addresses"
        ),
        WARNING,
    ),
    "HostsAway": Code(
        "Some hosts are out of contact, or their next run with `-once` is overdue. In the first minute after a restart or an election, they may still reconnect.",
        outside(
            "check that their workload agents run and reach the servers, or delete the hosts that no longer exist"
        ).otherwise(_HOST_PROBLEM),
        WARNING,
    ),
    "HostsSilent": Code(
        "Some hosts have not logged in for an hour, and it is unknown whether they run.",
        outside("check that they run and reach the servers, and delete those that no longer exist").otherwise(
            _HOST_PROBLEM
        ),
        WARNING,
    ),
    "TokensInherited": Code(
        "A new cluster still accepts the management tokens of the backup from which it started.",
        run("tokens replace -delete-others"),
        WARNING,
    ),
    "SecretChangeUnfinished": Code(
        "A [change of the cluster secret](../guides/change-secret.md) is unfinished.",
        runbook("change-secret", to="finish the change"),
        WARNING,
    ),
    "CleanupHeld": Code(
        "The leader holds a [cleanup](health.md#cleanups) back.",
        outside("remove the leftover yourself, or decide to keep it").then(
            run("cleanups", to="find the ID for `cleanups forget`")
        ),
        WARNING,
    ),
    "NamesNotPortable": Code(
        "Strict SPIFFE libraries reject the names of some services.",
        outside("use only letters, digits, dots, hyphens and underscores in names"),
        WARNING,
    ),
    "JWTIssuerLost": Code(
        "The URL of the JWT issuer names no server of this cluster.",
        outside("let the name in that URL lead to the servers, and add it to tls.names"),
        WARNING,
    ),
    "MLDSAMissing": Code(
        "The TLS library of a server lacks ML-DSA, although a root uses it.",
        outside("run that server with OpenSSL 3.5 or later, whose openssl.cnf allows ML-DSA"),
        WARNING,
    ),
    "BundleIncomplete": Code(
        "Partners cannot get a root, because of its key type.",
        runbook("rotate", to="change to another key type"),
        WARNING,
    ),
    "NotForProduction": Code(
        "The cluster lacks ACLs, HTTPS, automatic backups or a third server. In Kubernetes, the warning also means that pods with empty "
        "volumes would create a new CA, or restore an old backup.",
        runbook("production"),
        WARNING,
    ),
    "NotChecked": Code("A part could not be checked.", run("doctor", to="try again"), WARNING),
}
_UNKNOWN = Code("A later release declares it.", READ_LOG)


def row_of(code: str) -> Code:
    """Return the row of a code, which may belong to a later release."""
    return CODES.get(code, _UNKNOWN)


def usual_remedy(code: str, server: str = "that server") -> Remedy:
    """Return the remedy in the row of a code, for the server that has the fault."""
    steps = row_of(code).remedy.steps
    return Remedy(tuple(step._replace(text=step.text.replace("{server}", server)) for step in steps))


def finding(
    code: str,
    name: str,
    text: str,
    remedy: Remedy | None = None,
    *,
    fails_at: datetime | None = None,
    lasted: float = inf,
    subject: str = "",
) -> Check:
    """Return a finding with the severity of its code. ``remedy`` is more exact than that of the table.

    ``lasted`` is its age in seconds. A fault of unknown age is never pending.
    """
    row = row_of(code)
    is_warning = row.severity is Severity.WARNING
    is_pending = max(0.0, lasted) < row.grace
    return Check(name, text, "", fails_at, is_warning, code, is_pending, subject).with_remedy(
        remedy or usual_remedy(code)
    )


def replaced_code(code: str) -> str:
    """Return the released code that this code replaces; empty if there is none."""
    return row_of(code).replaces


def explained_by(check: Check, causes: Iterable[Check]) -> Check:
    """Give a consequence the remedy of the first of its causes, if there is one."""
    cause = next(iter(causes), None)
    return check._replace(remedy=cause.remedy, command=cause.command, commands=cause.commands) if cause else check


def most_exact(checks: Sequence[Check]) -> list[Check]:
    """Return the checks without the findings that another finding replaces."""
    replaced = {replaced_code(check.code) for check in checks} - {""}
    return [check for check in checks if check.code not in replaced]


def has_grace(code: str) -> bool:
    """Return whether the severity of a code depends on its age."""
    return bool(row_of(code).grace)


def is_in_ready(code: str) -> bool:
    """Return whether ``/v1/status/ready`` lists a code. It also lists the name of an unexpected error of the provider."""
    return code in READY_CODES or code not in CODES


def is_in_former_condition(code: str) -> bool:
    """Return whether release 0.5.0 expects a code in the condition of a server, and not in the released routes."""
    return has_grace(code) or not is_in_ready(code)


def is_older(version: str) -> bool:
    """Return whether a release is 0.5.0 or older. It knows no complete conditions, and no grace for ``UPKEEP_CODES``."""
    return re.match(r"0\.[0-5]\.", version) is not None


def alert_of(code: str) -> str:
    """Return the alert that reports a code, without "Caserver"."""
    row = row_of(code)
    if row.alert:
        return row.alert
    if code in READY_CODES:
        return "Degraded"
    return "CheckWarns" if row.severity is Severity.WARNING else "CheckFails"
