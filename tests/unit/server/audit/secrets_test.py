"""The audit trail says whether a secret of the CA configuration has changed, and opens none without need."""

import pytest
from msgspec.structs import replace

from caserver.common.text.fields import REDACTED
from caserver.server.audit.changes import described
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.state.stored.commands import SetConfiguration
from caserver.server.state.stored.model import CAState, Configuration, Effective, StoredConfiguration
from tests.testkit.keys import key_pem

KEYRING, FOREIGN = Keyring([b"k" * 32]), Keyring([b"f" * 32])


def stored(key="ec-256", *, nonce=b"1", given="{}"):
    sealed = KEYRING.seal(key_pem(key).encode(), purpose="ca-configuration/PrivateKey", nonce=nonce * 12)
    return StoredConfiguration(provider="consul", given=given, secrets=(("PrivateKey", sealed),), effective=Effective())


def changed(old, new, keyring=KEYRING):
    command = SetConfiguration(request_id="", at=0, expect_index=1, expect_epoch=1, configuration=new)
    before, after = (CAState(configuration=Configuration(each, 1, 1)) for each in (old, new))
    return described(command, before, after, SecretComparer(keyring)).get("changed")


def test_an_unchanged_key_is_not_opened():
    """The foreign keyring cannot open the key, so an attempt would cost the line its values."""
    assert changed(stored(), stored(given='{"LeafCertTTL":"1h"}'), FOREIGN) == {"LeafCertTTL": [None, "1h"]}


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (stored(nonce=b"2"), None),
        (stored("ec-384", nonce=b"2"), {"PrivateKey": [REDACTED, REDACTED]}),
        (replace(stored(), secrets=()), {"PrivateKey": [REDACTED, None]}),
    ],
    ids=["sealed again", "replaced", "removed"],
)
def test_only_another_key_is_a_change(new, expected):
    assert changed(stored(), new) == expected
