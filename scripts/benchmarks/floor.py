"""The lower bound for a commit: three processes with blocking mutual TLS and a flush, without Raft and event loop.

One process sends an entry to two others, writes and flushes it, and waits for the first answer. The others write, flush
and answer.
"""

from __future__ import annotations

import multiprocessing
import os
import select
import socket
import ssl
import statistics
import time
from collections.abc import Sequence
from multiprocessing.connection import Connection
from pathlib import Path

from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity

NAMES = ("a", "b", "c")
KEYRING = Keyring([b"\x07" * 32])
COMMAND = b"x" * 200  # about the size of a leaf's entry
ROUNDS = 500
ANSWER = b"a" * 22  # about the size of a follower's answer
_LOOPBACK = "127.0.0.1"


def floor(directory: Path, names: Sequence[str], *, flushed: bool) -> float:
    """Return the median seconds of a commit. Two names without ``flushed`` measure the round trip alone."""
    context = multiprocessing.get_context("spawn")
    leader, *others = names
    followers, links = [], []
    try:
        for name in others:
            ours, theirs = context.Pipe()
            process = context.Process(
                target=follow,
                args=(directory / name, name),
                kwargs={"port_to": theirs, "flushed": flushed},
                daemon=True,
            )
            process.start()
            followers.append(process)
            connection = socket.create_connection((_LOOPBACK, ours.recv()))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            links.append(NodeIdentity(KEYRING, leader).client_context().wrap_socket(connection))
        return statistics.median(lead(directory / leader, links, flushed=flushed))
    finally:
        for process in followers:
            process.kill()
            process.join()
        for link in links:
            link.close()


def lead(file: Path, links: Sequence[ssl.SSLSocket], *, flushed: bool) -> list[float]:
    """Return the seconds of each round."""
    missing = dict.fromkeys(links, 0)  # bytes of answers, including those of earlier rounds
    times = []
    with file.open("ab", buffering=0) as journal:
        for _ in range(ROUNDS):
            began = time.perf_counter()
            for link in links:
                link.sendall(COMMAND)
                missing[link] += len(ANSWER)
            if flushed:
                journal.write(COMMAND)
                os.fdatasync(journal.fileno())
            while all(missing.values()):
                for link in select.select(links, (), ())[0]:
                    missing[link] -= len(link.recv(4096))
            times.append(time.perf_counter() - began)
    return times


def follow(file: Path, name: str, *, port_to: Connection, flushed: bool) -> None:
    """Write, flush and answer each entry."""
    with socket.create_server((_LOOPBACK, 0)) as listening, file.open("ab", buffering=0) as journal:
        port_to.send(listening.getsockname()[1])
        connection, _ = listening.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with NodeIdentity(KEYRING, name).server_context().wrap_socket(connection, server_side=True) as link:
            waiting = 0
            while data := link.recv(4096):
                if flushed:
                    journal.write(data)
                waiting += len(data)
                if waiting < len(COMMAND):
                    continue
                if flushed:
                    os.fdatasync(journal.fileno())
                link.sendall(ANSWER * (waiting // len(COMMAND)))
                waiting %= len(COMMAND)
