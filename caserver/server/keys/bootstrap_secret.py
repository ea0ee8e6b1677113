"""The bootstrap secret: it allows a caller without a token to create a management token.

It is in the data directory of every server, where only operators can read it. Every server derives the same secret from
the cluster secret, the cluster ID and the index of the latest bootstrap. Each bootstrap changes it.
"""

from __future__ import annotations

import hmac

from caserver.common.text.fields import Secret
from caserver.server.keys.keyring import Keyring
from caserver.server.state.stored.model import CAState

FILE = "acl-bootstrap-secret"  # in the data directory of every server


class BootstrapSecret:
    """Derives and checks the secret of the next bootstrap."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def next(self, state: CAState) -> Secret | None:
        """Return the secret for the next bootstrap; None while the cluster has no ID."""
        return None if state.first_cluster_id is None else Secret(self._all(state)[0])

    def is_shown(self, state: CAState, token: Secret | None) -> bool:
        """Whether ``token`` is that secret, derived from any listed cluster secret: servers may be changing it."""
        if token is None or state.first_cluster_id is None:
            return False
        shown = token.reveal().encode("utf-8", "surrogatepass")
        return any(hmac.compare_digest(shown, each.encode()) for each in self._all(state))

    def _all(self, state: CAState) -> tuple[str, ...]:
        return self._keyring.bootstrap_secrets(f"{state.first_cluster_id}/{state.acl.bootstrap_index}")
