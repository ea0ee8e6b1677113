"""The report of a holder: which trust bundle and which leaf are in effect for its services, and what is in the way.

Only the holder knows that, because a leaf that was sent is not yet in use. A report grants nothing, and has no free text:
the servers choose the words and the remedy.
"""

from __future__ import annotations

import hashlib
import os
import re
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct, field

PATH = "/v1/connect/ca/report"
# Beside the roots, and in the answer to a report. It is absent while the servers take no reports. If the value beside the
# roots differs from that in the last answer, the server may lack the reports, so the holder sends all of them again.
HEADER = "X-Caserver-Reports"
# A parameter of an order for leaves, by which a holder says that a report will follow. Its value is ``Report.reporter``, or
# ``TRANSIENT`` for ``Report.is_transient``. In a blocking query for the roots, it is always ``Report.reporter``, and shows
# that this process is connected.
REPORTER, TRANSIENT = "reporter", "transient"
SERVICES_MAX = 100  # in one report
CONFIGURED_MAX = 2000  # services in ``Report.configured``; a process with more sends no list
ROOTS_MAX = 64  # for one service
DUE_MAX = 3600  # seconds, like exec_roots_spread
REPEAT_AFTER = 60.0  # seconds after which a holder repeats a report with an obstacle
TAG_LENGTH = 16
# The beginning of ``Report.reporter`` names the place of its programs. A process that begins there later takes over.
PLACE_LENGTH = 8

# A signer that keeps Secrets gives this as ``?holder=``, followed by its ``cluster_name``. No other name has a colon.
SECRETS_HOLDER = "secrets:"

ANNOUNCED = re.compile(f"[0-9a-f]{{{TAG_LENGTH}}}|{TRANSIENT}")

Tag = Annotated[str, Meta(pattern=f"^[0-9a-f]{{{TAG_LENGTH}}}$", max_length=TAG_LENGTH)]
Tags = Annotated[tuple[Tag, ...], Meta(max_length=ROOTS_MAX)]
# Operators paste these names into a shell. In Python, "$" also matches before a final newline.
_ObjectName = Annotated[str, Meta(pattern=r"^[a-z0-9][-a-z0-9]{0,62}/[a-z0-9][-a-z0-9.]{0,252}$(?!\n)")]


class Obstacle(StrEnum):
    """Why a service does not use the newest identity of its holder. Of several, a report names the first in this order."""

    WRITE_FAILED = "WriteFailed"  # the files cannot be written
    COMMAND_FAILED = "CommandFailed"  # ``exec`` or ``exec_roots``
    SOCKET_FAILED = "SocketFailed"  # the socket cannot be opened
    SECRET_REJECTED = "SecretRejected"  # noqa: S105 - a code; Envoy has refused the secret
    OLD_LIBRARY = "OldLibrary"  # the ssl module of ``Identity`` or of ``check`` cannot use the newest leaf
    NOT_LOADED = "NotLoaded"  # ``check`` finds that the program has another leaf or other roots
    CHECK_FAILED = "CheckFailed"  # ``check`` gets no answer, or no handshake where it has had one
    WRONG_CLOCK = "WrongClock"  # the newest leaf is invalid by the clock of the host
    NO_LEAF = "NoLeaf"  # the order of a new leaf fails
    RESTART_DUE = "RestartDue"  # a command waits for its turn; this is no failure
    LOADING = "Loading"  # a command or a client is slow; this is no failure yet


class SlowestSecret(Struct, frozen=True, rename="pascal", omit_defaults=True, gc=False):
    """The Secret of Kubernetes that decides the report on a service, and its pod that decides."""

    name: Annotated[_ObjectName, Meta(description="NAMESPACE/NAME")]
    pod: Annotated[_ObjectName | None, Meta(description="NAMESPACE/NAME")] = None
    workload: Annotated[_ObjectName | None, Meta(description="Of the pod, such as deployment/web.")] = None
    is_abandoned: Annotated[bool, Meta(description="The settings of the signer no longer have it.")] = False


class ServiceReport(Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The identity that the programs of one service use. If they differ, it is the oldest one."""

    service: str
    expires_at: Annotated[
        int, Meta(ge=0, description="Epoch seconds; of the newest leaf that the holder has received; 0 without a leaf.")
    ]
    roots: Annotated[Tags, Meta(description="The trust bundle in effect; empty if it is unknown.")]
    path: Annotated[
        Tags,
        Meta(description="The roots that have signed a certificate of the chain in effect, that of the leaf first."),
    ]
    confirmed: Annotated[bool, Meta(description="A program has taken them; otherwise they are only written.")]
    obstacle: Annotated[str, Meta(max_length=32, description="A code; empty if nothing is in the way.")] = ""
    due_in: Annotated[
        int, Meta(ge=0, le=DUE_MAX, description="With RestartDue, or Loading of a Secret: the seconds until it ends.")
    ] = 0
    serves_bundle: Annotated[bool, Meta(description="Other trust domains can read the roots at this service.")] = False
    unchecked: Annotated[bool, Meta(description="No look at the program has ruled out former roots.")] = False
    trial: Annotated[Tag | None, Meta(description="The latest X-Caserver-Trial for which it has a verdict.")] = None
    verdict: Annotated[str, Meta(max_length=32, description="A code; Accepts if the program accepts ML-DSA.")] = ""
    verified: Annotated[
        bool, Meta(description="Each program has shown these roots to a check, acknowledged them, or reports itself.")
    ] = False
    port_closed: Annotated[bool, Meta(description="The files are written, but the checked port is closed.")] = False
    other_protocol: Annotated[
        bool, Meta(description="A program listens at the checked port, but no TLS handshake has ever worked there.")
    ] = False
    secret: SlowestSecret | None = None
    self_reload: Annotated[
        bool, Meta(description="The operator says that the program reads its files by itself. That is no check.")
    ] = False
    other_cas: Annotated[
        bool, Meta(description="The checked program asks its clients only for certificates of other CAs.")
    ] = field(default=False, name="OtherCAs")
    pods_unseen: Annotated[bool, Meta(description="The signer may not list the pods of the Secret.")] = False


class Report(Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The services of a holder whose state has changed. The others keep their last report."""

    reporter: Annotated[
        Tag, Meta(description="Tells the processes of one holder apart. A successor repeats its first half.")
    ]
    services: Annotated[tuple[ServiceReport, ...], Meta(max_length=SERVICES_MAX)]
    is_last: Annotated[bool, Meta(description="The process ends now, so no further report follows.")] = False
    is_transient: Annotated[bool, Meta(description="Its programs end with this process.")] = False
    run: Annotated[Tag | None, Meta(description="Stays while the process runs, also if Reporter changes.")] = None
    configured: Annotated[
        Annotated[tuple[str, ...], Meta(max_length=CONFIGURED_MAX)] | None,
        Meta(description="All services of this process, also refused ones. Without it, the last list stays."),
    ] = None
    shuts_down: Annotated[bool, Meta(description="With IsLast: the machine shuts down, with all its programs.")] = False


PATIENT = frozenset({Obstacle.RESTART_DUE, Obstacle.LOADING})  # obstacles that end by themselves


def lasting_name(place: str, label: str) -> str:
    """Return a ``Report.reporter`` that outlasts a restart. The label tells agents apart that run at one place together."""
    first, rest = (hashlib.sha256(os.fsencode(each)).hexdigest() for each in (place, f"{place} {label}"))
    return first[:PLACE_LENGTH] + rest[PLACE_LENGTH:TAG_LENGTH]


def tag_of_root(der: bytes) -> str:
    """Return the name of a root in a report: the beginning of its ID, without colons."""
    return hashlib.sha1(der, usedforsecurity=False).hexdigest()[:TAG_LENGTH]


def tag_of_id(root_id: str) -> str:
    """Return the same name from the ID of a root."""
    return root_id.replace(":", "")[:TAG_LENGTH]
