"""Prints a JWT-SVID of the service shop for the given audience."""

import sys
import warnings

with warnings.catch_warnings(action="ignore"):  # py-spiffe uses names that cryptography has deprecated
    from spiffe import WorkloadApiClient

with WorkloadApiClient("unix:///run/caserver/shop.sock") as agent:
    print(agent.fetch_jwt_svid(audience={sys.argv[1]}).token)
