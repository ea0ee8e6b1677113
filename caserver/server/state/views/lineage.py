"""The one description of an issuer: the roles of its certificates, and who keeps its keys. Pure functions.

A ``Lineage`` is a view, and is never stored. It describes a listed root, a planned one and a prepared one alike.
Certificates are PEM; an empty text stands for one that does not exist yet.
"""

from __future__ import annotations

from functools import lru_cache

from msgspec import Struct

from caserver.pki.certificates import describe
from caserver.pki.chain import path_between
from caserver.server.state.stored.custody import Custody
from caserver.server.state.stored.model import CARoot, RootID


class Lineage(Struct, frozen=True):
    """The certificates from a leaf upwards: ``made``, ``given``, ``root``, then ``links``. All but the root may be absent."""

    made: tuple[str, ...]  # the intermediate that the provider has created
    given: tuple[str, ...]  # from the certificate of the top key up to an external root
    root: str
    links: tuple[str, ...]  # lead from the root to other roots; of a new root, the operator's further certificates
    custody: Custody

    @property
    def root_id(self) -> RootID:
        """The ID of the root; empty if it does not exist yet."""
        return RootID(self.root and describe(self.root).id)

    @property
    def chain(self) -> tuple[str, ...]:
        """The certificates between leaves and the root."""
        return *self.made, *self.given

    @property
    def issuer(self) -> str:
        """The issuing certificate."""
        return (*self.chain, self.root)[0]

    @property
    def signer(self) -> str:
        """The certificate of the top key, which cross-signs."""
        return (*self.given, self.root)[0]

    @property
    def above_signer(self) -> tuple[str, ...]:
        """The certificates that follow a root which ``signer`` has cross-signed."""
        return *self.given, *self.links

    @property
    def usable_from(self) -> int:
        """When the root and all given certificates have begun."""
        return max(describe(pem).not_before for pem in (*self.given, self.root))

    @property
    def usable_until(self) -> int:
        """When the root or a given certificate expires."""
        return min(describe(pem).not_after for pem in (*self.given, self.root))

    @property
    def issues_until(self) -> int:
        """Like ``usable_until``, but the intermediate of the provider counts, too."""
        return min(describe(pem).not_after for pem in (*self.chain, self.root))


def lineage(root: CARoot) -> Lineage:
    """Describe a listed root."""
    if not root.intermediates:
        return Lineage((), (), root.pem, (), root.custody)
    return _sorted_out(root.pem, root.intermediates, root.signing_key_id, root.custody, is_external=bool(root.below))


@lru_cache(maxsize=64)
def _sorted_out(root: str, stored: tuple[str, ...], key_id: str, custody: Custody, *, is_external: bool) -> Lineage:
    """Find the roles in ``CARoot.intermediates``."""
    # A cross-signed copy of the root has the same key ID, so the root itself comes first.
    issuer = next((pem for pem in (root, *stored) if describe(pem).signing_key_id == key_id), root)
    path = path_between(issuer, root, stored) if is_external and issuer != root else ()
    chain = path or (() if issuer == root else (issuer,))
    made = () if path and custody.own and not custody.is_at_provider else chain[:1]
    return Lineage(made, chain[len(made) :], root, tuple(pem for pem in stored if pem not in chain), custody)


def root_of(pem: str, *, name: str, provider: str, intermediates: tuple[str, ...]) -> CARoot:
    """Describe a root by its certificate, as one that signs leaves itself and whose key the state lacks."""
    facts = describe(pem)
    return CARoot(
        id=RootID(facts.id),
        name=name,
        pem=pem,
        serial=facts.serial,
        not_before=facts.not_before,
        not_after=facts.not_after,
        key_type=facts.key_type,
        key_bits=facts.key_bits,
        signing_key_id=facts.signing_key_id,
        provider=provider,
        intermediates=intermediates,
        sealed_key=None,
    )
