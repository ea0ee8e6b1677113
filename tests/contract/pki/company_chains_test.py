"""Generated chains of company CAs against the real JDK, Go and OpenSSL. TEST_CHAINS=5000 makes a long run."""

from __future__ import annotations

import os

import pytest
from cryptography import x509
from msgspec.structs import replace

from caserver.errors import InvalidConfig, ProviderRefused
from caserver.pki.certificates import load_certificate
from caserver.pki.dns_names import dns_names
from caserver.pki.leaf_der import LeafSigner
from caserver.pki.operator_root import operator_root_faults
from caserver.pki.paths import go_warnings
from caserver.pki.proof import java_refusal
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import InstallChain, MakeCSR
from tests.testkit.builders import mesh
from tests.testkit.builders.company_chains import Chains
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN
from tests.testkit.keys import private_key
from tests.testkit.programs.verifiers import Question, go_errors, java_errors, needs_go, needs_java
from tests.testkit.rigs import nodes
from tests.testkit.seeds import seeded

CHAINS = int(os.environ.get("TEST_CHAINS", "400"))
DOMAINS = ("service.consul",)
CRASH = "can crash"  # in the warning of a bug that only some builds of the JDK have

pytestmark = [pytest.mark.slow, pytest.mark.program, pytest.mark.timeout(300 + CHAINS)]


@pytest.fixture(scope="module")
def accepted() -> list[Question]:
    """Leaves below those chains in which a dry run finds no fault."""
    chains, key, found = Chains(seeded(1), TRUST_DOMAIN, NOW), private_key("ec-256"), []
    for number in range(CHAINS):
        *chain, root = chains.draw(key.public_key())
        terms = {"trust_domain": TRUST_DOMAIN, "now": NOW, "leaf_ttl": 3600, "domains": DOMAINS[: number % 2]}
        if not operator_root_faults("".join((*chain, root)), key, needs_uri=False, **terms):
            order = replace(mesh.order(), dns_names=dns_names("web", terms["domains"]))
            found.append(Question([LeafSigner(chain[0], key).sign(order), *chain], [root]))
    assert CHAINS / 3 < len(found) < CHAINS * 0.9
    return found


def disagree(error, warning):
    """Each error needs a warning. Only the warning of the crash may lack an error."""
    return not warning if error else bool(warning) and CRASH not in warning


@needs_java
def test_there_is_a_warning_exactly_if_java_rejects_the_chain(accepted):
    errors = java_errors(accepted)
    warnings = [java_refusal("".join(each.chain), each.roots, NOW) for each in accepted]

    assert [each for each in zip(errors, warnings, accepted, strict=True) if disagree(each[0], each[1])] == []
    assert sum(CRASH in (each or "") for each in warnings) < len(errors) * 0.02
    assert len(errors) / 2 < errors.count("") < len(errors) * 0.95


@needs_go
def test_there_is_a_warning_exactly_if_go_rejects_the_chain(accepted):
    found = [[*map(load_certificate, (*each.chain[1:], *each.roots))] for each in accepted]
    warnings = [[text for each in chain for text in go_warnings(each)] for chain in found]

    assert [
        each for each in zip(go_errors(accepted), warnings, accepted, strict=True) if bool(each[0]) != bool(each[1])
    ] == []


def test_the_handshakes_with_openssl_refuse_nothing_that_a_dry_run_accepts(accepted):
    assert [(failures, each) for each in accepted if (failures := each.proof())] == []


@needs_java
async def test_install_chain_and_its_dry_run_warn_exactly_if_java_rejects_the_leaves():
    """A cross-signed copy of the root follows the chain. After the first installation, so does the former chain."""
    questions, warnings = [], []
    for number in range(CHAINS // 20):
        async with nodes.leading_node() as node:
            chains = Chains(seeded(number), nodes.TRUST_DOMAIN, node.clock.now())
            for _ in range(3):
                csr = x509.load_pem_x509_csr((await node.execute(Caller(), MakeCSR())).csr.encode())
                chain = "".join(chains.draw(csr.public_key()))
                try:
                    plans = [await node.change(InstallChain(chain, dry_run=each)) for each in (True, False)]
                except InvalidConfig, ProviderRefused:
                    continue
                planned, done = ([each for each in plan.warnings if "Java" in each] for plan in plans)
                assert planned == done
                (leaf,) = await node.sign("web")
                roots, now = [each.pem for each in node.state.roots], int(node.clock.now().timestamp())
                questions.append(Question(nodes.split_chain(leaf.chain_pem), roots, now))
                warnings.append(done)

    verdicts = zip(java_errors(questions), warnings, questions, strict=True)
    assert [each for each in verdicts if disagree(each[0], "".join(each[1][:1]))] == []
    assert 0 < warnings.count([]) < len(warnings)
