"""A CSR asks for names that its service lacks."""

from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509

from caserver.pki.csr import sign_csr
from caserver.pki.spiffe import ServiceID
from tests.testkit.api.revoking import new_key
from tests.testkit.operator.obeying import Operator
from tests.testkit.operator.terminal import typed

SIGN, DOCTOR = "caserver sign shop.csr", "caserver doctor -csr=shop.csr"


def write_csr(place, *names):
    uri = x509.UniformResourceIdentifier(ServiceID(place.fleet.state.trust_domain, "dc1", "shop").uri)
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    builder = builder.add_extension(x509.SubjectAlternativeName([uri, *names]), critical=True)
    Path("shop.csr").write_text(sign_csr(builder, new_key()))


async def test_the_grant_keeps_the_former_names_and_lets_the_request_succeed(place):
    await place.run("caserver services set shop -dns=old.example.com -ip=192.0.2.1")
    write_csr(place, x509.DNSName("Shop.example.com"), x509.IPAddress(ip_address("192.0.2.2")))
    grant = "caserver services set shop -dns=old.example.com -dns=shop.example.com -ip=192.0.2.1 -ip=192.0.2.2"
    assert f"run: {grant}\n" in (await place.type(DOCTOR.split()[1:])).text
    operator = Operator(place, facts=["service owns"])

    await operator.achieve(SIGN)

    assert operator.typed == [grant]
    assert "the CA can sign it" in await place.run(DOCTOR)


@pytest.mark.parametrize(
    "names",
    [["a;reboot"], ["*.example.com"], ["none"], ["a.example.com."], [f"n{number}.example.com" for number in range(6)]],
    ids=["shell", "wildcard", "keyword", "final dot", "many"],
)
async def test_no_command_has_names_that_cannot_be_granted_or_are_too_many(place, names):
    write_csr(place, *map(x509.DNSName, names))

    for line in (SIGN, DOCTOR):
        code, text = await place.type(line.split()[1:])

        assert code
        assert "only one URI is allowed" in text
        assert "services set" not in text


def test_a_fault_of_the_own_machine_is_not_blamed_on_the_server():
    """The kernel itself refuses TCP to the broadcast address of loopback."""
    text = typed(["status", "-http-addr=127.255.255.255:8500"], {}).text

    assert "This machine cannot connect to http://127.255.255.255:8500: network is unreachable" in text
    assert ("routes of this machine" in text, "that the server runs" in text) == (True, False)
