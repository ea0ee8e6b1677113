"""One Raft server as a process that can be killed. It proposes commands while it leads.

    python -m tests.testkit.processes.raft_process DIRECTORY NODE LIFE NODE=PORT...

It prints ``ack COMMAND`` for each acknowledged command. After a line on standard input, the leader prints its complete state
as ``state COMMAND...``.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.errors import NotLeader
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.ports import Committed, Leadership
from caserver.server.raft.thread import RaftSettings, RaftThread
from tests.testkit.rigs.raftlab import Register

Thread = RaftThread[str, tuple[str, ...], int]
_WRITERS = 8


def _leads(_: object, leadership: Leadership) -> bool:
    return leadership.is_leader


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


async def _write(node: Thread, prefix: str) -> None:
    number = 0
    while True:
        await node.changed(_leads, seen=False)
        number += 1
        command = f"{prefix}-{number}"
        if isinstance(await node.propose(command), Committed):
            _print(f"ack {command}")


async def _dump(node: Thread) -> None:
    await asyncio.to_thread(sys.stdin.readline)
    while True:
        await node.changed(_leads, seen=False)
        try:
            await node.barrier()
        except NotLeader:
            continue
        _print("state " + " ".join(node.state))
        return


async def main(directory: str, name: str, life: str, *peers: str) -> None:
    addresses: dict[str, ServerAddress] = {}
    for each in peers:
        peer, port = each.split("=")
        addresses[peer] = ServerAddress("127.0.0.1", int(port))
    settings = RaftSettings(
        node=name,
        peers=addresses,
        bind=addresses[name][:2],
        multiplier=1,
        data_dir=Path(directory) / name,
        snapshot_every=60,
    )
    node: Thread = RaftThread(
        settings, Register(), keys=RaftKeys(Keyring([b"\x07" * 32])), clock=SystemClock(), entropy=SystemEntropy()
    )
    await node.start()
    tasks = [asyncio.ensure_future(_write(node, f"{name}{life}.{writer}")) for writer in range(_WRITERS)]
    tasks.append(asyncio.ensure_future(_dump(node)))
    tasks.append(asyncio.ensure_future(node.fatal))
    await asyncio.gather(*tasks)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
