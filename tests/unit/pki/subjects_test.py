"""The subject of a CSR, as operators type or paste it."""

import pytest

from caserver.errors import InvalidRequest
from caserver.pki.subjects import read_subject

PLAIN = "CN=Mesh CA,O=Example,C=DE"


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("/C=DE/O=Example/CN=Mesh CA", PLAIN),
        (" /C=DE/O=Example/CN=Mesh CA/\r\n", PLAIN),
        (PLAIN, PLAIN),
        ("cn=Mesh CA, o=Example, c=DE", PLAIN),
        ("subject=C = DE, O = Example, CN = Mesh CA", PLAIN),
        ("/countryName=DE/2.5.4.10=Example/commonName=Mesh CA", PLAIN),
        ("O=Example, CN=Mesh CA", "CN=Mesh CA,O=Example"),
        ("C=DE, S=Berlin", "ST=Berlin,C=DE"),
        ("/CN=Mesh CA/C=DE", "C=DE,CN=Mesh CA"),
        ("CN=Mesh CA,DC=example,DC=org", "CN=Mesh CA,DC=example,DC=org"),
        ("DC=org, DC=example, OU=IT", "OU=IT,DC=example,DC=org"),
        ("/O=Example, Inc.", r"O=Example\, Inc."),
        ('C = US, O = "Example, Inc."', r"O=Example\, Inc.,C=US"),
        (r"O=Example\, Inc.,C=US", r"O=Example\, Inc.,C=US"),
        (r"/O=A\/S", "O=A/S"),
        ("O=A/S", "O=A/S"),
        ("/O=Kühne + Söhne", r"O=Kühne \+ Söhne"),
        (r"O=B\C3\BCcher", "O=Bücher"),
        (r"/O=B\xC3\xBCcher", "O=Bücher"),
        ("/OU=a+OU=b/CN=c d", "CN=c d,OU=a+OU=b"),
    ],
)
def test_usual_notations_are_read(text, meant):
    assert read_subject(text).rfc4514_string() == meant


@pytest.mark.parametrize(
    ("text", "faults"),
    [
        ("", ["it is empty"]),
        ("/", ["it is empty"]),
        ("Mesh CA", ['"Mesh CA" is not NAME=VALUE']),
        ("O=Example, Inc.", ['" Inc." is not NAME=VALUE', r"\, for a ,"]),
        ("C=DE/O=Example", ["seems to hold several attributes"]),
        ("/O=Example,CN=Mesh", ["seems to hold several attributes"]),
        ("/C=Germany/Org=Example/OU=", ["two capital letters", "Org is unknown", "OU is empty"]),
        ("/CN=" + "ü" * 33, ["CN has a length of 66; the limit is 64"]),
        ("/DC=bücher/serialNumber=a_b", ["DC is", "serialNumber is"]),
        (r"O=B\FCcher", ["O is not UTF-8"]),
        ("/O=a\x1b[2J", ["control character", r"\u001b"]),
        ("O=#0c0141", ["write it as text"]),
        ("/O=a\\", ["is not NAME=VALUE"]),
        ("/2.25.2147483648=a", ["Go cannot read"]),
        ("/O=a+O=a", ["duplicate"]),
        ("/O=a" * 300, ["the limit is 1024"]),
    ],
)
def test_a_refusal_names_every_fault(text, faults):
    with pytest.raises(InvalidRequest) as refusal:
        read_subject(text)
    assert [each for each in faults if each not in str(refusal.value)] == []
