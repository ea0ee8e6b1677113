"""Processor time that one host costs the leader, by the number of hosts.

The leader's real handlers run on a log in memory, so the figures have no network, disk or snapshot of Raft in them. The
column "snapshot" is one snapshot of the whole state, and "pause" its longest step.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from itertools import pairwise
from typing import Any
from uuid import uuid4

import structlog
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.common.text.fields import Secret
from caserver.pki.host_proof import make_proof
from caserver.server.authority.access.gathering import GATHER
from caserver.server.daemon.process import collect_garbage_rarely
from caserver.server.operations.login import CreateJoinToken, Join, RemoveHost
from caserver.server.operations.request import Request
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.stored.commands import ExpireLeaves
from tests.testkit.builders.fleets import leader_with, with_fleet

SAMPLE = 200  # hosts that are measured


def run(options: argparse.Namespace) -> None:
    """Print one line for each size."""
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    names = ("hosts", "join token", "first join", "proof", "delete", "expiry", "snapshot", "pause")
    print("ms for each", *(f"{each:>11}" for each in names))
    for size in options.hosts or (1000, 10_000, 100_000):
        print(" " * 11, f"{size:11,}", *(f"{each * 1e3:11.3f}" for each in asyncio.run(_measure(size))))


async def _measure(size: int) -> list[float]:
    leader = await leader_with(lambda acl, now: with_fleet(acl, size, now))
    log, now = leader.log, int(leader.clock.now().timestamp())
    collect_garbage_rarely()

    async def each(requests: list[Request[Any]]) -> float:
        began = time.process_time()
        await asyncio.gather(*map(leader.ask, requests), leader.clock.advance(GATHER))
        return (time.process_time() - began) / len(requests)

    keys = {str(uuid4()): ec.generate_private_key(ec.SECP256R1()) for _ in range(SAMPLE)}

    def proofs(at: int) -> list[Request[Any]]:
        return [
            Join(Secret(make_proof(key, at)), Secret(name), str(uuid4()), Secret(str(uuid4())))
            for name, key in keys.items()
        ]

    found = [
        await each(
            [
                CreateJoinToken(host_id=name, secret=Secret(name), services=("web",), description="", lifetime=60)
                for name in keys
            ]
        )
    ]
    found += [await each(proofs(now)), await each(proofs(now + 1)), await each([RemoveHost(name) for name in keys])]
    tokens, began = len(log.state.acl.tokens), time.process_time()
    log.commit(ExpireLeaves(now + 60))  # as the leader does once a minute
    found.append((time.process_time() - began) / max(1, tokens - len(log.state.acl.tokens)))
    instants = [time.process_time(), *(time.process_time() for _ in encode_state(log.state))]
    return [*found, instants[-1] - instants[0], max(end - start for start, end in pairwise(instants))]
