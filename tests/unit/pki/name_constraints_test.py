"""A name passes only if both Go and OpenSSL accept it."""

from ipaddress import ip_address, ip_network

import pytest
from cryptography.x509 import DNSName, IPAddress, NameConstraints, RFC822Name
from cryptography.x509 import UniformResourceIdentifier as Uri

from caserver.pki.name_constraints import permits_name

WIDE, NARROW = IPAddress(ip_network("10.0.0.0/8")), IPAddress(ip_network("10.1.0.0/16"))
CASES = {
    "permitted network": ([WIDE], [NARROW], IPAddress(ip_address("10.2.0.1")), True),
    "excluded part of it": ([WIDE], [NARROW], IPAddress(ip_address("10.1.0.1")), False),
    "other network": ([WIDE], None, IPAddress(ip_address("192.0.2.1")), False),
    "constraint of another type": ([DNSName("a.test")], None, IPAddress(ip_address("192.0.2.1")), True),
    "subdomain of a DNS name": ([DNSName("a.test")], None, DNSName("x.a.test"), True),
    "subdomain of a permitted URI": ([Uri("a.test")], None, Uri("spiffe://x.a.test/web"), False),
    "subdomain of an excluded URI": (None, [Uri("a.test")], Uri("spiffe://x.a.test/web"), False),
    "URI without a host name": ([DNSName("a.test")], None, Uri("spiffe://192.0.2.1/web"), False),
    "permitted mailbox": ([RFC822Name("me@a.test")], None, RFC822Name("me@a.test"), True),
    "other mailbox": ([RFC822Name("me@a.test")], None, RFC822Name("you@a.test"), False),
    "host of an excluded mailbox": (None, [RFC822Name("me@a.test")], RFC822Name("you@a.test"), False),
}


@pytest.mark.parametrize(("permitted", "excluded", "name", "passes"), CASES.values(), ids=CASES.keys())
def test_the_stricter_reading_of_a_constraint_applies(permitted, excluded, name, passes):
    assert permits_name(NameConstraints(permitted, excluded), name) is passes
