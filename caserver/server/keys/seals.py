"""Seals and opens the private keys in the state, and the secrets of providers.

Each method fixes the purpose, and a value opens only for the purpose that it was sealed for. So the method that returns a
provider's token as text cannot open a key. A method that opens raises Corrupt if no cluster secret opens the value. ``nonce``
is 12 new random bytes. The encodings are part of the stored format.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from cryptography.hazmat.primitives.serialization import Encoding

from caserver.server.keys.keyring import Keyring
from caserver.server.keys.private_keys import OperatorKey, SignOnlyKey
from caserver.server.state.stored.jwt_issuer import SigningKey, key_purpose
from caserver.server.state.stored.model import CARoot, PendingKey, RootID, StoredConfiguration
from caserver.server.state.stored.sealed import PENDING_KEY_PURPOSE, Sealed, root_key_purpose, secret_purpose

_OPERATOR_KEY = "PrivateKey"


class CASeals:
    """Seals and opens the keys that sign leaves, and the key of the CSR."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def seal_root_key(self, key: SignOnlyKey, *, root_id: RootID, nonce: bytes) -> Sealed:
        """Seal the key that signs the leaves of a root. It opens only as the key of this root."""
        return key.sealed(self._keyring, Encoding.DER, purpose=root_key_purpose(root_id), nonce=nonce)

    def open_root_key(self, root: CARoot) -> SignOnlyKey | None:
        """Open the key that signs the leaves of ``root``; None if the state lacks it."""
        if root.sealed_key is None:
            return None
        return SignOnlyKey.unsealed(self._keyring, root.sealed_key, Encoding.DER, purpose=root_key_purpose(root.id))

    def seal_pending_key(self, key: SignOnlyKey, *, nonce: bytes) -> Sealed:
        """Seal the key of the CSR."""
        return key.sealed(self._keyring, Encoding.PEM, purpose=PENDING_KEY_PURPOSE, nonce=nonce)

    def open_pending_key(self, pending: PendingKey) -> SignOnlyKey:
        """Open the key of a CSR that is not in a device."""
        return SignOnlyKey.unsealed(self._keyring, pending.sealed_key, Encoding.PEM, purpose=PENDING_KEY_PURPOSE)


class JWTSeals:
    """Seals and opens the keys that sign JWT-SVIDs."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def seal_key(self, key: SignOnlyKey, *, key_id: str, nonce: bytes) -> Sealed:
        """Seal a key. It opens only under this ID."""
        return key.sealed(self._keyring, Encoding.PEM, purpose=key_purpose(key_id), nonce=nonce)

    def open_key(self, stored: SigningKey) -> SignOnlyKey:
        """Open a key of the issuer."""
        return SignOnlyKey.unsealed(self._keyring, stored.sealed, Encoding.PEM, purpose=key_purpose(stored.public.id))


class ConfigurationSeals:
    """Seals and opens the one secret of a configuration: the operator's key, or all secrets of the provider together."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def seal_operator_key(self, key: OperatorKey, *, nonce: bytes) -> tuple[str, Sealed]:
        """Return the entry of ``StoredConfiguration.secrets`` for the operator's key."""
        return _OPERATOR_KEY, key.sealed(self._keyring, purpose=secret_purpose(_OPERATOR_KEY), nonce=nonce)

    def open_operator_key(self, stored: StoredConfiguration) -> OperatorKey | None:
        """Open the operator's key; None if there is none, or if it was erased."""
        value = _secret(stored, _OPERATOR_KEY)
        if value is None:
            return None
        return OperatorKey.unsealed(self._keyring, value, purpose=secret_purpose(_OPERATOR_KEY))

    def seal_provider_secrets(self, provider: str, secrets: Mapping[str, str], *, nonce: bytes) -> tuple[str, Sealed]:
        """Return the entry of ``StoredConfiguration.secrets`` for tokens and passwords, which are sealed as a JSON object."""
        name, plaintext = _secrets_name(provider), json.dumps(dict(secrets), sort_keys=True).encode()
        return name, self._keyring.seal(plaintext, purpose=secret_purpose(name), nonce=nonce)

    def open_provider_secrets(self, stored: StoredConfiguration) -> dict[str, str]:
        """Return the tokens and passwords as text, because the provider must send them. Erased secrets are absent."""
        name = _secrets_name(stored.provider)
        value = _secret(stored, name)
        if value is None:
            return {}
        return dict(json.loads(self._keyring.open(value, purpose=secret_purpose(name))))


def _secrets_name(provider: str) -> str:
    """Return a name that differs from that of the operator's key, whatever the provider is called."""
    return f"{provider.capitalize()}Secrets"


def _secret(stored: StoredConfiguration, name: str) -> Sealed | None:
    """Return one sealed value; Corrupt if the configuration has a secret of a later release, which must not be ignored."""
    by_purpose = {secret_purpose(each): value for each, value in stored.secrets}
    return by_purpose.get(secret_purpose(name))
