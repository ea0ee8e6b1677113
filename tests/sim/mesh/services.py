"""The programs on the hosts. A program uses only the files that it has loaded, and runs on without its agent."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.sim.mesh.host import Held, Host
    from tests.sim.mesh.world import World

SPREAD = 20  # seconds, of exec_roots
_COMMAND = (0.02, 0.4)  # seconds of a command without a fault
_WATCHING = (0.5, 4.0)  # seconds until a program without a command loads new files; below the default of -settle
# Like nginx, "exec" loads everything. Like etcd, "exec_roots" loads a leaf at a reload, and roots only at a restart.
_WAYS = {"web": "exec", "db": "exec_roots", "queue": "exec", "search": "exec"}


class Service:
    """The program of one service on one host."""

    def __init__(self, world: World, host: Host, name: str) -> None:
        self._world, self.host, self.name = world, host, name
        self.way = _WAYS.get(name, "")  # empty: it watches its files
        self.loaded: Held | None = None  # None until it has found files to start with
        self.starts = 0  # of its machine
        self.fails = False  # its commands
        self.slowness = 0.0  # further seconds of a command
        self.is_loading = False

    def __repr__(self) -> str:
        return f"{self.name} on {self.host}"

    @property
    def settings(self) -> dict[str, object]:
        """Its ``workload`` block. The settings need a program that exists; nothing starts it."""
        found: dict[str, object] = {"directory": f"{self.host.disk}/run/{self.name}"}
        if self.way:
            found["exec"] = ["true", self.name, "reload"]
        if self.way == "exec_roots":
            found |= {"exec_roots": ["true", self.name, "restart"], "exec_roots_spread": f"{SPREAD}s"}
        return found

    def stop(self) -> None:
        """End with the machine. The program starts again as soon as it has files."""
        self.loaded, self.starts = None, self.starts + 1

    async def execute(self, verb: str) -> str:
        """Run a command. It reads the files at its beginning, and the program uses them from its end."""
        found = self.host.in_files(self.name)
        await asyncio.sleep(self._world.noise.uniform(*_COMMAND) + self.slowness)
        if self.fails or found is None:
            return "exit code 1"
        if self.way == "exec_roots" and verb == "reload" and self.loaded is not None:
            found = found._replace(roots=self.loaded.roots)
        self._load(found)
        return ""

    def look(self) -> None:
        """Start, or notice new files."""
        if self.loaded is None:
            self._load(self.host.in_files(self.name))
        elif not (self.way or self.is_loading) and self.host.in_files(self.name) != self.loaded:
            self.is_loading, world = True, self._world
            world.loop.call_later(world.noise.uniform(*_WATCHING), self._load_watched, context=world.context)

    def _load_watched(self) -> None:
        self.is_loading = False
        self._load(self.host.in_files(self.name))

    def _load(self, found: Held | None) -> None:
        if found not in (None, self.loaded):
            self.loaded = found
            self._world.note(f"the program of {self} loads {found.chain} and {found.roots}")
            self._world.revocations.look()
