"""Real servers that cannot create their first root, because their Vault is missing."""

from __future__ import annotations

from contextlib import contextmanager

from tests.testkit.processes.cluster import ACL_SETTINGS, Cluster, free_ports, wait_for

NO_ROOT, CAUSE = "no first root yet", "cannot be reached"


@contextmanager
def without_vault(directory, *names):
    address = f"http://127.0.0.1:{free_ports(1)[0]}"
    vault = {"address": address, "token": "unused", "root_pki_path": "root", "intermediate_pki_path": "leaves"}
    connect = {"ca_provider": "vault", "ca_config": vault}
    with Cluster(directory, names, connect=connect, settings={"acl": ACL_SETTINGS}) as found:
        found.start(*found.nodes)
        wait_for("the failure", lambda: CAUSE in found.leader().get("/v1/status/ready").text or None)
        yield found
