"""Requests for the trial of ML-DSA chains, and for the TLS libraries of the servers."""

from __future__ import annotations

from msgspec import Struct

from caserver.pki.post_quantum.library import TLSLibrary
from caserver.pki.post_quantum.trial import Trial
from caserver.server.acl.permissions import OPERATOR_WRITE, SERVICE_WRITE
from caserver.server.operations.request import (
    PEER_TIMEOUT,
    READ_TIMEOUT,
    STEP_TIMEOUT,
    Answer,
    Request,
    Writes,
    operation,
)
from caserver.server.state.stored.level_numbers import MLDSA_LEVEL


class Consent(Struct, frozen=True, forbid_unknown_fields=True):
    """The results of a trial that must not stop a change."""

    refusing: tuple[str, ...] = ()  # services
    unchecked: bool = False


class TrialFinding(Struct, frozen=True, forbid_unknown_fields=True):
    """A service that refuses the chains of a trial, or that nobody could check."""

    service: str
    holders: tuple[str, ...]  # the first ones with this reason
    reason: str


class TrialResult(Struct, frozen=True, forbid_unknown_fields=True):
    """The services by their worst holder."""

    root: str  # a parameter set of ML-DSA
    leaves: tuple[str, ...]  # the same for the keys of leaves; none if only the root changes
    accepting: tuple[str, ...]
    refusing: tuple[TrialFinding, ...]
    unchecked: tuple[TrialFinding, ...]


class TrialRead(Answer, frozen=True):
    """The chains of a trial."""

    trial: Trial | None  # None: no trial is open


@operation(SERVICE_WRITE, READ_TIMEOUT, writes=Writes.NOTHING, level=MLDSA_LEVEL)
class ReadTrial(Request[TrialRead], frozen=True):
    """Read the chains of the open trial."""


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.NOTHING, level=MLDSA_LEVEL)
class MakeTrial(Request[TrialRead], frozen=True):
    """Make chains with which an operator tries a program that has no agent. The state stays as it is."""

    root: str
    leaf: str  # empty: P-256


class LibraryRead(Answer, frozen=True):
    """The TLS library of the server that answers."""

    library: TLSLibrary


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=MLDSA_LEVEL)
class ReadLibrary(Request[LibraryRead], frozen=True):
    """Ask a server for its TLS library."""
