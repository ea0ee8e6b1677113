"""The limits of security level 3, as ``EVP_PKEY_get_security_bits`` of OpenSSL 3 gives them."""

import pytest

from caserver.pki.strength import is_weak


@pytest.mark.parametrize("key", [("ec", 224), ("rsa", 2048), ("rsa", 2670)])
def test_a_key_below_128_bits_is_weak(key):
    assert is_weak(key)


@pytest.mark.parametrize("key", [("ec", 256), ("rsa", 2671), ("rsa", 3072), ("mldsa", 44)])
def test_a_key_of_128_bits_is_not_weak(key):
    assert not is_weak(key)
