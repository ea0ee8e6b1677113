"""The part of a chain that is one path to a listed root."""

from __future__ import annotations

import functools
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.one_path import one_path

ROTATIONS = ["BA", "CB", "DC", "BD", "BC"]  # in the order of time


@functools.cache
def certificate(name: str) -> x509.Certificate:
    """Return the certificate for the first letter, signed by the last one."""
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (name[0], name[-1]))
    key, signer = (ec.derive_private_key(ord(each), ec.SECP256R1()) for each in (name[0], name[-1]))
    starts = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(hours=ROTATIONS.index(name) if name in ROTATIONS else 0)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, starts, starts + timedelta(days=7))
    return builder.sign(signer, hashes.SHA256())


def certificates(names: str) -> tuple[x509.Certificate, ...]:
    return tuple(map(certificate, names.split()))


@pytest.mark.parametrize(
    ("chain", "roots", "offered", "expected"),
    [
        pytest.param("xC CB BA", "A B C", "CB BA", "xC CB BA", id="good chain"),
        pytest.param("xB BC CB BA", "A B C", "BC CB BA", "xB BC CB BA", id="good chain with a loop"),
        pytest.param("xC CB BA", "B C", "CB BA", "xC CB", id="last root removed"),
        pytest.param("xC CB BA", "A C", "CB BA", "xC CB BA", id="middle root removed"),
        pytest.param("xC CB BA", "A C", "CB", "xC", id="rest ends at a removed root"),
        pytest.param("xC CB BA", "A B C", "BA", "xC", id="first link not offered"),
        pytest.param("xi iC CB", "B C", "", "xi iC", id="intermediate stays"),
        pytest.param("xC CB BA", "A B", "", "xC CB", id="own root lost by a restore"),
        pytest.param("xi CB iC", "B C", "CB", "xi iC CB", id="wrong order"),
        pytest.param("xB BC BA", "C B A", "BC BA", "xB BA", id="branches"),
        pytest.param("xB BD BA DC", "A B C D", "BD BA DC", "xB BA", id="the newer branch is longer"),
        pytest.param("xC CB", "A", "CB", "", id="no path"),
        pytest.param("", "A", "", "", id="no leaf"),
    ],
)
def test_one_path(chain: str, roots: str, offered: str, expected: str) -> None:
    assert one_path(certificates(chain), certificates(roots), certificates(offered)) == certificates(expected)
