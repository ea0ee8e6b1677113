"""A gRPC client that can break the rules: it sends any headers and any bytes."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Self

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, TrailersReceived

PREFIX = struct.Struct(">?I")  # of each message: whether it is compressed, and its size


class RawClient:
    """One connection to a Unix socket."""

    def __init__(self, path: Path, *, name: bytes = b"") -> None:
        """Connect; ``name`` is the address that the client gives itself."""
        self.socket = socket.socket(socket.AF_UNIX)
        if name:
            self.socket.bind(name)
        try:
            self.socket.connect(str(path))
        except OSError:
            self.socket.close()
            raise
        self.socket.setblocking(False)
        self.http = H2Connection(H2Configuration(client_side=True, validate_outbound_headers=False))
        self.http.initiate_connection()
        self.received: dict[int, bytes] = {}
        self.trailers: dict[int, dict[bytes, bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    async def begin(self, method: str, metadata: dict[str, str] | None = None) -> int:
        """Begin a call and return its stream."""
        stream = self.http.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "localhost", "te": "trailers"}
        headers |= {"content-type": "application/grpc", **(metadata or {})}
        self.http.send_headers(stream, [(name.encode(), value.encode("latin-1")) for name, value in headers.items()])
        self.received[stream] = b""
        await self.flush()
        return stream

    async def send(self, stream: int, data: bytes, *, end: bool = False) -> None:
        """Send bytes of requests as fast as the server takes them, until it ends the call."""
        while data and stream not in self.trailers:
            size = min(self.http.local_flow_control_window(stream), self.http.max_outbound_frame_size, len(data))
            if size:
                self.http.send_data(stream, data[:size])
                data = data[size:]
                await self.flush()
            else:
                await self.receive()
        if end:
            self.http.end_stream(stream)
            await self.flush()

    async def message(self, stream: int) -> bytes:
        """Return the first message."""
        await self._until(lambda: len(self.received[stream]) > PREFIX.size or stream in self.trailers)
        size = PREFIX.unpack_from(self.received[stream])[1]
        await self._until(lambda: len(self.received[stream]) >= PREFIX.size + size)
        return self.received[stream][PREFIX.size :][:size]

    async def status(self, stream: int) -> int:
        """Return the status of a call when it has ended."""
        await self._until(lambda: stream in self.trailers)
        return int(self.trailers[stream][b"grpc-status"])

    async def flush(self) -> None:
        """Send what is due."""
        await asyncio.get_running_loop().sock_sendall(self.socket, self.http.data_to_send())

    async def receive(self) -> None:
        """Read once; ConnectionError if the server has closed the connection."""
        data = await asyncio.get_running_loop().sock_recv(self.socket, 1 << 16)
        if not data:
            raise ConnectionResetError
        for event in self.http.receive_data(data):
            match event:
                case DataReceived():
                    self.http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                    self.received[event.stream_id] += event.data
                case TrailersReceived():
                    self.trailers[event.stream_id] = dict(event.headers)
        await self.flush()

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            await self.receive()
