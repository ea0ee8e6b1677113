"""The advice for a rejected certificate names only a cause that the alert of the server supports."""

import ssl

import pytest

from caserver.pki.diagnosis import check_acceptance
from tests.testkit.builders.mesh import NOW


@pytest.mark.parametrize(
    ("reason", "advice"),
    [
        ("TLSV1_ALERT_UNKNOWN_CA", ["trust bundle"]),
        ("SSLV3_ALERT_ILLEGAL_PARAMETER", ["log", "curve"]),
        ("SSLV3_ALERT_BAD_CERTIFICATE", ["log", "trust bundle"]),
        (None, ["log", "trust bundle"]),
    ],
)
def test_the_advice_follows_the_alert(reason, advice):
    error = ssl.SSLError()
    error.reason = reason

    remedy = check_acceptance(error, "web:443", NOW).remedy

    assert [words for words in ("log", "curve", "trust bundle") if words in remedy] == advice
