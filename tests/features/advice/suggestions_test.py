"""A value that an error suggests is accepted when it is typed."""

import re

import pytest

from caserver.pki.post_quantum.parameters import library_remedy

CASES = [
    "RootCertTTL=1h",
    "LeafCertTTL=1s",
    "LeafCertTTL=5000h",
    "LeafCertTTL=10000h",
    "IntermediateCertTTL=1h",
    "IntermediateCertTTL=100h",
    "IntermediateCertTTL=100000h",
    "IntermediateCertTTL=1h RootCertTTL=2h",
    "LeafCertTTL=10000h IntermediateCertTTL=27000h",
    "LeafCertTTL=8000h RootCertTTL=9000h",
    "RotationPeriod=1s",
]


async def test_each_suggested_lifetime_is_accepted(place):
    refused = {}
    for case in CASES:
        code, printed = await place.type(["config", "set", "-dry-run", *case.split()])
        suggested = dict(re.findall(r"Config\.(\w+): .*; use at \w+ (\w+)", printed))
        assert (code, bool(suggested)) == (1, True), printed
        settings = dict(each.split("=") for each in case.split()) | suggested
        code, printed = await place.type(["config", "set", "-dry-run", *map("=".join, settings.items())])
        refused |= {case: printed} if code else {}

    assert refused == {}


@pytest.mark.parametrize(
    ("library", "remedy"),
    [
        ("OpenSSL 3.0.17", "3.5 or later"),
        ("OpenSSL 3.5.0", "openssl.cnf"),
        ("OpenSSL 4.0.1", "openssl.cnf"),
        ("LibreSSL 4.1.0", "3.5 or later"),
    ],
)
def test_a_library_that_is_new_enough_needs_other_settings(library, remedy):
    assert remedy in library_remedy(library)
