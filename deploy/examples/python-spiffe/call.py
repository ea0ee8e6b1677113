"""Calls the service web at the given address with mTLS. The certificates come from the socket of the workload agent."""

import socket
import ssl
import sys
import tempfile
import warnings

from cryptography.hazmat.primitives.serialization import Encoding

with warnings.catch_warnings(action="ignore"):  # py-spiffe uses names that cryptography has deprecated
    from spiffe import WorkloadApiClient
    from spiffe.errors import PySpiffeError

with WorkloadApiClient("unix:///run/caserver/shop.sock") as agent:
    try:
        identity = agent.fetch_x509_context()
    except PySpiffeError as error:
        sys.exit(f"Refused: {error}")
leaf = identity.default_svid
roots = identity.x509_bundle_set.get_bundle_for_trust_domain(leaf.spiffe_id.trust_domain)
print("I am", leaf.spiffe_id)

with tempfile.TemporaryDirectory() as folder:  # Python's ssl module reads a key only from a file
    leaf.save(f"{folder}/cert.pem", f"{folder}/key.pem", Encoding.PEM)
    roots.save(f"{folder}/roots.pem", Encoding.PEM)
    context = ssl.create_default_context(cafile=f"{folder}/roots.pem")
    context.load_cert_chain(f"{folder}/cert.pem", f"{folder}/key.pem")

with context.wrap_socket(socket.create_connection((sys.argv[1], 8443)), server_hostname="web.mesh.internal") as web:
    web.sendall(b"GET /whoami HTTP/1.0\r\n\r\n")
    status = web.makefile().readline().strip()
if " 200 " not in status:
    sys.exit(f"Refused: web answers {status}")
print("web answers", status)
