"""The text of sealed keys, as the holder of the cluster secret can read it. The product has no way to do this."""

from cryptography.hazmat.primitives.serialization import load_der_private_key

from caserver.common.text.fields import Secret
from caserver.pki.keys import pkcs8_pem
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.private_keys import OperatorKey


def open_root_key(root, keyring):
    if root.sealed_key is None:
        return None
    return pkcs8_pem(load_der_private_key(keyring.open(root.sealed_key, purpose=f"ca-root/{root.id}"), None))


def open_pending_key(state, keyring):
    if not state.pending_key or state.pending_key.key_name:
        return None
    return Secret(keyring.open(state.pending_key.sealed_key, purpose="ca-csr-key").decode())


def stored_text(key: OperatorKey) -> Secret:
    """Return the very text that sealing the key stores."""
    keyring = Keyring([bytes(32)])
    return Secret(keyring.open(key.sealed(keyring, purpose="test", nonce=bytes(12)), purpose="test").decode())
