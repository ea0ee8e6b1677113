"""Why a holder is not up to date, and what the operator does about it. A holder sends only a code; these are the words."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from caserver.pki.effect_report import PATIENT, Obstacle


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


_LOG = "the log of its agent has the error"

# The problem and the remedy.
WORDS: Mapping[str, tuple[str, str]] = {
    Obstacle.WRITE_FAILED: ("its agent cannot write the files", f"check the free space and the permissions; {_LOG}"),
    Obstacle.COMMAND_FAILED: (
        "its command exec or exec_roots fails",
        f"correct the command or the program, and the agent repeats it by itself; {_LOG}",
    ),
    Obstacle.SOCKET_FAILED: ("its agent cannot open the socket", f"repair the directory of the socket; {_LOG}"),
    Obstacle.SECRET_REJECTED: ("Envoy has rejected a secret", f"correct the configuration of Envoy; {_LOG}"),
    Obstacle.OLD_LIBRARY: (
        "its Python cannot use a chain with ML-DSA",
        "use a Python with OpenSSL 3.5 or later for the program that has an Identity, or for the agent that runs `check`",
    ),
    Obstacle.NOT_LOADED: (
        "the program has not loaded its new files",
        "read the log of the program, and correct its configuration or the command exec; or restart the program",
    ),
    Obstacle.CHECK_FAILED: (
        "the program does not answer at the address in check",
        f"start the program, or correct that address; {_LOG}",
    ),
    Obstacle.WRONG_CLOCK: ("its new leaf is invalid by its own clock", "set the clock of the host right"),
    Obstacle.NO_LEAF: (
        "its order of a new leaf fails",
        f"it tries again by itself; if that lasts, check its permission and the signing limit; {_LOG}",
    ),
    Obstacle.RESTART_DUE: ("exec_roots waits for its time", "wait, or shorten exec_roots_spread"),
    Obstacle.LOADING: ("the program is still loading", "wait; if it lasts, look for a command or a client that hangs"),
    Reason.MOVING: ("it has not confirmed the change yet", "wait"),
    Reason.SILENT: (
        "it has not confirmed the change",
        (
            "start each of its agents or programs, and check that they reach the servers; delete a host that is gone; "
            "for an agent that has moved or was replaced, use revoke -force; "
            "an agent that uses a token in a container needs the setting holder, because its host name changes"
        ),
    ),
    Reason.NO_NEW_LEAF: (
        "it sends no report, and has not asked for a new leaf",
        "start its agent, or let the program fetch the roots and a new leaf; delete a host or token that is gone",
    ),
    Reason.LOST_ROOT: (
        "it still trusts a root that a restore has lost",
        "wait; its agent drops that root about two minutes after the restore",
    ),
    Reason.ENDED: (
        "its process has ended, as with -once",
        "run it again, or use revoke -force if it is gone; if its host name changes, as in a container, set holder",
    ),
    Reason.OTHER: ("it reports a problem that this release does not know", "read the log of its agent"),
    Reason.POD: ("its kubelet has not asked for a new leaf", "wait, or restart the pod"),
    Reason.PARTNER: (
        "it has not confirmed our new bundle",
        "check that its servers run, and that they can reach these servers; see: caserver connect ca partner list",
    ),
    Reason.PARTNER_FILE: (
        "it has our bundle as a file",
        "give it the present output of: caserver connect ca partner export",
    ),
}
FAILURES = frozenset({*Obstacle, Reason.OTHER}) - PATIENT
