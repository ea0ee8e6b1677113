"""Partners: other trust domains whose bundles some services get. Level 3.

Their roots stay apart from ``CAState.roots``, where they could sign the identities of this cluster.
"""

from __future__ import annotations

from typing import Literal

from immutables import Map

from caserver.pki.jwt_key import JWTKey
from caserver.server.state.stored.value import Value

PARTNERS_MAX = 32
SERVICES_MAX = 1000  # that get the bundle of one partner

Profile = Literal["caserver", "https_web", "https_spiffe", "file"]


class Endpoint(Value, frozen=True):
    """The source of a bundle, as an operator gave it."""

    profile: Profile
    urls: tuple[str, ...] = ()  # several only for the servers of a caserver
    spiffe_id: str = ""  # of the server, with https_spiffe
    ca_pem: str = ""  # verifies the server, in place of the system's CAs or a bundle

    @property
    def shown_urls(self) -> tuple[str, ...]:
        """The URLs without their queries, which may be secret."""
        return tuple(each.partition("?")[0] for each in self.urls)


class Bundle(Value, frozen=True):
    """The last good bundle of a partner."""

    roots: tuple[bytes, ...] = ()  # DER, sorted
    jwt_keys: tuple[JWTKey, ...] = ()
    sequence: int | None = None
    refresh_hint: int | None = None  # seconds


class Confirmed(Value, frozen=True):
    """The part of this cluster's bundle that a partner has stored."""

    roots: tuple[str, ...]  # fingerprints
    jwt_keys: tuple[str, ...]  # IDs
    authorities: tuple[str, ...]  # as in ``Remote``; none if it has the bundle by another profile


class Remote(Value, frozen=True):
    """The servers, CAs, withdrawals and confirmations of another caserver."""

    authorities: tuple[str, ...]  # fingerprints of its CAs of HTTPS, the current one first; one signs the next answer
    cluster_id: str = ""
    servers: tuple[str, ...] = ()  # host:port
    # Fingerprint of a root, with the number of its withdrawals and returns. So an odd number means that it is withdrawn.
    withdrawals: tuple[tuple[str, int], ...] = ()
    restored_index: int = 0
    lost: tuple[bytes, ...] = ()  # roots in ``Bundle`` that its latest restore has removed
    lost_at: int = 0
    confirmed: Confirmed | None = None  # None: this cluster is not its partner
    withdrawals_offered: int = 0  # withdrawn roots in its latest answer; after a restore, those can be fewer


class Partner(Value, frozen=True):
    """Another trust domain."""

    trust_domain: str
    services: tuple[str, ...]  # sorted; only they get the bundle
    endpoint: Endpoint
    bundle: Bundle
    remote: Remote | None = None  # with the profile caserver
    added_at: int = 0  # after every earlier addition and removal of the trust domain, whatever the clock says
    is_from_backup: bool = False  # until the next fetch


class Federation(Value, frozen=True):
    """All partners, and the memory of removed ones."""

    partners: Map[str, Partner] = Map()
    removed: Map[str, int] = Map()  # trust domain -> instant; a partner that was added until then stays away
    index: int = 0  # of the last change that hosts must learn


class BundleSequence(Value, frozen=True):
    """The part of ``spiffe_sequence`` that comes from the time. It keeps the number rising where the index falls."""

    base: int
    # A new cluster was restored without a clock, so no number is valid until its leader raises this.
    is_due: bool = False
