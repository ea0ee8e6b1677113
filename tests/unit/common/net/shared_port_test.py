"""Real sockets that share a port, or only its number."""

import socket

import pytest

from caserver.common.net.shared_port import is_shared_port


@pytest.mark.parametrize(("other", "is_shared"), [("127.0.0.1", True), ("127.0.0.2", False)])
def test_only_listeners_at_one_address_share_a_port(other, is_shared):
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as first:
        port = first.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)), first.accept()[0]:
            assert not is_shared_port(port)
            with socket.create_server((other, port), reuse_port=True):
                assert is_shared_port(port) == is_shared
