"""A failed handshake gets advice on certificates only if the server has shown one."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.testkit.operator.terminal import typed


@pytest.mark.parametrize("flags", [0, socket.MSG_PEEK], ids=["closed", "reset"])
def test_a_server_that_closes_the_connection_is_not_blamed_on_the_ca_file(flags):
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:

        def close_each():
            with suppress(OSError):
                while True:
                    with listener.accept()[0] as connection:
                        connection.recv(1 << 16, flags)

        pool.submit(close_each)
        try:
            printed = typed(["roots", f"-http-addr=https://127.0.0.1:{listener.getsockname()[1]}"], {})
        finally:
            listener.shutdown(socket.SHUT_RDWR)

    assert ("http_max_conns_per_client" in printed.text, "-ca-file" in printed.text) == (True, False)
