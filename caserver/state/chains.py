"""The roles of the certificates of a listed root. Pure functions; certificates are PEM.

From a leaf upwards, ``intermediates`` has the intermediate of a provider, the chain that an operator gave below an external
root, and the certificates that lead to other roots. Each part may be absent.
"""

from __future__ import annotations

from functools import lru_cache

from caserver.errors import NotInitialized
from caserver.pki.certificates import describe
from caserver.pki.chain import path_between
from caserver.state.model import CARoot, RootID

_path_between = lru_cache(maxsize=64)(path_between)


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


def issuer_of(root: CARoot) -> str:
    """Return the issuing certificate: an intermediate, or the root itself."""
    # A cross-signed copy of the root has the same key ID, so the root itself comes first.
    for pem in (root.pem, *root.intermediates):
        if describe(pem).signing_key_id == root.signing_key_id:
            return pem
    raise NotInitialized(f"no certificate of root {root.id} has the signing key id {root.signing_key_id}")


def given_chain(root: CARoot) -> tuple[str, ...]:
    """Return the chain from the provider's highest certificate up to an external root; empty for any other root."""
    if not root.below:  # it would have the chain
        return ()
    issuer = issuer_of(root)
    path = () if issuer == root.pem else _path_between(issuer, root.pem, root.intermediates)
    return path if root.own and not root.backend else path[1:]


def cross_signer(root: CARoot) -> str:
    """Return the highest certificate whose key the provider has."""
    return (*given_chain(root), root.pem)[0]


def cross_signed(root: CARoot) -> tuple[str, ...]:
    """Return the certificates that lead from ``root`` to other roots."""
    own = (issuer_of(root), *given_chain(root))
    return tuple(pem for pem in root.intermediates if pem not in own)


def above_signer(root: CARoot) -> tuple[str, ...]:
    """Return the certificates that follow a root which ``root`` has cross-signed."""
    return (*given_chain(root), *cross_signed(root))


def usable_from(root: CARoot) -> int:
    """Return when the root and all certificates of its given chain have begun."""
    return max([root.not_before, *(describe(pem).not_before for pem in given_chain(root))])


def usable_until(root: CARoot) -> int:
    """Return when the root or a certificate of its given chain expires."""
    return min([root.not_after, *(describe(pem).not_after for pem in given_chain(root))])


def issues_until(root: CARoot) -> int:
    """Like ``usable_until``, but the intermediate of a provider counts, too."""
    return min(describe(issuer_of(root)).not_after, usable_until(root)) if root.intermediates else root.not_after
