"""Lets the kernel find out that the way to a peer is cut.

The kernel of a busy peer still acknowledges packets, while its program may answer a ping too late. So only this tells a dead
link from a slow peer.
"""

from __future__ import annotations

import socket


def end_when_dead(connection: socket.socket, seconds: int) -> None:
    """End a TCP connection after so many seconds without an acknowledgement. Some systems lack some of the options."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {"TCP_USER_TIMEOUT": 1000 * seconds, "TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": seconds}
    for name, value in options.items():
        if (option := getattr(socket, name, None)) is not None:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)
