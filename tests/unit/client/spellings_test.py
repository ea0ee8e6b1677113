"""The Python client reads values as the commands do."""

import pytest

from caserver.client import Client, ClientError, ClientSettings
from tests.testkit.doubles.fake_ca import FakeCA, serving


def test_variables_are_read_like_their_flags(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))

    found = ClientSettings.from_environ({"CONSUL_CACERT": "~/ca.pem", "CONSUL_HTTP_ADDR": "unix:/run/x"})

    assert (found.ca_file, found.address) == (tmp_path / "ca.pem", "unix:///run/x")


def test_a_leaf_is_asked_for_by_a_spiffe_id_of_this_cluster_only():
    ca, path = FakeCA(), "/v1/agent/connect/ca/leaf/web"
    ca.routes[path], ca.headers["X-Caserver-Datacenter"] = lambda *_: b"leaf", "dc1"
    with serving(ca) as address:
        client = Client(ClientSettings(address))

        assert client.leaf(f"spiffe://{ca.trust_domain}/ns/default/dc/dc1/svc/web").body == b"leaf"
        with pytest.raises(ClientError, match="another trust domain"):
            client.leaf("spiffe://other.test/ns/default/dc/dc1/svc/web")
