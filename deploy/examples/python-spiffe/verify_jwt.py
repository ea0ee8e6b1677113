"""Verifies the JWT-SVID on standard input as the service web, which admits only the service shop."""

import sys
import warnings

with warnings.catch_warnings(action="ignore"):  # py-spiffe uses names that cryptography has deprecated
    from spiffe import WorkloadApiClient
    from spiffe.errors import PySpiffeError

with WorkloadApiClient("unix:///run/caserver/web.sock") as agent:
    # Compare the whole SPIFFE ID, because a partner may also have a service named shop.
    shop = str(agent.fetch_x509_svid().spiffe_id).removesuffix("/web") + "/shop"
    try:
        caller = str(agent.validate_jwt_svid(sys.stdin.read().strip(), audience="web").spiffe_id)
    except PySpiffeError as error:
        sys.exit(f"Refused: {error}")
if caller != shop:
    sys.exit(f"Refused: {caller} is not admitted")
print("Admitted:", caller)
