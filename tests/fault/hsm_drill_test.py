"""A drill on each real module: a restored copy rotates and revokes on the token of the original, and both keep their traffic."""

import io
import json
import os
import shutil
from contextlib import ExitStack, contextmanager

import pytest

from caserver.server.node import archive
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.machine.revocation import is_unfinished
from tests.testkit.processes.ca_changes import connect_ca, new_leaf, saved_state, succeeded
from tests.testkit.processes.cluster import SLOW_POLL, Cluster, keygen, wait_for
from tests.testkit.programs import openssl, tokens
from tests.testkit.programs.examples import hurried
from tests.testkit.traffic.service_mesh import NGINX, service_mesh
from tests.testkit.trials.fortnight.peers import Files, Server, accepts
from tests.testkit.trials.quiet import wait_until_quiet

PAUSE, HANDSHAKES = 0.5, 2  # seconds between the connections of a client, and their number after each step

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("nginx"), reason="needs nginx and root"),
]


@contextmanager
def on_token(hsm, directory, names, secret, *, backup=None):
    settings = {"snapshot": {"dir": str(directory / "backups")}}
    cluster = Cluster(directory, names, connect={"ca_provider": "pkcs11"}, settings=settings, secret=secret, grows=True)
    hsm.attach(cluster)
    for node in cluster:
        node.extra = (f"-restore={backup}",) if backup else ()
    with cluster:
        yield cluster.start_ready()


@contextmanager
def with_traffic(cluster):
    with ExitStack() as stack:
        addresses = [stack.enter_context(hurried(node)) for node in cluster]
        # Without the check, `revoke` ends before an nginx that needs longer than -settle to load.
        mesh = service_mesh(cluster.leader(), addresses, pause=PAUSE, servers=(NGINX,), checks_nginx=True)
        yield stack.enter_context(mesh)


def active_label(cluster):
    return saved_state(cluster).active_root.key_name.label


def newest_backup(cluster):
    """Return a copy of the newest automatic backup of the first server, once that has the active root."""
    node, root = cluster.nodes[0], saved_state(cluster).active_root.id

    def current():
        path = max((cluster.directory / "backups").glob(f"*-{node.name}-*.snap"), key=lambda each: each.name[-11:])
        state = decode_state(archive.read(io.BytesIO(path.read_bytes()))[1])
        # In a copy with an unfinished revocation, `revoke` would only continue that revocation.
        is_current = [each.id for each in state.roots] == [root] and not is_unfinished(state)
        return shutil.copy(path, cluster.directory) if is_current else None

    return wait_for("a backup with the active root", current, poll=SLOW_POLL)


def rotate_and_revoke(cluster, mesh, *flags):
    """Return what ``revoke`` has printed."""
    node, former = cluster.nodes[-1], mesh.issuers()
    succeeded(connect_ca(node, "rotate"))
    mesh.wait_until_left(former)
    stolen, web = Files.of(mesh.shop.files("shop")), Server(mesh.web.files("web"), mesh.web.port(NGINX))
    assert accepts(web, stolen)

    done = connect_ca(node, "revoke", "-service=shop", "-settle=1s", *flags)

    assert (done.returncode, accepts(web, stolen)) == (0, False), done.stderr
    assert accepts(web, Files.of(mesh.shop.files("shop")))
    mesh.wait_for_handshakes(HANDSHAKES, mesh.clients.counts())
    return done.stdout + done.stderr


def signs(cluster, directory):
    return openssl.accepts(directory, new_leaf(cluster.nodes[0])["CertPEM"], saved_state(cluster).active_root.pem)


def kept_keys(cluster):
    checks = json.loads(connect_ca(cluster.nodes[0], "doctor", "-format=json").stdout)["Checks"]
    assert {each["Name"] for each in checks if each["Remedy"] and not each["IsWarning"]} <= {"holders"}, (
        checks
    )  # they have ended
    return {each["Result"].split()[1] for each in checks if each["Name"] == "cleanups"}


@pytest.mark.parametrize("kind", tokens.KINDS)
def test_a_drill_on_a_restored_copy_costs_the_original_no_key(kind, tmp_path):
    secret = keygen()
    with (
        tokens.started(kind, tmp_path / "hsm") as hsm,
        on_token(hsm, tmp_path / "original", ("n1", "n2", "n3"), secret) as original,
    ):
        with with_traffic(original) as mesh:
            assert "earlier backup then signs nothing" in rotate_and_revoke(original, mesh)
        needed, backup = active_label(original), newest_backup(original)
        # tpm2-pkcs11 fails one of two programs that use its database at once. So the copy makes no key while the original
        # destroys its former ones, and the test asks the servers before it asks the token.
        wait_until_quiet(original)

        with on_token(hsm, tmp_path / "copy", ("drill",), secret, backup=backup) as copy:
            with with_traffic(copy) as mesh:
                printed = rotate_and_revoke(copy, mesh, "-force")  # the hosts of the original never come
                assert f"leaves {needed} in the device" in printed
            left = sorted((needed, active_label(copy)))  # each cluster destroys its own former keys
            wait_until_quiet(copy)
            assert (hsm.labels(), needed in kept_keys(copy), kept_keys(original)) == (left, True, set())

        assert signs(original, tmp_path)
        with on_token(hsm, tmp_path / "restored", ("new",), secret, backup=newest_backup(original)) as restored:
            assert (active_label(restored), signs(restored, tmp_path)) == (needed, True)
