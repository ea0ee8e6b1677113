"""Requests about partners."""

from __future__ import annotations

from msgspec import Struct

from caserver.common.notes import Note
from caserver.server.acl.permissions import OPERATOR_READ, OPERATOR_WRITE
from caserver.server.operations.request import READ_TIMEOUT, STEP_TIMEOUT, Answer, Request, Writes, operation
from caserver.server.state.stored.federation import Endpoint
from caserver.server.state.stored.level_numbers import FEDERATION_LEVEL

_FETCH_TIMEOUT = 30.0  # seconds; two rounds of fetches, and a command


class PartnerChanged(Answer, frozen=True):
    """The state at ``index`` has the change."""

    index: int
    warnings: tuple[Note, ...] = ()


@operation(OPERATOR_WRITE, _FETCH_TIMEOUT, writes=Writes.ONCE, level=FEDERATION_LEVEL)
class Federate(Request[PartnerChanged], frozen=True):
    """Fetch the bundle of a trust domain, and add it as a partner if that works."""

    trust_domain: str
    endpoint: Endpoint
    services: tuple[str, ...] | None  # None: those of the partner that is replaced
    authorities: tuple[str, ...] = ()  # fingerprints from a partner string
    bundle: str = ""  # content of a file
    replace: bool = False


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.ONCE, level=FEDERATION_LEVEL)
class ChangePartner(Request[PartnerChanged], frozen=True):
    """Name the services that get the bundle of a partner, or remove the partner."""

    trust_domain: str
    services: tuple[str, ...] | None  # None: remove it


class Fetched(Struct, frozen=True, forbid_unknown_fields=True):
    """The fetches of one bundle by the present leader."""

    at: int = 0  # of the last good one; 0: none yet
    error: str = ""  # of the latest one


class PartnersRead(Answer, frozen=True):
    """The leader's view at ``index``."""

    index: int
    fetched: dict[str, Fetched]  # by trust domain


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING, level=FEDERATION_LEVEL)
class ReadPartners(Request[PartnersRead], frozen=True):
    """Ask the leader how its fetches went."""
