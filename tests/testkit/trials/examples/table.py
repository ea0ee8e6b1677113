"""Every file of ``deploy/examples``, and what the trial expects of each server."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tests.testkit.trials.examples.requests import PUBLISH, PUT_AND_GET, QUERY, Request, get
from tests.testkit.trials.examples.thief import RESUMED, Way

HELLO = get(b"hello")
PARTNER_CLIENT = "billing"


@dataclass(frozen=True, slots=True)
class Server:
    """A port of an example."""

    name: str
    files: tuple[str, ...]
    port: int  # of a ``Machine``
    service: str
    client: str  # a service that it admits
    request: Request = HELLO
    # Sessions that end with the roots in every version. Any other session fails the trial, even if the installed
    # version of the program happens to refuse it after the revocation.
    may_resume: frozenset[Way] = frozenset()
    has_mldsa: bool = True
    restarts: bool = False  # for new roots


_ETCD = Server("etcd", ("etcd/etcd.env",), 2379, "etcd", "web", PUT_AND_GET, RESUMED, has_mldsa=False, restarts=True)
_POSTGRESQL = ("postgresql/caserver.conf", "postgresql/pg_hba.conf", "postgresql/pg_ident.conf")
_MOSQUITTO = ("mosquitto/mesh.conf", "mosquitto/mesh.acl")
# ``Identity`` makes a new context, with a new cache and ticket key, for new roots.
PYTHON = tuple(
    Server(name, (f"{name}/server.py",), port, "web", "shop", may_resume=RESUMED - {Way.SESSION_13})
    for name, port in (("python-aiohttp", 8451), ("python-requests", 8452), ("python-uvicorn", 8453))
)
SERVERS = {
    server.name: server
    for server in (
        Server("nginx", ("nginx/server.conf",), 8443, "web", "web"),
        # The SPIFFE bundle has no form for ML-DSA.
        Server("nginx-partner", ("nginx/partner.conf",), 9443, "web", PARTNER_CLIENT, has_mldsa=False),
        # Without tickets, these two have only a cache, which they drop when they load roots.
        Server("haproxy", ("haproxy/haproxy.cfg",), 8444, "edge", "web", may_resume=RESUMED - {Way.TICKET_12}),
        Server("envoy", ("envoy/envoy.yaml",), 8446, "orders", "shop", may_resume=frozenset({Way.ID_12})),
        # Go has ML-DSA from 1.27 on, and etcd is written in Go.
        Server("go", ("go/payments.go",), 8445, "payments", "shop", get(b"paid"), has_mldsa=False),
        _ETCD,
        replace(_ETCD, name="etcd-peer", port=2380, client="etcd", request=get(b"peerURLs", b"/members")),
        Server("postgresql", _POSTGRESQL, 5432, "db", "web", QUERY),
        Server("mosquitto", _MOSQUITTO, 8883, "mqtt", "web", PUBLISH, RESUMED, restarts=True),
        *PYTHON,
    )
}
# The negative control: the listener of the example once more, but without its protection.
UNPROTECTED = replace(SERVERS["haproxy"], name="unprotected", port=8454)
NO_SERVERS = (
    "README.md",
    "workload.hcl",
    "machines/*.json",
    "nginx/client.conf",
    "python-aiohttp/client.py",
    "python-requests/client.py",
    "python-api/leaf.py",
    "python-spiffe/call.py",
    "python-spiffe/fetch_jwt.py",
    "python-spiffe/verify_jwt.py",
)
