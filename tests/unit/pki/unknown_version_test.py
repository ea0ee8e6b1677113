"""Every reader of certificates treats one of an unknown version like any other damaged one."""

import pytest

from caserver.client.leaf import read_leaf
from caserver.common.text.fields import Secret
from caserver.pki.ca_list import fingerprint
from caserver.pki.certificates import certificates_fault
from caserver.pki.jws import key_of_pem
from tests.testkit.builders import mesh
from tests.testkit.builders.der import with_unknown_version
from tests.testkit.keys import key_pem

DAMAGED = with_unknown_version(mesh.root("ec-256"))


@pytest.mark.parametrize("read", [fingerprint, key_of_pem, lambda pem: read_leaf(pem, Secret(key_pem("ec-256")))])
def test_it_is_a_value_error(read):
    with pytest.raises(ValueError, match=r"version|not a public key"):
        read(DAMAGED)


def test_it_is_not_a_readable_ca():
    assert "damaged" in certificates_fault(DAMAGED)
