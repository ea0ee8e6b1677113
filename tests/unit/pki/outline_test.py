"""The outline of a certificate agrees with the certificate library."""

import random
import ssl

import pytest
from cryptography import x509

from caserver.pki.certificates import public_key_der
from caserver.pki.der import elements
from caserver.pki.granted_names import host_names
from caserver.pki.outline import outline
from tests.testkit.builders import mesh

ROOT = mesh.root("ec-256")
LEAF = mesh.leaf(ROOT, "ec-256")


@pytest.mark.parametrize("text", [ROOT, mesh.root("rsa-2048"), LEAF, LEAF + ROOT], ids=["ec", "rsa", "leaf", "chain"])
def test_the_facts_are_those_of_the_first_certificate(text):
    found, parsed = outline(text), x509.load_pem_x509_certificate(text.encode())

    assert (found.has_subject, found.host_names) == (len(parsed.subject) > 0, host_names(parsed))
    assert elements(public_key_der(parsed)) == [(0x30, found.public_key)]


def test_a_damaged_certificate_raises_nothing_but_value_error():
    der, chance, refused = ssl.PEM_cert_to_DER_cert(LEAF), random.Random(1), 0
    for at in range(len(der)):
        for damaged in (der[:at], der[:at] + chance.randbytes(1) + der[at + 1 :]):
            try:
                outline(ssl.DER_cert_to_PEM_cert(damaged))
            except ValueError:
                refused += 1

    assert refused > len(der)
