"""Real agents and ``Identity`` of former releases on the way to ML-DSA and back. They never learn of ML-DSA keys."""

import os
import re
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.features.post_quantum.rig import key_of
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    MANAGEMENT,
    Cluster,
    dies_with_us,
    wait_for,
)
from tests.testkit.processes.mixed_cluster import ROOTS, joined_agent, read, write
from tests.testkit.processes.other_releases import V0_2, V0_3, installed
from tests.testkit.programs.new_openssl import CASERVER, PYTHON, needs_new_openssl

pytestmark = pytest.mark.story

# For each line of its input, it shakes hands with itself, and prints the certificate.
PROGRAM = """
import ssl, sys, contextlib
from caserver.client import Identity
identity = Identity(sys.argv[1], servers=[sys.argv[2]])
context = identity.context(any_service=True)
for _ in sys.stdin:
    one, other = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = context.wrap_bio(one, other, server_hostname="a"), context.wrap_bio(other, one, server_side=True)
    for side in sides * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    print(ssl.DER_cert_to_PEM_cert(sides[1].getpeercert(True)).replace("\\n", "|"), flush=True)
"""


@contextmanager
def identity(service, node, program):
    """Yield a function that returns the leaf in a new handshake of the program."""
    command = dies_with_us([str(PYTHON), "-c", PROGRAM, service, node.url])
    environ = {**os.environ, **program, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environ) as process:

        def leaf():
            print(file=process.stdin, flush=True)
            return process.stdout.readline().replace("|", "\n")

        yield leaf


@needs_new_openssl
def test_they_are_listed_as_unchecked_and_keep_getting_classical_leaves(tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as stack:
        (node,) = cluster
        node.program, leaves, agents = CASERVER, {}, []
        cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)
        for name, commit in (("two", V0_2.commit), ("three", V0_3.commit)):
            (tmp_path / name).mkdir()
            program = installed(commit)
            agents.append(stack.enter_context(joined_agent(cluster, tmp_path / f"agent-{name}", program)))
            leaves[f"agent-{name}"] = (tmp_path / f"agent-{name}/files/cert.pem").read_text
            leaves[f"identity-{name}"] = stack.enter_context(identity(f"identity-{name}", node, program))

        def follow():
            active = from_pem(next(each["RootCert"] for each in read(node, ROOTS)["Roots"] if each["Active"]))[0]
            for name, leaf in leaves.items():
                wait_for(name, lambda leaf=leaf: from_pem(leaf())[0].issuer_id == active.key_id or None, poll=0.3)
                assert key_of(leaf()) == ("ec", 256)

        follow()
        settings = {"PrivateKeyType": "mldsa", "PrivateKeyBits": 65, "LeafKeyType": "mldsa-65"}
        plan = node.request("PATCH", f"{CONFIGURATION}?allow-unchecked", {"Config": settings}, token=MANAGEMENT).json()
        for name in leaves:
            write(node, f"/v1/connect/ca/service/{name}?allow-unchecked", {"KeyType": "mldsa-44"})
        follow()
        write(node, "/v1/connect/ca/undo")
        follow()

        assert {each["Service"] for each in plan["Trial"]["Unchecked"]} >= {*leaves}
        metrics = node.get("/v1/agent/metrics?format=prometheus", token=MANAGEMENT).text
        signed = int(re.search(r"^caserver_leaves_signed_total (\d+)", metrics, re.MULTILINE)[1])
        assert signed <= 5 * len(leaves)  # the first leaf, and one for each change
        assert not [each.log for each in agents if "[ERROR]" in each.log]
