"""Print the leaf of the service web, and the trust bundle."""

import os
from dataclasses import replace

from caserver.client import Client, ClientSettings, Secret

token = os.environ.get("CASERVER_HTTP_TOKEN") or os.environ["CONSUL_HTTP_TOKEN"]
settings = ClientSettings.from_environ(os.environ)  # CASERVER_HTTP_ADDR, CASERVER_CACERT and the like
client = Client(replace(settings, token=Secret(token)))
print(client.leaf("web").json()["CertPEM"])
print(client.roots(pem="true").body.decode())
