"""The identity that is in effect for a service, and how well that is proven.

Each consumer of an identity yields a ``Use``: the files, a client at a socket, or a pod with a Secret. ``effect_of`` takes the
oldest identity and the weakest proof among them, and ``service_report`` turns the result into the members of a report.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import IntEnum, auto
from itertools import islice

from cryptography import x509
from msgspec import Struct

from caserver.client.leaf import Leaf, TrustBundle
from caserver.pki.chain import leads_to
from caserver.pki.effect_report import PATIENT, ROOTS_MAX, Obstacle, ServiceReport, SlowestSecret, tag_of_root

Chain = tuple[bytes, ...]  # DER, the leaf first
Roots = frozenset[bytes]  # DER
Tags = tuple[str, ...]

_KEPT = 4  # chains and trust bundles that may still be on their way to a program
_OBSTACLES = tuple(Obstacle)  # the most urgent first


class Strength(IntEnum):
    """How sure it is that a program has an identity, the weakest first."""

    WRITTEN = auto()  # it is in the files or in the Secret
    DELIVERED = auto()  # a command has succeeded, or a client has got the message; the program may have loaded nothing
    VERIFIED = auto()  # the program has shown its roots to a check, has acknowledged them, or reports itself


class Doubt(IntEnum):
    """Why a program may still trust a former root, the gravest reason first."""

    PORT_CLOSED = auto()
    OTHER_PROTOCOL = auto()  # a program listens, but no handshake has ever worked there
    PODS_UNSEEN = auto()  # the signer may not list the pods of a Secret
    UNCHECKED = auto()  # it has files, and no check has ruled out a former root
    NONE = auto()


class Proof(Struct, frozen=True):
    """The evidence that a program has an identity."""

    strength: Strength
    doubt: Doubt = Doubt.NONE

    def at_most(self, strength: Strength) -> Proof:
        """Return this proof with no more than that strength."""
        return Proof(min(self.strength, strength), self.doubt)

    def at_least(self, other: Proof) -> Proof:
        """Return what two proofs about the same program show together."""
        return Proof(max(self.strength, other.strength), max(self.doubt, other.doubt))

    def without_port(self) -> Proof:
        """Return this proof, but do not blame the checked port."""
        return Proof(self.strength, max(self.doubt, Doubt.UNCHECKED))


ONLY_WRITTEN = Proof(Strength.WRITTEN, Doubt.UNCHECKED)


class Use(Struct, frozen=True):
    """The chains and roots that one consumer may have; None where they are unknown."""

    chains: tuple[Chain | None, ...] = ()
    bundles: tuple[Roots | None, ...] = ()
    obstacle: Obstacle | None = None
    proof: Proof = ONLY_WRITTEN


class Effect(Struct, frozen=True):
    """What the programs of one service use; ``ServiceReport`` explains the members."""

    roots: Tags = ()
    path: Tags = ()
    proof: Proof = Proof(Strength.WRITTEN)
    obstacle: Obstacle | None = None
    restart_at: float | None = None  # monotonic; when the obstacle should end by itself
    serves_bundle: bool = False
    is_pending: bool = False  # a newer identity is on its way to them
    secret: SlowestSecret | None = None
    self_reload: bool = False
    other_cas: bool = False
    is_single_run: bool = False  # the agent ends now, as with ``-once``


def effect_of(uses: Sequence[Use], history: History) -> Effect:
    """Return the oldest identity, the weakest proof and the most urgent obstacle of the consumers of one service.

    Anything better would let a revocation end while a program still accepts the attacker. For example, Envoy has acknowledged
    the new roots, but the service also has files without a command: the new roots are only written.

    A failure or unknown roots end a verification. For example, a check has verified nginx, and then its reload fails: nginx
    is no longer verified. If its port is closed, too, the report names only the failed reload, because that needs the repair.
    """
    obstacle = first_of(use.obstacle for use in uses)
    proof = Proof(min(use.proof.strength for use in uses), min(use.proof.doubt for use in uses))
    chains = [chain for use in uses for chain in use.chains]
    roots, path = history.oldest(chains, [bundle for use in uses for bundle in use.bundles])
    if is_failure(obstacle):
        proof = proof.without_port()
    if is_failure(obstacle) or not roots:
        proof = proof.at_most(Strength.DELIVERED)
    return Effect(roots, path, proof, obstacle)


def service_report(service: str, effect: Effect, expires_at: int) -> ServiceReport:
    """Return an effect as a report, whose released form has booleans for the proof.

    A single run confirms nothing. For example, a cron job with ``-once`` has reloaded nginx, but will miss the next change.
    """
    strength, doubt = effect.proof.strength, effect.proof.doubt
    return ServiceReport(
        service=service,
        expires_at=expires_at,
        roots=effect.roots,
        path=effect.path,
        obstacle=effect.obstacle or "",
        serves_bundle=effect.serves_bundle,
        secret=effect.secret,
        self_reload=effect.self_reload,
        other_cas=effect.other_cas,
        confirmed=strength >= Strength.DELIVERED and not effect.is_single_run,
        verified=strength is Strength.VERIFIED,
        unchecked=doubt is not Doubt.NONE,
        port_closed=doubt is Doubt.PORT_CLOSED,
        other_protocol=doubt is Doubt.OTHER_PROTOCOL,
        pods_unseen=doubt is Doubt.PODS_UNSEEN,
    )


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
        """Return roots and path of the oldest of those in use, and forget older ones. An unknown one is the oldest.

        For example, one client has the roots A and B, and another only A: the result names only A, so a rotation waits.
        """
        self._paths, self._bundles = _kept(self._paths, chains), _kept(self._bundles, bundles)
        return _oldest(self._bundles, bundles), _oldest(self._paths, chains)


def path_of(chain: Chain, bundle: TrustBundle) -> Tags:
    """Name the roots that have signed a certificate of the chain. Roots with one key and name all have; the newest leads."""
    roots = {tag_of_root(der): x509.load_der_x509_certificate(der) for der in reversed(bundle.roots)}
    certificates = map(x509.load_der_x509_certificate, chain)
    found = dict.fromkeys(tag for each in certificates for tag, root in roots.items() if leads_to(each, root))
    return tuple(found) if len(found) <= ROOTS_MAX else ()


def _kept[Key](known: Mapping[Key, Tags], used: Collection[Key | None]) -> dict[Key, Tags]:
    newest = {*islice(reversed([*known]), _KEPT)}
    return {each: tags for each, tags in known.items() if each in newest or each in used}


def _oldest[Key](known: Mapping[Key, Tags], used: Collection[Key | None]) -> Tags:
    if not all(each in known for each in used):
        return ()
    return next((tags for each, tags in known.items() if each in used), ())
