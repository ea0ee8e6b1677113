"""Prints a JWT-SVID of the service shop for the given audience."""

import sys

from spiffe import WorkloadApiClient

with WorkloadApiClient("unix:///run/caserver/shop.sock") as agent:
    print(agent.fetch_jwt_svid(audience={sys.argv[1]}).token)
