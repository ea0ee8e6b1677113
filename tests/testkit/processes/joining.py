"""Real servers with HTTPS and ACLs, and the join strings of their hosts."""

from caserver.cli import main
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, wait_for

THREE = ("127.0.0.1", "127.0.0.2", "127.0.0.3")


def servers(directory, secret, port, addresses=THREE, **settings):
    names = [f"n{number}" for number in range(len(addresses))]
    settings = {"acl": ACL_SETTINGS, "cluster_secret": secret, **(settings or {"tls": {"auto": True}})}
    cluster = Cluster(directory, names, secret=secret, addresses=addresses, settings=settings)
    for node in cluster:
        node.extra = [f"-https-port={port}"]
    return cluster


def admin(cluster, *words):
    assert main(words, {"CONSUL_HTTP_ADDR": cluster.answering[0].url, "CONSUL_HTTP_TOKEN": MANAGEMENT}) == 0


def started(cluster):
    cluster.start_ready()
    for node in cluster:
        wait_for("the first token", lambda: node.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)  # noqa: B023
    return cluster


def invited(cluster, file, *flags):
    admin(cluster, "acl", "join-token", "create", "-service=web", f"-out={file}", *flags)
    return file
