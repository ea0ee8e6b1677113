"""The proof against the programs Go, OpenSSL and Java, over generated hierarchies: it notices what one of them refuses."""

from __future__ import annotations

import random
import subprocess
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from caserver.pki.certificates import (
    LEAF_KEY_USAGE,
    ROOT_KEY_USAGE,
    intermediate_common_name,
    root_common_name,
    to_pem,
)
from caserver.pki.leaf_der import LeafSigner
from caserver.pki.proof import java_refusal
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import InstallChain, MakeCSR, RotateRoot, UndoRotation
from tests.testkit.builders import mesh
from tests.testkit.builders.company import Company
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, special_root
from tests.testkit.keys import key_pem
from tests.testkit.programs import openssl
from tests.testkit.programs.verifiers import Question, go_errors, java_errors, needs_go, needs_java
from tests.testkit.rigs.nodes import DAY, leading_node, split_chain
from tests.testkit.seeds import seeded

pytestmark = pytest.mark.slow


HIERARCHIES = 150
URI, DNS, MAIL, IP = x509.UniformResourceIdentifier, x509.DNSName, x509.RFC822Name, x509.IPAddress
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
SUBTREES = [
    *map(URI, (TRUST_DOMAIN, "consul", ".consul", ".other", "", "10.0.0.1", f"spiffe://{TRUST_DOMAIN}", "*.other")),
    *map(DNS, ("consul", ".consul", "service.consul", "example.com", "example.com.", "")),
    *map(MAIL, ("example.com", "ca@it.example.com", "@example.com")),
    x509.OtherName(x509.ObjectIdentifier("2.999.3"), b"\x0c\x01a"),
    IP(ip_network("10.0.0.0/8")),
    *(x509.DirectoryName(x509.Name.from_rfc4514_string(each)) for each in ("O=Other", "CN=ROOT", "")),
]
NAMES = [
    *map(URI, (f"spiffe://{TRUST_DOMAIN}", "spiffe://a.other", "urn:ca", "https://10.0.0.1/ca")),
    *map(DNS, ("ca.example.com", "ca.consul", "Company Root")),
    MAIL("ca@it.example.com"),
    *(IP(ip_address(each)) for each in ("10.0.0.1", "192.0.2.1", "::1")),
]
ODD_EXTENSIONS = [
    x509.InhibitAnyPolicy(1),
    x509.PolicyConstraints(None, 3),
    *(x509.PolicyConstraints(skipped, None) for skipped in (0, 2)),
    x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("2.999.1"), None)]),
    x509.UnrecognizedExtension(x509.ObjectIdentifier("2.999.2"), b"\x05\x00"),
]
PURPOSES = [[SERVER, CLIENT], [SERVER], [CLIENT], [ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE]]


@dataclass
class Authority:
    name: str
    key: ec.EllipticCurvePrivateKey
    extensions: list[tuple[x509.ExtensionType, bool]]


def authority(chance: random.Random, name: str, oddness: float) -> Authority:
    def rarely(factor: float = 1) -> bool:
        return chance.random() < oddness * factor

    key = ec.derive_private_key(chance.getrandbits(200) + 1, ec.SECP256R1())
    found = [(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)]
    if not rarely(0.1):
        found.append((x509.BasicConstraints(True, chance.randrange(4) if rarely(2) else None), True))
    if not rarely():
        found.append((LEAF_KEY_USAGE if rarely(0.2) else ROOT_KEY_USAGE, True))
    if rarely(0.5):
        found.append((x509.ExtendedKeyUsage(chance.choice(PURPOSES)), False))
    if rarely(0.5):
        found.append((chance.choice(ODD_EXTENSIONS), chance.random() < 0.5))
    if rarely(2.5):
        subtrees = chance.sample(SUBTREES, chance.randint(1, 2))
        found.append((x509.NameConstraints(*chance.choice([(subtrees, None), (None, subtrees)])), not rarely(4)))
    found.append((x509.SubjectAlternativeName(chance.sample(NAMES, 2) if rarely(3) else NAMES[:1]), False))
    return Authority(name, key, found)


def certify(subject: Authority, issuer: Authority, *, kind=_ASN1Type.PrintableString, digest=hashes.SHA256) -> str:
    builder = x509.CertificateBuilder(
        issuer_name=x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, issuer.name, _ASN1Type.PrintableString)]),
        subject_name=x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject.name, kind)]),
        public_key=subject.key.public_key(),
        serial_number=1,
        not_valid_before=NOW - timedelta(days=1),
        not_valid_after=NOW + timedelta(days=9),
    ).add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), False)
    for extension, critical in subject.extensions:
        builder = builder.add_extension(extension, critical)
    return to_pem(builder.sign(issuer.key, digest()))


def hierarchy(chance: random.Random) -> list[Question]:
    """Rotate up to eight times, sometimes back to a former root; ask with two roots alone, and with all of them."""
    rotations, same_names = chance.choice((0, 1, 1, 2, 2, 3, 8)), chance.random() < 0.4
    oddness = 0.4 / (rotations + 2)
    roots, chain = [authority(chance, "root", oddness)], []
    active = roots[0]
    for number in range(rotations):
        former, others = active, [each for each in roots if each is not active]
        if others and chance.random() < 0.25:
            active = chance.choice(others)
        else:
            roots.append(active := authority(chance, "root" if same_names else f"root {number}", oddness))
        kind = _ASN1Type.UTF8String if chance.random() < oddness / 3 else _ASN1Type.PrintableString
        digest = hashes.SHA224 if chance.random() < oddness / 3 else hashes.SHA256
        chain.insert(0, certify(active, former, kind=kind, digest=digest))
    issuer = active
    if chance.random() < 0.5:
        issuer = authority(chance, chance.choice((active.name, "intermediate")), oddness)
        chain.insert(0, certify(issuer, active))
    order = replace(mesh.order(), dns_names=chance.choice(((), ("web.service.consul",))))
    chain.insert(0, LeafSigner(certify(issuer, active), issuer.key).sign(order))
    pems = [certify(each, each) for each in roots]
    return [Question(chain, list(bundle)) for bundle in dict.fromkeys(((pems[0],), (chance.choice(pems),), (*pems,)))]


def openssl_accepts(question: Question, directory: Path) -> bool:
    chain, roots = directory / "chain", directory / "roots"
    chain.write_text("".join(question.chain))
    roots.write_text("".join(question.roots))
    command = ["openssl", "verify", "-attime", str(question.at), "-trusted", roots, "-untrusted", chain, "-purpose"]
    return all(
        subprocess.run([*command, purpose, chain], capture_output=True, check=False).returncode == 0
        for purpose in ("sslserver", "sslclient")
    )


@needs_go
def test_the_proof_accepts_nothing_that_go_or_openssl_refuses(tmp_path: Path):
    chance = random.Random(seeded(1))
    questions = [each for _ in range(HIERARCHIES) for each in hierarchy(chance)]
    accepted, only_go_refuses, only_we_refuse = 0, 0, []

    for question, error in zip(questions, go_errors(questions), strict=True):
        failures = question.proof()
        if error:
            assert failures, f"Go says {error}: {question}"
            assert question.by_rules(), f"doctor misses {error}: {question}"
            only_go_refuses += "handshake" not in failures[0]
        elif not failures:
            assert openssl_accepts(question, tmp_path), question
            accepted += 1
        elif "handshake" not in failures[0]:
            only_we_refuse.append(failures[0])

    assert accepted > len(questions) / 4
    assert only_go_refuses > len(questions) / 50
    assert len(only_we_refuse) < len(questions) / 8, only_we_refuse  # most of them are refused by other versions of Go


@needs_go
def test_a_key_with_a_compressed_point_is_refused(tmp_path: Path):
    (tmp_path / "key").write_text(key_pem("ec-256"))
    (tmp_path / "short").write_text(openssl.run("ec", "-in", f"{tmp_path}/key", "-conv_form", "compressed"))
    root = openssl.run("req", "-x509", "-key", f"{tmp_path}/short", "-subj", "/CN=root", "-days", "36500")
    question = Question([mesh.leaf(root, "ec-256")], [root])

    assert go_errors([question]) != [""]
    assert "Go cannot read" in question.proof()[0]


@needs_go
def test_a_constraint_of_an_unknown_type_matters_only_if_it_is_critical():
    limits = x509.NameConstraints([each for each in SUBTREES if isinstance(each, x509.OtherName)], None)
    roots = [special_root(limits=(limits, critical)) for critical in (False, True)]
    questions = [Question([mesh.leaf(root, "ec-256")], [root]) for root in roots]

    assert [bool(each.proof()) for each in questions] == [*map(bool, go_errors(questions))] == [False, True]


@needs_java
def test_the_proof_warns_of_everything_that_only_java_refuses():
    chance = random.Random(seeded(2))
    questions = [each for _ in range(HIERARCHIES) for each in hierarchy(chance) if not each.by_rules()]
    for name in (root_common_name, intermediate_common_name):
        root, policy, own = (authority(chance, each, 0) for each in ("root", "policy", name(TRUST_DOMAIN, bytes(8))))
        policy.extensions.append((x509.NameConstraints([DNS(TRUST_DOMAIN)], None), True))
        chain = [certify(own, policy), certify(policy, root)]
        questions.append(Question([LeafSigner(chain[0], own.key).sign(mesh.order()), *chain], [certify(root, root)]))
    errors, only_we_warn = java_errors(questions), []

    for question, error in zip(questions, errors, strict=True):
        warning = java_refusal("".join(question.chain), question.roots, NOW)
        if error:
            assert warning or question.proof(), f"Java says {error}: {question}"
        elif warning:
            only_we_warn.append(warning)

    assert [*map(bool, errors[-2:])] == [True, False]
    assert len(questions) / 4 < errors.count("") < len(questions) * 0.9
    assert len(only_we_warn) < len(questions) / 15, only_we_warn


@needs_go
@needs_java
async def test_all_verifiers_accept_the_roots_that_follow_a_chain_with_dns_constraints(tmp_path: Path):
    """Every generated root has a common name that Java takes for a host name."""
    permitted = [DNS(".example.com"), URI(".consul"), x509.DirectoryName(x509.Name([]))]
    limits = x509.NameConstraints(permitted, [x509.DirectoryName(x509.Name.from_rfc4514_string("O=Other"))])
    questions = []
    for requests in ([UndoRotation()], [RotateRoot(), RotateRoot()]):
        async with leading_node() as node:
            company = Company.root(node.clock.now(), "Root CA")
            policy = company.below("Policy CA", extensions=[(limits, False)])
            chain = policy.sign((await node.execute(Caller(), MakeCSR())).csr) + policy.pem + company.pem
            for request in (InstallChain(chain), *requests):
                assert "Java" not in str((await node.change(request)).warnings)
                (leaf,) = await node.sign("web")
                pems, at = split_chain(leaf.chain_pem), int(node.clock.now().timestamp())
                roots = [each.pem for each in node.state.roots]
                assert policy.pem in pems
                questions.append(Question(pems, roots, at))
                questions.append(Question(pems[: pems.index(policy.pem) + 1], [company.pem], at))

    assert set(java_errors(questions)) == set(go_errors(questions, at)) == {""}
    assert all(openssl_accepts(each, tmp_path) for each in questions)


@needs_java
async def test_java_accepts_every_living_leaf_for_two_weeks_after_rotations_and_a_return():
    questions, leaves = [], []
    async with leading_node() as node:
        for request in (RotateRoot(), RotateRoot(), UndoRotation(), *[None] * 28):
            if request:
                await node.change(request)
            leaves += await node.sign("web")
            await node.clock.advance(DAY / 2)
            now, roots = int(node.clock.now().timestamp()), [each.pem for each in node.state.roots]
            questions += [Question(split_chain(each.chain_pem), roots, now) for each in leaves if each.not_after > now]

    assert set(java_errors(questions)) == {""}
