"""The identity that is in effect for a service, in the words of a report."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from itertools import islice
from typing import TypeVar

from cryptography import x509
from msgspec import Struct

from caserver.client.leaf import Leaf, TrustBundle
from caserver.pki.chain import leads_to
from caserver.pki.effect_report import PATIENT, ROOTS_MAX, Obstacle, SlowestSecret, tag_of_root

Chain = tuple[bytes, ...]  # DER, the leaf first
Roots = frozenset[bytes]  # DER
Tags = tuple[str, ...]

_KEPT = 4  # chains and trust bundles that may still be on their way to a program
_OBSTACLES = tuple(Obstacle)  # the most urgent first
_Key = TypeVar("_Key")


class Effect(Struct, frozen=True):
    """What the programs of one service use; ``ServiceReport`` explains the members."""

    roots: Tags = ()
    path: Tags = ()
    confirmed: bool = False
    obstacle: Obstacle | None = None
    restart_at: float | None = None  # monotonic; when the obstacle should end by itself
    serves_bundle: bool = False
    unchecked: bool = False
    is_pending: bool = False  # a newer identity is on its way to them
    verified: bool = False
    port_closed: bool = False
    other_protocol: bool = False
    secret: SlowestSecret | None = None
    self_reload: bool = False


def first_of(obstacles: Iterable[Obstacle | None]) -> Obstacle | None:
    """Return the obstacle that a report names."""
    return min(filter(None, obstacles), key=_OBSTACLES.index, default=None)


def is_failure(obstacle: Obstacle | None) -> bool:
    """Return whether an obstacle needs a repair, and not only time."""
    return obstacle is not None and obstacle not in PATIENT


class History:
    """The chains and trust bundles that one service has been given, the oldest first.

    The path of a chain is found when the chain is given. Later, the trust bundle may lack a root that has signed it.
    """

    def __init__(self) -> None:
        self._paths: dict[Chain, Tags] = {}
        self._bundles: dict[Roots, Tags] = {}
        self.chain: Chain = ()  # the newest ones
        self.roots: Roots = frozenset()

    def add(self, leaf: Leaf, bundle: TrustBundle) -> None:
        """Note the newest identity."""
        roots = frozenset(bundle.roots)
        if (leaf.chain, roots) == (self.chain, self.roots):
            return
        self.chain, self.roots = leaf.chain, roots
        tags = tuple(map(tag_of_root, bundle.roots))
        before = self._paths.pop(leaf.chain, ())
        # A leaf may arrive before its root, so a path can grow.
        self._paths[leaf.chain] = path_of(leaf.chain, bundle) if {*before} <= {*tags} else before
        self._bundles.pop(roots, None)
        self._bundles[roots] = tuple(sorted(tags)) if len(tags) <= ROOTS_MAX else ()

    def oldest(self, chains: Collection[Chain | None], bundles: Collection[Roots | None]) -> tuple[Tags, Tags]:
        """Return roots and path of the oldest of those in use, and forget older ones. An unknown one is the oldest."""
        self._paths, self._bundles = _kept(self._paths, chains), _kept(self._bundles, bundles)
        return _oldest(self._bundles, bundles), _oldest(self._paths, chains)


def path_of(chain: Chain, bundle: TrustBundle) -> Tags:
    """Name the roots that have signed a certificate of the chain. Roots with one key and name all have; the newest leads."""
    roots = {tag_of_root(der): x509.load_der_x509_certificate(der) for der in reversed(bundle.roots)}
    certificates = map(x509.load_der_x509_certificate, chain)
    found = dict.fromkeys(tag for each in certificates for tag, root in roots.items() if leads_to(each, root))
    return tuple(found) if len(found) <= ROOTS_MAX else ()


def _kept(known: Mapping[_Key, Tags], used: Collection[_Key | None]) -> dict[_Key, Tags]:
    newest = {*islice(reversed([*known]), _KEPT)}
    return {each: tags for each, tags in known.items() if each in newest or each in used}


def _oldest(known: Mapping[_Key, Tags], used: Collection[_Key | None]) -> Tags:
    if not all(each in known for each in used):
        return ()
    return next((tags for each, tags in known.items() if each in used), ())
