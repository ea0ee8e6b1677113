"""Print the leaf of the service web, and the trust bundle."""

import os

from caserver.client import Client, ClientSettings, Secret

client = Client(ClientSettings(os.environ["CONSUL_HTTP_ADDR"], token=Secret(os.environ["CONSUL_HTTP_TOKEN"])))
print(client.leaf("web").json()["CertPEM"])
print(client.roots(pem="true").body.decode())
