"""The two forms of a CA, CSR or JWT key outside this folder. Neither has a method that returns the key.

``SignOnlyKey`` is a key that is ready to sign. ``OperatorKey`` is the ``PrivateKey`` of a configuration, which may still be
invalid. The only way out for both is ``sealed``, and that needs the keyring.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NoReturn, Self, cast

from cryptography.hazmat.primitives.asymmetric import ec, mldsa, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from caserver.common.environment import Entropy
from caserver.common.key_types import PrivateKey
from caserver.common.text import pem
from caserver.common.text.fields import REDACTED, Secret
from caserver.errors import InvalidConfig
from caserver.pki.key_algorithm import mldsa_bits
from caserver.pki.keys import PublicKey, encode_pem, load_private_key, pkcs8_pem
from caserver.server.keys.keyring import Keyring
from caserver.server.state.stored.sealed import Sealed


class _Hidden:
    """Keeps a key out of logs, error messages and pickles."""

    def __repr__(self) -> str:
        return REDACTED

    def __reduce__(self) -> NoReturn:
        raise TypeError("a private key cannot be pickled or copied")


class _Signer(_Hidden):
    """As much of a private key as the builders of cryptography need; it lacks the methods that export a key."""

    def __init__(self, key: PrivateKey) -> None:
        # The key's own methods, so that a signature costs no further call.
        self.sign, self.public_key = key.sign, key.public_key


@ec.EllipticCurvePrivateKey.register
class _ECSigner(_Signer):
    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        super().__init__(key)
        self.curve, self.key_size = key.curve, key.key_size


@rsa.RSAPrivateKey.register
class _RSASigner(_Signer):
    def __init__(self, key: rsa.RSAPrivateKey) -> None:
        super().__init__(key)
        self.key_size = key.key_size


@mldsa.MLDSA44PrivateKey.register
class _MLDSA44Signer(_Signer):
    pass


@mldsa.MLDSA65PrivateKey.register
class _MLDSA65Signer(_Signer):
    pass


@mldsa.MLDSA87PrivateKey.register
class _MLDSA87Signer(_Signer):
    pass


_SIGNERS: Mapping[type, Callable[[Any], _Signer]] = {
    ec.EllipticCurvePrivateKey: _ECSigner,
    rsa.RSAPrivateKey: _RSASigner,
    mldsa.MLDSA44PrivateKey: _MLDSA44Signer,
    mldsa.MLDSA65PrivateKey: _MLDSA65Signer,
    mldsa.MLDSA87PrivateKey: _MLDSA87Signer,
}


class SignOnlyKey(_Hidden):
    """A private key in this process. The functions of ``pki`` take ``signer`` as their key."""

    def __init__(self, key: PrivateKey) -> None:
        self._key = key
        signer = next(make(key) for kind, make in _SIGNERS.items() if isinstance(key, kind))
        self.signer = cast("PrivateKey", signer)

    @classmethod
    def generate(cls, entropy: Entropy, key_type: str, bits: int) -> Self:
        """Return a new key. An RSA key takes up to seconds, so call this in a worker."""
        return cls(entropy.private_key(key_type, bits))

    @classmethod
    def unsealed(cls, keyring: Keyring, value: Sealed, encoding: Encoding, *, purpose: str) -> Self:
        """Reverse ``sealed``; Corrupt if the value does not open."""
        plaintext = keyring.open(value, purpose=purpose)
        text = encode_pem("PRIVATE KEY", plaintext) if encoding is Encoding.DER else plaintext.decode()
        return cls(load_private_key(Secret(text), trusted=True))  # its numbers were checked before it was sealed

    def sealed(self, keyring: Keyring, encoding: Encoding, *, purpose: str, nonce: bytes) -> Sealed:
        """Seal the key as PKCS#8."""
        plaintext = self._key.private_bytes(encoding, PrivateFormat.PKCS8, NoEncryption())
        return keyring.seal(plaintext, purpose=purpose, nonce=nonce)

    def public_key(self) -> PublicKey:
        """Return the public key."""
        return self._key.public_key()

    def as_operator_key(self) -> OperatorKey:
        """Return the key as the ``PrivateKey`` of a configuration."""
        return OperatorKey(pkcs8_pem(self._key))


class OperatorKey(_Hidden):
    """The ``PrivateKey`` of a configuration. Two spellings of one PEM block are equal."""

    def __init__(self, text: Secret) -> None:
        self._text = text

    @classmethod
    def unsealed(cls, keyring: Keyring, value: Sealed, *, purpose: str) -> Self:
        """Reverse ``sealed``; Corrupt if the value does not open."""
        return cls(Secret(keyring.open(value, purpose=purpose).decode()))

    def sealed(self, keyring: Keyring, *, purpose: str, nonce: bytes) -> Sealed:
        """Seal the text of the key."""
        return keyring.seal(self._text.reveal().encode(), purpose=purpose, nonce=nonce)

    def load(self, *, trusted: bool = False) -> SignOnlyKey:
        """Parse and check the key; InvalidConfig explains a refusal without showing the text.

        Checking an RSA key takes up to 50 ms. ``trusted`` skips that for a key that was accepted before.
        """
        if mldsa_bits(self._text):
            raise InvalidConfig(
                "error parsing private key: caserver generates every ML-DSA root itself; leave out PrivateKey and "
                "RootCert, and set PrivateKeyType=mldsa"
            )
        return SignOnlyKey(load_private_key(self._text, trusted=trusted))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, OperatorKey) and self._meaning == other._meaning

    def __hash__(self) -> int:
        return hash(self._meaning)

    @property
    def _meaning(self) -> str:
        return pem.meaning(self._text.reveal())


class KeySetting(_Hidden):
    """The text that an operator has written for ``PrivateKey``: nothing, the word for a redacted key, or a file with a key."""

    def __init__(self, given: Secret | None) -> None:
        self._text = Secret("") if given is None else given
        self.is_redacted = self._text.reveal().strip() == REDACTED

    def key(self) -> OperatorKey | None:
        """Return the key without the rest of its file, which older servers cannot read; None if no key was given."""
        if not self._text.reveal() or self.is_redacted:
            return None
        with suppress(ValueError):  # ``OperatorKey.load`` explains the fault
            return OperatorKey(Secret(pem.private_key(self._text.reveal())))
        return OperatorKey(self._text)

    def has_certificate(self) -> bool:
        """Return whether the file has a certificate, too."""
        return pem.has_certificate(self._text.reveal())

    def includes(self, certificates: str) -> bool:
        """Return whether the file has these certificates."""
        return pem.meaning(certificates) in pem.meaning(self._text.reveal())
