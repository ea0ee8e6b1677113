"""Why a holder is not up to date, and what the operator does about it. A holder sends only a code; these are the words."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from caserver.pki.effect_report import PATIENT, Obstacle
from caserver.remedies import Remedy, outside, run, wait


class Reason(StrEnum):
    """The reasons that the servers find themselves."""

    MOVING = "Moving"
    SILENT = "Silent"
    NO_NEW_LEAF = "NoNewLeaf"
    LOST_ROOT = "LostRoot"
    ENDED = "Ended"
    OTHER = "Other"  # in the place of an obstacle that this release does not know
    POD = "Pod"
    PARTNER = "Partner"
    PARTNER_FILE = "PartnerFile"
    NO_GRANT = "NoGrant"
    NO_TOKEN = "NoToken"  # noqa: S105 - a code
    OTHER_TOKEN = "OtherToken"  # noqa: S105 - a code
    # Why a holder will block a change, although it is not behind yet.
    AWAY = "Away"
    DENIED = "Denied"
    # Why a holder is not verified, although nothing waits for it.
    PORT_CLOSED = "PortClosed"
    OTHER_PROTOCOL = "OtherProtocol"
    OTHER_CAS = "OtherCAs"
    PODS_UNSEEN = "PodsUnseen"
    REMOVED = "Removed"
    REPLACED = "Replaced"
    DELIVERED = "Delivered"
    WRITTEN = "Written"
    OLDER_AGENT = "OlderAgent"
    NO_REPORTS = "NoReports"
    VERIFIED = "Verified"  # only in the list of checked holders


HANDOVER = 180  # seconds after its last report in which a running agent drops a root that a restore has lost

_LOG = "the log of its agent has the error"
_CHECK = "set check to a port of the program that verifies client certificates"
_REACH = "check that its agent runs and reaches the servers"
AWAIT = run("holders -wait", to="wait until it has moved")  # that command knows the end, and names a holder that fails

# The problem and the remedy. ``remedies`` adds what depends on the holder.
WORDS: Mapping[str, tuple[str, Remedy]] = {
    Obstacle.WRITE_FAILED: (
        "its agent cannot write the files",
        outside(
            f"check the free space, inodes, permissions and attributes (lsattr) of the directory, and that no other service has it; {_LOG}"
        ),
    ),
    Obstacle.COMMAND_FAILED: (
        "its command exec or exec_roots fails",
        outside(f"correct the command or the program, and the agent repeats it by itself; {_LOG}"),
    ),
    Obstacle.SOCKET_FAILED: (
        "its agent cannot open the socket",
        outside(f"repair the directory of the socket; {_LOG}"),
    ),
    Obstacle.SECRET_REJECTED: ("Envoy has rejected a secret", outside(f"correct the configuration of Envoy; {_LOG}")),
    Obstacle.OLD_LIBRARY: (
        "its Python cannot use a chain with ML-DSA",
        outside(
            "use a Python with OpenSSL 3.5 or later for the program that has an Identity, or for the agent that runs `check`; its openssl.cnf must allow ML-DSA"
        ),
    ),
    Obstacle.NOT_LOADED: (
        "the program at the address in check does not use the new files",
        outside(
            "read the log of its agent, and correct check if that address presents another service or replica, or stop a former "
            "process on the port; otherwise read the log of the program, and correct its configuration or exec; or restart the "
            "program. It must read its agent's whole files, not copies, in a directory that both see. If it reads roots only at "
            "its start, set exec_roots"
        ),
    ),
    Obstacle.CHECK_FAILED: (
        "the program does not answer at the address in check, or no longer with TLS, so its clients may fail now",
        outside(
            f"repair the program and its settings for TLS, or correct that address; if the port now has another protocol, remove check; {_LOG}"
        ),
    ),
    Obstacle.WRONG_CLOCK: ("its new leaf is invalid by its own clock", outside("set the clock of the host right")),
    Obstacle.NO_LEAF: (
        "its order of a new leaf fails",
        outside("it tries again by itself; if that lasts, read the error in the log of its agent"),
    ),
    Obstacle.RESTART_DUE: (
        "its command waits for its time",
        AWAIT.otherwise(outside("shorten exec_spread or exec_roots_spread"), "if that takes too long"),
    ),
    Obstacle.LOADING: (
        "the program is still loading",
        AWAIT.otherwise(outside("look for a command or a client that hangs")),
    ),
    Reason.MOVING: ("it has not confirmed the change yet", AWAIT),
    Reason.SILENT: ("it has not confirmed the change", outside(_REACH)),
    Reason.NO_NEW_LEAF: (
        "it has not asked for a new leaf",
        outside("let it fetch the roots and a new leaf"),
    ),
    Reason.LOST_ROOT: (
        "it still trusts a root that a restore has lost",
        wait(HANDOVER, until="its agent has dropped that root"),
    ),
    Reason.ENDED: ("it has run with -once", outside("run it again")),
    Reason.OTHER: ("it reports a problem that this release does not know", outside("read the log of its agent")),
    Reason.POD: (
        "its kubelet has not asked for a new leaf",
        AWAIT.otherwise(outside("restart the pod"), "if that takes too long"),
    ),
    Reason.PARTNER: (
        "it has not confirmed our new bundle",
        outside(
            "check that its servers run, and that they can reach these servers; `caserver partners` shows whether they trust us"
        ),
    ),
    Reason.PARTNER_FILE: (
        "it has our bundle as a file",
        outside("give it the present output of `caserver partners export`"),
    ),
    Reason.NO_GRANT: (
        "its agent serves this service, but its host lacks the grant",
        outside("remove the service from its agent"),
    ),
    Reason.NO_TOKEN: (
        "its agent runs, but has no valid token",
        outside(f"give its agent a valid token, or repair its login; {_LOG}"),
    ),
    Reason.AWAY: ("it is out of contact", outside(_REACH)),
    Reason.OTHER_TOKEN: (
        "it is out of contact, but an agent with its name now calls with another token",
        outside(_REACH),
    ),
    Reason.DENIED: ("its service is denied, so it gets no new leaf", outside("remove the service from its agent")),
    Reason.PORT_CLOSED: (
        "its files are written, but the port in check is closed",
        outside(
            "start the program, and let it listen at the address of its clients; check must name that address. "
            "If the program ends at each new leaf, correct exec"
        ),
    ),
    Reason.OTHER_PROTOCOL: (
        "the program listens, but check has never got a TLS handshake from it",
        outside(
            "if the program greets before TLS, like MariaDB, or expects the PROXY protocol, remove check, and restart the "
            f"program after each revocation; otherwise correct that address, or the program's settings for TLS; {_LOG}"
        ),
    ),
    Reason.OTHER_CAS: (
        "its program asks only for certificates of other CAs, so it probably refuses all mesh clients",
        outside(
            "let the program verify its clients with roots.pem, and reload it; the log of its agent names those CAs"
        ).otherwise(outside("remove check"), "only if it must admit no mesh client"),
    ),
    Reason.PODS_UNSEEN: (
        "the signer cannot see the pods of the Secret, so one of them may never load it",
        outside(
            "let the signer list and watch pods in that namespace, as the Roles of the current chart do; until then, after "
            "each revocation, restart the pods that have the Secret with subPath, in a variable, or from an init container"
        ),
    ),
    Reason.REMOVED: (
        "its agent no longer serves this service",
        outside("if the program still runs, stop it, or let an agent serve it again"),
    ),
    Reason.REPLACED: (
        "a later process of this holder has replaced one that had not confirmed",
        outside("if the program of the earlier process still runs, restart it"),
    ),
    Reason.DELIVERED: (
        "no check has seen the roots in its program",
        outside(f"in its agent, {_CHECK}"),
    ),
    Reason.WRITTEN: (
        "nothing shows that its program loads new files",
        outside(
            "in its agent, set exec to the reload command of the program, or set self_reload if the program reads the files "
            "by itself (an agent that does not know this setting needs an upgrade first); if the agent has check, read its log, because "
            "the program may ask only for other CAs"
        ),
    ),
    Reason.OLDER_AGENT: (
        "its agent does not say whether it has seen the program",
        outside(f"upgrade the agent, and {_CHECK}"),
    ),
    Reason.NO_REPORTS: (
        "it cannot report which roots it uses",
        outside(f"let a workload agent keep its files, and {_CHECK}"),
    ),
    Reason.VERIFIED: ("", outside("")),
}
FAILURES = frozenset({*Obstacle, Reason.OTHER, Reason.NO_GRANT, Reason.NO_TOKEN}) - PATIENT
# They need no action, and come late in lists.
USUAL = frozenset({Reason.MOVING, Reason.DELIVERED, Reason.OLDER_AGENT, Reason.NO_REPORTS})
