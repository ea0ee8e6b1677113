"""Invalid certificate signing requests: wrong names, weak keys, broken signatures, DER, PEM and bodies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from tests.contract.bad_input.case import SIGN, Case, put
from tests.testkit.builders import der
from tests.testkit.builders.der import Request, san, tlv, uri
from tests.testkit.keys import private_key

DC = "dc1"


def service_uri(trust_domain: str, service: str = "web") -> str:
    """Return the SPIFFE ID of a service."""
    return f"spiffe://{trust_domain}/ns/default/dc/{DC}/svc/{service}"


def valid_csr(trust_domain: str) -> Request:
    """Return a CSR that the server signs."""
    return Request(extensions=san(uri(service_uri(trust_domain)), critical=True))


def cases(trust_domain: str) -> Iterator[Case]:
    """Yield all requests to sign an invalid CSR."""
    for group in (uris, names, requests, keys, encodings, pem, bodies):
        for name, body in group(trust_domain).items():
            text = body.pem() if isinstance(body, Request) else body
            yield put(f"csr-{group.__name__}-{name}", SIGN, text)


def uris(td: str) -> Mapping[str, object]:
    """Return CSRs whose only URI is not the SPIFFE ID of a service of this CA."""
    other = "11111111-2222-3333-4444-555555555555.consul"
    wrong: dict[str, str | bytes] = {
        "foreign-trust-domain": service_uri(other),
        "trust-domain-as-suffix": service_uri(f"evil.{td}"),
        "trust-domain-as-prefix": service_uri(f"{td}.evil"),
        "trust-domain-dot": service_uri(f"{td}."),
        "trust-domain-empty": service_uri(""),
        "trust-domain-port": service_uri(f"{td}:443"),
        "trust-domain-user": service_uri(f"user@{td}"),
        "trust-domain-percent": service_uri(td.replace("consul", "%63onsul")),
        "trust-domain-unicode": service_uri(td.replace("consul", "соnsul")),
        "trust-domain-backslash": f"spiffe:\\\\{td}\\ns\\default\\dc\\dc1\\svc\\web",
        "other-datacenter": f"spiffe://{td}/ns/default/dc/dc2/svc/web",
        "datacenter-case": f"spiffe://{td}/ns/default/dc/DC1/svc/web",
        "other-namespace": f"spiffe://{td}/ns/other/dc/dc1/svc/web",
        "no-namespace": f"spiffe://{td}/dc/dc1/svc/web",
        "agent": f"spiffe://{td}/agent/client/dc/dc1/id/web",
        "gateway": f"spiffe://{td}/gateway/mesh/dc/dc1",
        "server": f"spiffe://{td}/agent/server/dc/dc1",
        "probe": f"spiffe://{td}/caserver/probe",
        "signing": f"spiffe://{td}",
        "signing-slash": f"spiffe://{td}/",
        "https": service_uri(td).replace("spiffe", "https"),
        "no-scheme": service_uri(td).removeprefix("spiffe:"),
        "scheme-space": " " + service_uri(td),
        "query": service_uri(td) + "?a=b",
        "fragment": service_uri(td) + "#a",
        "trailing-slash": service_uri(td) + "/",
        "two-services": service_uri(td) + "/web2",
        "no-service": service_uri(td, ""),
        "dot": service_uri(td, "."),
        "dot-dot": service_uri(td, ".."),
        "encoded-dot-dot": service_uri(td, "%2e%2e"),
        "traversal": f"spiffe://{td}/ns/default/dc/dc1/svc/../svc/web",
        "double-slash": f"spiffe://{td}//ns/default/dc/dc1/svc/web",
        "encoded-slash": service_uri(td, "web%2Fadmin"),
        "encoded-keyword": f"spiffe://{td}/%6es/default/dc/dc1/svc/web",
        "bad-percent": service_uri(td, "web%zz"),
        "truncated-percent": service_uri(td, "web%2"),
        "encoded-nul": service_uri(td, "web%00"),
        "encoded-newline": service_uri(td, "web%0A"),
        "encoded-delete": service_uri(td, "web%7F"),
        "encoded-c1": service_uri(td, "web%C2%80"),
        "encoded-not-utf8": service_uri(td, "web%FF"),
        "encoded-overlong": service_uri(td, "web%C0%AF"),
        "encoded-surrogate": service_uri(td, "web%ED%A0%80"),
        "space": service_uri(td, "a b"),
        "nul": service_uri(td, "web\0"),
        "nul-and-suffix": service_uri(td, "web") + "\0.evil",
        "newline": service_uri(td, "web\n"),
        "raw-utf8": service_uri(td, "é"),
        "raw-latin1": service_uri(td).encode() + b"\xe9",
        "raw-not-utf8": service_uri(td).encode() + b"\xff\xfe",
        "angle": service_uri(td, "<script>"),
        "quote": service_uri(td, 'a"b'),
        "too-long": service_uri(td, "w" * 2000),
        "far-too-long": service_uri(td, "w" * 6000),
        "empty": b"",
    }
    return {name: Request(extensions=san(uri(value))) for name, value in wrong.items()}


def names(td: str) -> Mapping[str, object]:
    """Return CSRs without a URI, or with more names."""
    ours, also = uri(service_uri(td)), uri(service_uri(td, "admin"))
    combinations = {
        "none": (),
        "two-uris": (ours, also),
        "same-uri-twice": (ours, ours),
        "foreign-second": (ours, uri("spiffe://evil/ns/default/dc/dc1/svc/web")),
        "uri-and-dns": (ours, (der.DNS_NAME, b"web.service.consul")),
        "dns-only": ((der.DNS_NAME, b"web"),),
        "dns-and-uri": ((der.DNS_NAME, b"web"), ours),
        "uri-and-email": (ours, (der.EMAIL_NAME, b"a@b.c")),
        "uri-and-ip": (ours, (der.IP_NAME, b"\x7f\0\0\1")),
        "uri-and-short-ip": (ours, (der.IP_NAME, b"\x7f")),
        "uri-and-directory": (ours, (der.DIRECTORY_NAME, der.name(b"x"))),
        "uri-and-rid": (ours, (der.RID_NAME, b"\x2a\x03")),
        "uri-and-other": (ours, (der.OTHER_NAME, der.oid("1.2.3") + tlv(0xA0, tlv(der.UTF8, b"x")))),
        "unknown-tag": (ours, (0x9F, b"\x20x")),
        "hundred-uris": tuple(uri(service_uri(td, f"s{at}")) for at in range(100)),
    }
    found: dict[str, object] = {name: Request(extensions=san(*given)) for name, given in combinations.items()}
    requested = tlv(der.SEQUENCE, san(ours))
    attribute = tlv(der.SEQUENCE, der.oid(der.EXTENSION_REQUEST), tlv(der.SET, requested))
    found["two-san-extensions"] = Request(extensions=san(ours) + san(also))
    found["two-extension-requests"] = Request(attributes=tlv(0xA0, attribute, attribute))
    found["two-values-of-one-request"] = Request(
        attributes=tlv(0xA0, tlv(der.SEQUENCE, der.oid(der.EXTENSION_REQUEST), tlv(der.SET, requested, requested)))
    )
    found["common-name-only"] = Request(subject=der.name(b"web"))
    found["no-attributes"] = Request(attributes=b"")
    found["empty-san"] = Request(extensions=der.extension(der.SAN, b""))
    found["san-not-a-sequence"] = Request(extensions=der.extension(der.SAN, tlv(der.UTF8, service_uri(td).encode())))
    found["san-trailing"] = Request(
        extensions=der.extension(der.SAN, tlv(der.SEQUENCE, tlv(*ours)) + tlv(der.UTF8, b"x"))
    )
    return found


def requests(td: str) -> Mapping[str, object]:
    """Return CSRs for a CA certificate, or with an invalid signature or version."""
    ours = san(uri(service_uri(td)))
    valid = valid_csr(td)
    own_ca = der.extension(der.BASIC_CONSTRAINTS, tlv(der.SEQUENCE, tlv(der.BOOLEAN, b"\xff")), critical=True)
    other_signature = Request(extensions=ours, subject=der.name(b"other")).der()[-72:]
    return {
        "ca": Request(extensions=ours + own_ca),
        "unsigned": Request(extensions=ours, signature=tlv(der.BIT_STRING, b"\0")),
        "signature-of-zeros": Request(extensions=ours, signature=tlv(der.BIT_STRING, bytes(71))),
        "signature-of-another": Request(extensions=ours, signature=tlv(der.BIT_STRING, b"\0" + other_signature)),
        "signed-by-another-key": Request(extensions=ours, public=der.public_key(private_key("ec-256-b"))),
        "signature-r-zero": Request(
            extensions=ours,
            signature=tlv(der.BIT_STRING, b"\0" + tlv(der.SEQUENCE, der.integer(0), der.integer(0))),
        ),
        "signature-negative": Request(
            extensions=ours,
            signature=tlv(der.BIT_STRING, b"\0" + tlv(der.SEQUENCE, der.integer(-1), der.integer(-1))),
        ),
        "signature-unused-bits": Request(extensions=ours, signature=tlv(der.BIT_STRING, b"\7\x80")),
        "sha1": Request(extensions=ours, algorithm=der.algorithm(der.ECDSA_SHA1)),
        "md5": Request(extensions=ours, algorithm=der.algorithm(der.RSA_MD5)),
        "algorithm-of-rsa": Request(extensions=ours, algorithm=der.algorithm(der.RSA_SHA256)),
        "unknown-algorithm": Request(extensions=ours, algorithm=der.algorithm("1.2.3.4")),
        "version-2": Request(extensions=ours, version=der.integer(1)),
        "version-negative": Request(extensions=ours, version=der.integer(-1)),
        "version-huge": Request(extensions=ours, version=der.integer(1 << 200)),
        "version-missing": Request(extensions=ours, version=b""),
        "last-byte-changed": der.armoured(valid.der()[:-1] + bytes((valid.der()[-1] ^ 1,))),
    }


def keys(td: str) -> Mapping[str, object]:
    """Return CSRs with a weak, unsupported or broken key."""
    ours = san(uri(service_uri(td)))
    modulus = der.modulus("rsa-2048")
    p256, point = "1.2.840.10045.3.1.7", der.public_key(private_key("ec-256"))[-65:]
    publics = {
        "rsa-1024": der.rsa_public_key((1 << 1023) + 1, 65537),
        "rsa-512": der.rsa_public_key((1 << 511) + 1, 65537),
        "rsa-16384": der.rsa_public_key((1 << 16383) + 1, 65537),
        "rsa-exponent-1": der.rsa_public_key(modulus, 1),
        "rsa-exponent-2": der.rsa_public_key(modulus, 2),
        "rsa-exponent-3": der.rsa_public_key(modulus, 3),
        "rsa-exponent-0": der.rsa_public_key(modulus, 0),
        "rsa-exponent-even": der.rsa_public_key(modulus, 65536),
        "rsa-exponent-negative": der.rsa_public_key(modulus, -65537),
        "rsa-exponent-huge": der.rsa_public_key(modulus, (1 << 2000) + 1),
        "rsa-modulus-negative": der.rsa_public_key(-modulus, 65537),
        "rsa-modulus-zero": der.rsa_public_key(0, 65537),
        "rsa-modulus-even": der.rsa_public_key(1 << 2047, 65537),
        "ec-off-curve": der.ec_public_key(p256, b"\4" + bytes(63) + b"\1"),
        "ec-infinity": der.ec_public_key(p256, b"\0"),
        "ec-short-point": der.ec_public_key(p256, point[:40]),
        "ec-long-point": der.ec_public_key(p256, point + b"\0"),
        "ec-unknown-curve": der.ec_public_key("1.2.3", point),
        "ec-secp256k1": der.ec_public_key("1.3.132.0.10", point),
        "ec-explicit-curve": tlv(
            der.SEQUENCE,
            tlv(der.SEQUENCE, der.oid("1.2.840.10045.2.1"), tlv(der.SEQUENCE, der.integer(1))),
            tlv(der.BIT_STRING, b"\0" + point),
        ),
        "ed25519": tlv(der.SEQUENCE, tlv(der.SEQUENCE, der.oid("1.3.101.112")), tlv(der.BIT_STRING, bytes(33))),
        "x25519": tlv(der.SEQUENCE, tlv(der.SEQUENCE, der.oid("1.3.101.110")), tlv(der.BIT_STRING, bytes(33))),
        "dsa": tlv(
            der.SEQUENCE, tlv(der.SEQUENCE, der.oid("1.2.840.10040.4.1")), tlv(der.BIT_STRING, b"\0" + der.integer(7))
        ),
        "unknown-type": tlv(der.SEQUENCE, tlv(der.SEQUENCE, der.oid("1.2.3")), tlv(der.BIT_STRING, b"\0x")),
        "empty": tlv(der.SEQUENCE),
    }
    found: dict[str, object] = {name: Request(extensions=ours, public=value) for name, value in publics.items()}
    found["ec-224"] = Request(extensions=ours, key="ec-224")
    return found


def encodings(td: str) -> Mapping[str, object]:
    """Return invalid DER, and valid DER that is not a CSR."""
    valid = valid_csr(td).der()
    raw = {
        "empty": b"",
        "one-byte": b"\x30",
        "truncated": valid[:-20],
        "half": valid[: len(valid) // 2],
        "trailing-byte": valid + b"\0",
        "trailing-request": valid + valid,
        "inside-trailing": Request(extensions=san(uri(service_uri(td))), after=tlv(der.NULL)).der(),
        "indefinite-length": b"\x30\x80" + valid[4:] + b"\0\0",
        "long-length": b"\x30\x84\0\0" + valid[2:],
        "huge-length": b"\x30\x84\xff\xff\xff\xff" + valid[4:],
        "reserved-length": b"\x30\xff" + valid[4:],
        "wrong-tag": b"\x31" + valid[1:],
        "certificate": der.Certificate(extensions=(der.CA,)).der(),
        "public-key": der.public_key(private_key("ec-256")),
        "nested": b"\x30\x80" * 4000,
        "nested-definite": _nested(300),
        "zeros": bytes(300),
        "ones": b"\xff" * 300,
        "text": b"spiffe://not-der",
        "json": b'{"CSR": "x"}',
    }
    return {name: der.armoured(value) for name, value in raw.items()}


def _nested(depth: int) -> bytes:
    content = b""
    for _ in range(depth):
        content = tlv(der.SEQUENCE, content)
    return content


def pem(td: str) -> Mapping[str, object]:
    """Return invalid PEM: truncated, doubled, with another label or other content."""
    valid = valid_csr(td).pem()
    begin, end = "-----BEGIN CERTIFICATE REQUEST-----", "-----END CERTIFICATE REQUEST-----"
    lines = valid.splitlines()
    return {
        "none": "hello",
        "spaces": "   \n\t ",
        "begin-only": begin,
        "begin-and-end": f"{begin}\n{end}\n",
        "no-end": valid.replace(end, ""),
        "no-begin": valid.replace(begin, ""),
        "other-end": valid.replace(end, "-----END CERTIFICATE-----"),
        "label-certificate": valid.replace("CERTIFICATE REQUEST", "CERTIFICATE"),
        "label-key": valid.replace("CERTIFICATE REQUEST", "PRIVATE KEY"),
        "label-lower": valid.replace("CERTIFICATE REQUEST", "certificate request"),
        "label-trailing-space": valid.replace("REQUEST-----", "REQUEST -----"),
        "four-dashes": valid.replace("-----", "----"),
        "two-requests": valid + der.armoured(b"\x30\0", "CERTIFICATE REQUEST"),
        "not-base64": valid.replace(lines[1], "*" * 64),
        "url-safe-base64": "\n".join([lines[0], "-_" * 32, *lines[2:]]),
        "one-line-missing": "\n".join([lines[0], *lines[2:]]),
        "one-letter-missing": "\n".join([lines[0], lines[1][:-1], *lines[2:]]),
        "padding-inside": "\n".join([lines[0], lines[1][:-2] + "==", *lines[2:]]),
        "nul-inside": valid[:100] + "\0" + valid[100:],
        "utf8-inside": valid[:100] + "é" + valid[100:],
        "der-without-pem": valid_csr(td).der(),
        "too-large": f"{begin}\n{'A' * 20_000}\n{end}\n",
        "begins-only": begin * 400,
    }


def bodies(td: str) -> Mapping[str, object]:
    """Return invalid bodies, most of them around a valid CSR."""
    valid = valid_csr(td).pem()
    return {
        "empty": "",
        "empty-object": {},
        "null": '{"CSR": null}',
        "number": '{"CSR": 5}',
        "list-for-text": {"CSR": [valid]},
        "object-for-text": {"CSR": {"a": valid}},
        "both": {"CSR": valid, "CSRs": [valid]},
        "extra-key": {"CSR": valid, "DNSNames": ["db.example.org"]},
        "ttl-too-short": {"CSR": valid, "TTL": "1s"},
        "ttl-negative": {"CSR": valid, "TTL": "-1h"},
        "ttl-without-unit": {"CSR": valid, "TTL": "15"},
        "service-of-another-csr": {"CSR": valid, "Service": "another"},
        "service-not-valid": {"CSR": valid, "Service": "a/b"},
        "other-key": {"Certificate": valid},
        "duplicate-name": f'{{"CSR": {_quoted(valid)}, "CSR": {_quoted(valid)}}}',
        "no-requests": {"CSRs": []},
        "text-for-list": {"CSRs": valid},
        "null-among": {"CSRs": [valid, None]},
        "number-among": {"CSRs": [valid, 5]},
        "list-among": {"CSRs": [[valid]]},
        "hundred-and-one": {"CSRs": ["x"] * 101},
        "top-level-list": '["x"]',
        "truncated": f'{{"CSR": {_quoted(valid)}',
        "text-at-the-end": f'{{"CSR": {_quoted(valid)}}} x',
        "not-utf8": b'{"CSR": "\xff\xfe"}',
        "deep": "[" * 100_000,
        "deep-object": '{"CSR":' * 20_000,
        "too-large": "x" * (513 * 1024),
        "control-in-text": '{"CSR": "a\nb"}',
        "lone-surrogate": '{"CSR": "\\ud800"}',
    }


def _quoted(text: str) -> str:
    return '"' + text.replace("\n", "\\n") + '"'
