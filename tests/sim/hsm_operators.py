"""Operators of a CA whose key is in an HSM, and the faults of its devices. ``hsm.py`` has the invariants."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    MakeCSR,
    RotateRoot,
    ShortenChains,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.operations.request import Request
from caserver.server.providers.pkcs11.jobs import Create, Destroy
from caserver.server.state.machine.inheritance import is_inherited
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.level_numbers import INHERITANCE_LEVEL
from caserver.server.state.stored.model import CAState
from tests.sim.faults import Faults
from tests.sim.hsm import COPY, PROVIDER, Hsm
from tests.sim.node import Life
from tests.sim.workload import Clients, GaveUp

OUTAGES = (0.5, 3.0, 15.0, 40.0)  # seconds that a device may fail at most
FOREIGN = ("company-a", "company-b", "company-c")  # labels of the operator's keys
SETTLES = 0.5  # share of requests whose answer the run awaits, so that changes build on each other
SETTLE_SECONDS = 2.0
RESTS = 0.1  # share of steps that wait for a pending cleanup
REST_SECONDS = 75  # a new process cleans up only after a minute, when it trusts its clock


class HsmOperators:
    """Moves the CA key, and disturbs the devices."""

    def __init__(self, hsm: Hsm, faults: Faults, clients: Clients) -> None:
        self._hsm, self._faults, self._clients = hsm, faults, clients
        self._chance, self._setting = hsm.chance, clients.setting
        self._backups: list[bytes] = []
        hsm.token.foreign |= {label: clients.entropy.private_key("ec", 256) for label in FOREIGN}

    async def act(self) -> None:
        """Send one random request, or cause one fault."""
        if self._chance.random() < RESTS and _has_keys_to_destroy(self._hsm.state):
            await self._await_cleanup()
        if not self._faults.lives:
            return
        restores = self._clients.restores is not None
        kinds: tuple[tuple[Callable[[Life], Awaitable[None]], int], ...] = (
            (self.move_in, 3 if self.is_in_use else 30),
            (self.move_out, 3),
            (self.adopt, 5),
            (self.adopt_made_key, 3),
            (self.rotate, 12),
            (self.undo, 6),
            (self.distrust, 6),
            (self.withdraw, 10),
            (self.make_csr, 6),
            (self.discard_csr, 5),
            (self._clients.install_chain, 5),
            (self.back_up, 8 * restores),
            (self.restore_any, 8 * restores),
            (self.restore_from_copy, 8 * restores),
            (self.lose_device, 8),
            (self.hang_device, 6),
            (self.kill_at_token, 6),
        )
        (kind,) = self._chance.choices([each for each, _ in kinds], weights=[weight for _, weight in kinds])
        leading = self._leading()
        life = self._chance.choice(leading if leading and self._chance.random() < 0.6 else self._faults.lives)
        task = self._clients.start(kind, life)
        if self._chance.random() < SETTLES:
            await asyncio.wait([task], timeout=SETTLE_SECONDS)

    async def _await_cleanup(self) -> None:
        """Rest until a key is destroyed, so that faults and changes meet the cleanups."""
        if self._chance.random() < 0.5:
            self._hsm.kills_after.add(Destroy)
        keys = len(self._hsm.token.made)
        for _ in range(REST_SECONDS):
            if len(self._hsm.token.made) < keys or not self._leading():
                return
            await asyncio.sleep(1.0)

    @property
    def is_in_use(self) -> bool:
        """Whether the token has the key of the active root."""
        active = self._hsm.state.active_root
        return active is not None and bool(active.key_name)

    def _leading(self) -> list[Life]:
        return [life for life in self._faults.lives if life.log.leadership.is_leader]

    # -- requests

    async def move_in(self, life: Life) -> None:
        await self._configure(life, PROVIDER, PrivateKeyType="ec", PrivateKeyBits=self._chance.choice((256, 256, 384)))

    async def move_out(self, life: Life) -> None:
        await self._configure(life, "consul")

    async def adopt(self, life: Life) -> None:
        await self._configure(life, PROVIDER, KeyLabel=self._chance.choice((*FOREIGN, "missing")))

    async def adopt_made_key(self, life: Life) -> None:
        """Name a key that the cluster has made. It may be in use, due for destruction, or left by a restore."""
        if made := sorted(self._hsm.token.made):
            await self._configure(life, PROVIDER, KeyLabel=self._chance.choice(made))

    async def rotate(self, life: Life) -> None:
        await self._clients.begin(life, RotateRoot(), None)

    async def undo(self, life: Life) -> None:
        await self._clients.begin(life, UndoRotation(), None)

    async def distrust(self, life: Life) -> None:
        if root_id := self._chance.choice(("", self._former_root(life))):
            await self._send(life, DistrustRoot(root_id=root_id))
        else:
            await self._clients.begin(life, DistrustRoot(), None)

    async def withdraw(self, life: Life) -> None:
        if root_id := self._former_root(life):
            await self._send(life, ShortenChains(root_id))
            await self._send(life, WithdrawRoot(root_id))

    async def make_csr(self, life: Life) -> None:
        await self._send(life, self._chance.choice((MakeCSR(), MakeCSR(subject=f"CN=CA {self._chance.randrange(3)}"))))

    async def discard_csr(self, life: Life) -> None:
        await self._send(life, MakeCSR(discard=True))

    async def back_up(self, life: Life) -> None:
        await self._clients.save(life)
        self._backups += [self._clients.saved] if self._clients.saved else []

    async def restore_any(self, life: Life) -> None:
        """Restore any backup, also one that is later than the last restored one."""
        if self._backups:
            self._clients.saved = self._chance.choice(self._backups)
            await self._clients.restore(life)

    async def restore_from_copy(self, life: Life) -> None:
        """Restore the backup of another cluster that has begun from the present state, and uses the same token."""
        if life.state.active_root is not None and life.state.level >= INHERITANCE_LEVEL:
            copy = restored_state(CAState(raised_to=life.state.level, first_cluster_id=COPY), life.state, 0)
            self._clients.saved = b"".join(await self._clients.ask(life, lambda: life.backups.save(copy)))
            await self._clients.restore(life)
            await self.distrust(life)

    def _former_root(self, life: Life) -> str:
        return self._chance.choice([root.id for root in life.state.roots if not root.active] or [""])

    async def _configure(self, life: Life, provider: str, **config: object) -> None:
        body = json.dumps({"Provider": provider, "Config": {"LeafCertTTL": "1h", **config}})
        await self._clients.begin(life, ChangeConfiguration(Secret(body)), None)

    async def _send(self, life: Life, request: Request[Any]) -> None:
        caller = life.caller(self._clients.request_id())
        await self._clients.ask(life, lambda: life.leader.execute(caller, request))

    # -- faults

    async def lose_device(self, life: Life) -> None:
        self._for_a_while(self._hsm.lost, [life.name])

    async def hang_device(self, life: Life) -> None:
        """Let the device hang for one server, or for all."""
        self._for_a_while(self._hsm.hanging, self._chance.choice(([life.name], list(self._faults.nodes))))

    async def kill_at_token(self, _life: Life) -> None:
        """Kill the next server for which the token makes a key, or destroys one, before it gets the answer."""
        self._hsm.kills_after.add(self._chance.choice((Create, Destroy)))

    def _for_a_while(self, affected: set[str], names: list[str]) -> None:
        affected.update(names)
        seconds = self._chance.choice(OUTAGES) * self._chance.random()
        self._setting.loop.call_later(seconds, affected.difference_update, names, context=self._hsm.outside)

    # -- the end

    async def take_the_leaders_device(self) -> None:
        """Move the CA into the token if the cluster can, and take the device from its leader, unless that is alone."""
        for life in () if self.is_in_use else self._leading():
            with suppress(CaserverError, GaveUp):
                await self.move_in(life)
        if self.is_in_use and len(self._faults.nodes) > 1:
            name = (self._leading() or self._faults.lives)[0].name
            self._chance.choice((self._hsm.lost, self._hsm.lost, self._hsm.hanging)).add(name)
            self._setting.note(f"{name} has no device at the end")
            self._setting.witness.count("end without a device")

    def has_able_leader(self) -> bool:
        """Whether a server leads, and only one with a device."""
        leading = {life.name for life in self._leading()}
        return bool(leading) and not leading & (self._hsm.lost | self._hsm.hanging)

    def has_cleaned_up(self) -> bool:
        """Whether no key waits for its destruction."""
        state = self._hsm.state
        return state.change is None and not _has_keys_to_destroy(state)


def _has_keys_to_destroy(state: CAState) -> bool:
    return any(each.destroys and not is_inherited(state, each) for each in state.cleanups)
