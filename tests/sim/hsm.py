"""The token of the provider ``pkcs11``, the ways of the servers to it, and the invariants of its keys.

    named keys exist     the token has every key that the committed roots, configuration or CSR name
    announced first      a key is made only for a CSR, or after a committed change has named it
    operator's keys      a key that an operator has made is never destroyed
    a copy's keys        a key that a backup of a copy of the cluster has brought is never destroyed
    released for good    no root takes a key whose cleanup is pending
    keys stay inside     no state and no disk has a private key of the token, plain or sealed
    a leader can sign    at the end, leadership leaves a server without its device (``hsm_operators.py``)
    no forgotten key     after the cleanups, the state names every key that the cluster has made

The last one exempts keys that a restore has dropped, that an operator has adopted or that a cleanup lists for the operator, and
the key of a CSR that was never committed.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.errors import ProviderUnavailable
from caserver.pki.keys import public_key_der
from caserver.server.operations.ca import MakeCSR
from caserver.server.providers.pkcs11.jobs import Create, Destroy, Job, Login, Result
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.stored.model import CAState, KeyName
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage
from tests.sim.disk import Death
from tests.testkit.builders.opened_keys import open_pending_key, open_root_key
from tests.testkit.doubles.token import MemoryToken
from tests.testkit.judges.leaks import leaks

if TYPE_CHECKING:
    from tests.sim.node import Life, Node
    from tests.sim.witness import Witness

PROVIDER = "pkcs11"
COPY = "a copy"  # ``first_cluster_id`` in the backups of a copy
LATENCY = 0.01  # seconds of a job at most, unless the device hangs
REQUEST: ContextVar[object] = ContextVar("REQUEST", default=None)  # that the running task works for


def named_keys(state: CAState) -> Iterator[tuple[KeyName, bytes]]:
    """Yield the keys of the roots and the CSR, each with its public key."""
    yield from ((root.key_name, key_of(lineage(root).issuer)) for root in state.roots if root.key_name)
    if state.pending_key and state.pending_key.key_name:
        yield state.pending_key.key_name, state.pending_key.public_key


def _labels(state: CAState) -> set[str]:
    changing = state.change and state.change.configuration.key_name
    return {name.label for name, _ in named_keys(state)} | ({changing.label} if changing else set())


def _being_adopted(state: CAState) -> set[str]:
    """Return the label that the running change wants to adopt. If that change fails, the key stays what it was."""
    changing = state.change and state.change.configuration.key_name
    return {changing.label} if changing and not changing.made else set()


class Hsm:
    """One token for all servers. It outlives every process."""

    def __init__(self, witness: Witness, chance: random.Random, *, note: Callable[[str], None]) -> None:
        self.token = MemoryToken(chance.getrandbits(64))
        self.chance = chance
        self.is_first_provider = chance.random() < 0.5
        self.lost: set[str] = set()  # servers without their device
        self.hanging: set[str] = set()
        self.kills_after: set[type[Job]] = set()  # the next such job kills its server
        self.outside = copy_context()  # of no process
        self.state = CAState()  # the latest committed one
        self._witness, self._note = witness, note
        self._secrets: list[bytes] = []  # the keys that the cluster has made, also destroyed ones
        self._named: set[str] = set()  # by any committed state, except for a planned adoption
        self._adopted: set[str] = set()  # by KeyLabel; the cluster may have made them
        self._dropped: set[str] = set()  # by a restore
        self._needed: set[str] = set()  # by a copy, whose backup was restored
        witness.observers.append(self._committed)

    def heal(self) -> None:
        """Give every server its device."""
        self.lost, self.hanging, self.kills_after = set(), set(), set()

    def do(self, job: Job, life: Life, request: object) -> Result:
        """Let a job take effect."""
        had = job.label in self.token.made
        result = self.token.do(job)
        if isinstance(job, Create) and not had:
            self._secrets.append(_number(self.token.made[job.label]))
            if job.label not in self._named and not isinstance(request, MakeCSR):
                self._witness.fail(f"{life.name} makes the key {job.label} before a change has named it")
        if isinstance(job, Destroy):
            if job.label in self.token.foreign:
                self._witness.fail(f"{life.name} destroys the operator's key {job.label}")
            if job.label in self._needed:
                self._witness.fail(f"{life.name} destroys the key {job.label}, which a copy needs")
            self._named_keys_exist()
        if had != (job.label in self.token.made):
            event = "destroyed" if had else "made"
            self._note(f"token: {life.name} has {event} {job.label}")
            self._witness.count(f"key {event}")
            if type(job) in self.kills_after and life.alive:
                self.kills_after.remove(type(job))
                self._witness.count(f"killed after a key was {event}")
                life.die(self.chance.choice(list(Death)))
        return result

    def _committed(self, state: CAState) -> None:
        before, self.state = self.state, state
        if state.restored_index != before.restored_index:
            self._dropped |= _labels(before)
            if before.restoring and before.restoring.state.first_cluster_id == COPY:
                self._witness.count("restore of a copy's backup")
                self._needed |= _labels(state)
        if (labels := _labels(state)) != _labels(before):
            self._note(f"token: the state names {sorted(labels)}")
        settled = labels - _being_adopted(state)
        self._named |= settled
        self._dropped -= settled
        self._adopted |= {name.label for name, _ in named_keys(state) if not name.made}
        if doomed := {each.destroys.label for each in state.cleanups if each.destroys} & labels:
            self._witness.fail(f"the state uses {sorted(doomed)}, which a cleanup destroys")
        self._named_keys_exist()

    def _named_keys_exist(self) -> None:
        state = self.state
        for name, public_key in named_keys(state):
            if public_key not in (public_key_der(each.public_key()) for each in self.token.keys(name.label)):
                self._witness.fail(f"the state names the key {name.label}, which the token lacks")
        if (active := state.active_root) and state.configuration:
            wanted = state.configuration.stored
            if wanted.key_name != active.key_name or (wanted.provider == PROVIDER) != bool(active.key_name):
                self._witness.fail(f"{wanted.provider} has the key {wanted.key_name}, and its root {active.key_name}")

    def judge(self, nodes: Iterable[Node]) -> None:
        """Check the token and the disks after the cleanups."""
        for label in sorted(self.token.made.keys() - _labels(self.state) - self._adopted):
            if label in self._dropped:
                self._witness.count("key left by a restore")
            elif any(each.destroys and each.destroys.label == label for each in self.state.cleanups):
                self._witness.count("key left for the operator")
            elif label not in self._named:
                self._witness.count("key left by a CSR that was never committed")
            else:
                self._witness.fail(f"the key {label} is forgotten in the token")
        secrets = [*self._secrets, *map(_number, self.token.foreign.values())]
        if secrets and leaks(b"\0".join({each for node in nodes for each in _kept_by(node)}), *secrets):
            self._witness.fail("a server has a private key of the token")


def _number(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the private number. The PEM would not do: seeded keys of P-384 all have the same first line."""
    number = key.private_numbers().private_value
    return number.to_bytes((number.bit_length() + 7) // 8)


def _kept_by(node: Node) -> Iterator[bytes]:
    """Yield the files of a server, its state, and the keys that are sealed in it."""
    yield from (bytes(file.content) for file in node.platter.files.values())
    if node.life is not None:
        state, keyring = node.life.state, node.keyring
        yield b"".join(encode_state(state))
        opened = open_pending_key(state, keyring), *(open_root_key(root, keyring) for root in state.roots)
        yield from (each.reveal().encode() for each in opened if each is not None)


class SimModule:
    """The module of one process (port ``Module``). As in a child, a job goes on without its caller, and has a time limit."""

    def __init__(self, hsm: Hsm, life: Life) -> None:
        self._hsm, self._life = hsm, life

    async def run(self, jobs: Sequence[Job]) -> list[Result]:
        hsm, life = self._hsm, self._life
        limit, loop = (jobs[0] if jobs else Login).seconds, life.setting.loop
        takes = hsm.chance.uniform(0.0, 2 * limit if life.name in hsm.hanging else LATENCY)
        answer, request = loop.create_future(), REQUEST.get()

        def results() -> list[Result]:
            if life.name in hsm.lost:
                raise ProviderUnavailable("the token is not present")
            has_effect = takes < limit or hsm.chance.random() < 0.5
            done = [hsm.do(job, life, request) for job in jobs if has_effect]
            if takes >= limit:
                raise ProviderUnavailable(f"the module gave no answer within {limit} s")
            return done

        def work() -> None:
            outcome: list[Result] | ProviderUnavailable
            try:
                outcome = results()
            except ProviderUnavailable as exc:
                outcome = exc
            if not answer.done():
                answer.set_result(outcome)

        if not life.alive:
            raise asyncio.CancelledError
        loop.call_later(min(takes, limit), work, context=hsm.outside)
        outcome: list[Result] | ProviderUnavailable = await answer
        if isinstance(outcome, ProviderUnavailable):
            raise outcome
        return outcome
