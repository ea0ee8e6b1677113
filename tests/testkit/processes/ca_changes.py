"""Changes the CA of real servers while their leader is killed, and reads the result."""

from __future__ import annotations

import io
import os
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from itertools import count

from caserver.server.node import archive
from caserver.server.state.machine.codec import decode_state
from tests.testkit.processes.cluster import run_cli, wait_for
from tests.testkit.programs import openssl

HANDSHAKES = 16  # of each client after each step; four with each server
PAUSE = 0.08
USAGE = "keyUsage=critical,keyCertSign,cRLSign"
PLANNED = "CA change planned"
QUICK_POLL = 0.001  # seconds; a change takes some 50 ms
_numbers = count()


class Company:
    """An offline root, used only through the openssl command."""

    def __init__(self, directory):
        self._directory, self._key, self._root = directory, directory / "company.key", directory / "company.crt"
        openssl.run(
            *("req", "-x509", "-config", os.devnull, "-newkey", "rsa:2048", "-nodes", "-days", "7300"),
            *("-subj", "/O=Example/CN=Example Root", "-keyout", str(self._key), "-out", str(self._root)),
            *("-addext", "basicConstraints=critical,CA:TRUE", "-addext", USAGE, "-addext", "subjectKeyIdentifier=hash"),
        )
        self.root = self._root.read_text()

    def sign(self, csr, *, pathlen=1):
        """Return the file with the intermediate and the root."""
        request, extensions, chain = (self._directory / name for name in ("mesh.csr", "extensions", "chain.pem"))
        request.write_text(csr)
        extensions.write_text(f"basicConstraints=critical,CA:TRUE,pathlen:{pathlen}\n{USAGE}\n")
        signed = openssl.run(
            *("x509", "-req", "-in", str(request), "-CA", str(self._root), "-CAkey", str(self._key), "-days", "730"),
            *("-copy_extensions", "copy", "-extfile", str(extensions)),
        )
        chain.write_text(signed + self.root)
        return str(chain)


def connect_ca(node, *arguments):
    return run_cli("connect", "ca", *arguments, environ={"CONSUL_HTTP_ADDR": node.url})


def succeeded(done):
    assert done.returncode == 0, done.stderr
    return done.stdout


def change_and_kill_the_leader(cluster, *arguments):
    """Run a command at a follower, and kill the leader when a follower has stored the announcement of the change."""
    leader, (through, _) = cluster.leader(), cluster.followers()
    before, plans, journal = active_key(through), leader.log.count(PLANNED), through.data_dir / "raft.log"
    written = journal.stat().st_mtime_ns

    def is_announced():
        return leader.log.count(PLANNED) > plans and journal.stat().st_mtime_ns != written

    with ThreadPoolExecutor(1) as background:
        command = background.submit(connect_ca, through, *arguments)
        wait_for("the announcement", lambda: is_announced() or command.done() or None, poll=QUICK_POLL)
        cluster.kill(leader)
    cluster.restart(leader)
    cluster.wait_ready()
    if "unknown" in command.result().stderr and active_key(through) == before:
        succeeded(connect_ca(through, *arguments))
    else:
        succeeded(command.result())
    assert active_key(through) != before


def roots_of(node):
    return node.get("/v1/connect/ca/roots?consistent").json()["Roots"]


def active_key(node):
    return next(root["SigningKeyID"] for root in roots_of(node) if root["Active"])


def answer(node, path):
    reply = node.get(path)
    if reply.status != HTTPStatus.OK:
        raise ConnectionError(f"{reply.status} {reply.text}")
    return reply.json()


def new_leaf(node):
    return answer(node, f"/v1/agent/connect/ca/leaf/new-{next(_numbers)}")


def saved_state(cluster):
    return decode_state(archive.read(io.BytesIO(cluster.leader().get("/v1/snapshot").body))[1])
