"""Recordings of each released cluster level in ``tests/levels``, and their comparison with the code.

``N.shapes`` lists every member of everything that is stored or sent. ``N.log.xz`` holds sequences of commands, each with
its result and the hash of the state after it. ``python -m tests.testkit.judges.levels`` records both when a level is released.
Until then, the tests that need the shapes or sequences of that level get them from the imported code.
"""

from __future__ import annotations

import hashlib
import json
import lzma
import random
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, get_args, get_origin

import msgspec
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from immutables import Map
from msgspec import inspect

from caserver.common.notes import Note
from caserver.server.acl.permissions import Caller
from caserver.server.node import frames
from caserver.server.operations.request import Failure
from caserver.server.operations.table import OPERATIONS
from caserver.server.raft import messages
from caserver.server.raft.entries import Configuration, Promotion
from caserver.server.raft.storage.snapshot_file import Snapshot
from caserver.server.state.machine import codec
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.given_roots import given_roots
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored import commands
from caserver.server.state.stored.holders import Exemption, JobUpdate, LastFailure, StrandedLeaf
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL, MACHINES_LEVEL, NAME_BARS_LEVEL, PRESENCE_LEVEL
from caserver.server.state.stored.login import Host, Principal
from caserver.server.state.stored.machine_commands import AddBar, DismissHost, MarkDeparture, Readmit
from caserver.server.state.stored.model import CAState, KeyName, PendingKey, RootID, Stolen
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.stored.results import Refused
from caserver.server.state.stored.revocation_commands import (
    BeginSteeredRevocation,
    DismissProcesses,
    EndExcusals,
    ExpectRepetition,
    KeepFailures,
    KeepStranded,
    SteerRevocation,
)
from tests.testkit.builders import acl_states, partner_states, states

RECORDINGS = Path(__file__).resolve().parents[2] / "levels"
RELEASED = 5  # levels up to this one have a recording, which never changes
RUNS, STEPS = 100, 100
_FAULTS_MAX, _MORE_ROUNDS = 3, 10
_UNSET = " (may be unset)"
# These classes have no tag, so their names are in no bytes.
_RELEASED_NAMES = {
    "ContactRecord": "Attendance",
    "Exemption": "Excusal",
    "JobUpdate": "Steering",
    "RevocationJob": "Course",
}


def shapes() -> set[str]:
    """Return one line for each declaration and for each of its members."""
    found = {f"frame version {frames.VERSION}"}
    answers = [row.answer for row in OPERATIONS.values()]
    for place, kinds in (
        ("state", [commands.Command, codec._LINES.type]),
        ("frame", [Caller, Failure, *OPERATIONS, *answers]),
        ("raft", [messages._DECODER.type, Promotion, Configuration, Snapshot]),
    ):
        lines: dict[type, list[str]] = {}
        for kind in kinds:
            _described(inspect.type_info(kind), lines)
        found |= {f"{place} {_without_modules(line)}" for each in lines.values() for line in each}
    return found


def _described(kind: Any, lines: dict[type, list[str]]) -> str:
    """Return a type as text, and add the structs within it to ``lines``."""
    match kind:
        case inspect.StructType():
            if kind.cls not in lines:
                lines[kind.cls] = []  # first: a state contains a state
                lines[kind.cls] = list(_members(kind, lines))
            return _name(kind.cls)
        case inspect.CustomType():  # tests/features/notes/releases_test.py has the bytes of a note at each level
            return "Str" if kind.cls is Note else kind.cls.__name__
        case inspect.EnumType():
            return repr([each.value for each in kind.cls])
        case inspect.Type():
            inner = tuple(each for each in msgspec.structs.astuple(kind) if each is not None)
            return type(kind).__name__.removesuffix("Type") + (f"[{_described(inner, lines)}]" if inner else "")
        case tuple():
            return ", ".join(_described(each, lines) for each in kind)
        case _:
            return repr(kind)


def _name(kind: type) -> str:
    return _RELEASED_NAMES.get(kind.__name__, kind.__name__)


def _members(kind: inspect.StructType, lines: dict[type, list[str]]) -> Iterator[str]:
    name, form = _name(kind.cls), "array" if kind.array_like else "object"
    yield f"{name} {form} tag={kind.tag} omit_defaults={kind.cls.__struct_config__.omit_defaults}"
    for number, (field, declared) in enumerate(zip(kind.fields, msgspec.structs.fields(kind.cls), strict=True)):
        unset = _UNSET if declared.default is msgspec.UNSET and not kind.array_like else ""
        types = (field.type, *map(inspect.type_info, _in_maps(declared.type)))
        yield f"{name} member {number:02} {field.encode_name}: {_described(types, lines)}{unset}"


def _in_maps(annotation: Any) -> list[Any]:
    """Return the types of the keys and values of every Map in an annotation; msgspec does not look into them."""
    own = get_args(annotation) if get_origin(annotation) is Map else ()
    return [*own, *(found for each in get_args(annotation) for found in _in_maps(each))]


def recorded_shapes(level: int) -> set[str]:
    """Return the lines of a level; its file has only those that it adds."""
    if level > RELEASED:
        return shapes()
    texts = ((RECORDINGS / f"{each}.shapes").read_text() for each in range(1, level + 1))
    return {_without_modules(line) for text in texts for line in text.splitlines()}


def _without_modules(line: str) -> str:
    """The module of a class is neither stored nor sent, so a class may move."""
    return re.sub(r"<class '[\w.]+\.(\w+)'>", r"<class '\1'>", line)


def shape_faults(level: int) -> list[str]:
    """Return the declarations whose bytes at ``level`` have changed."""
    recorded, present = recorded_shapes(level), shapes()
    known = {tuple(line.split()[:2]) for line in recorded}
    added = [line for line in present - recorded if tuple(line.split()[:2]) in known and not line.endswith(_UNSET)]
    return sorted([*(f"gone: {line}" for line in recorded - present), *(f"added: {line}" for line in added)])


def recorded_runs(level: int) -> list[Any]:
    """Return each sequence: its first state, and its steps as pairs of command and effect."""
    text = _drawn_runs(level) if level > RELEASED else lzma.decompress((RECORDINGS / f"{level}.log.xz").read_bytes())
    return [json.loads(line) for line in text.splitlines()]


def behaviour_faults(level: int) -> list[str]:
    """Return the first command that has other bytes or another effect than it had, of up to three sequences."""
    faults = list[str]()
    for first, steps in recorded_runs(level):
        machine = CAStateMachine(codec.decode_state(first.encode()))
        for step in steps:
            if (found := _step(machine, codec.decode_command(step[0].encode()))) != step:
                faults.append(f"recorded {step}, now {found}")
                break
        if len(faults) == _FAULTS_MAX:
            break
    return faults


def _step(machine: CAStateMachine, command: commands.Command) -> list[str]:
    data = machine.encode(command)
    result = machine.apply(data)
    outcome = result.reason.name if isinstance(result, Refused) else "applied"
    return [data.decode(), f"{outcome} {hashlib.sha256(b''.join(machine.dump())).hexdigest()[:8]}"]


def _some_commands(data: st.DataObject, state: CAState, earlier: list[CAState]) -> list[commands.Command]:
    """Draw one command, or those of a whole rotation or restore."""
    at, name = data.draw(st.integers(states.NOW, states.NOW + states.DAY)), f"request {state.index}"
    chance = random.Random(f"{at} {name} {len(earlier)}")  # Hypothesis would prefer the first case
    if chance.randrange(6) == 0:
        return [partner_states.fitting(state, name, at, chance)]
    if state.level >= MACHINES_LEVEL and chance.randrange(10) == 0:
        return _machine_commands(state, name, at, chance)
    if state.level >= PRESENCE_LEVEL and chance.randrange(10) == 0:
        return _holder_commands(state, name, at, chance)
    if state.level >= NAME_BARS_LEVEL and chance.randrange(12) == 0:
        return _name_commands(state, name, at, chance)
    return _ca_commands(data, state, earlier, name, at, chance)


def _name_commands(state, name, at, chance):
    """Return a repeated invitation. Often the host then joins, and loses its name."""
    wanted = chance.choice(["web-1", "WEB-1", "web-2"])
    invited = Host(f"h {name}", "", ("web",), name.encode(), at, at + 60, name=wanted)
    joined = msgspec.structs.replace(invited, credential=f"key {name}".encode(), expires_at=None)
    known = next(iter(state.acl.hosts_named(wanted)), None)
    former = (known.credential, known.modify_index) if known and known.expires_at else (b"", 0)
    index = state.next_index
    endings = [
        commands.DeleteHost(name, at, joined.id),
        DismissHost(name, at, joined.id),
        commands.SetHost(name, at, msgspec.structs.replace(joined, name=name), joined.credential, index + 1),
        commands.BeginRevocation(f"revoke {name}", at, state.roots_index, Stolen("host", joined.id, wanted), ()),
    ]
    story = [
        commands.EnsureHost(f"invite {name}", at, invited, *former),
        commands.SetHost(f"join {name}", at, joined, invited.credential, index),
        *chance.sample(endings, 2),
        SetNameBar(f"readmit {name}", at, wanted, is_barred=False),
        SetNameBar(f"bar {name}", at, wanted, is_barred=True),
    ]
    return story[: chance.choice((1, 3, 4, 5, 6))]


def _holder_commands(state, name, at, chance):
    """Return some decisions about a revocation and its holders."""
    exemption = Exemption((chance.choice("abc"),), float(at))
    failure = LastFailure("web", "host a", "0" * 16, "NotLoaded", False, float(at), at + 3600)
    steering = JobUpdate(chance.random() < 0.3, chance.choice([None, 60.0]), exemption, (chance.choice("ab"),))
    roots = tuple(root.id for root in state.roots)
    found = [
        BeginSteeredRevocation(name, at, state.roots_index, Stolen("service", "web"), roots, steering),
        SteerRevocation(f"steer {name}", at, steering),
        DismissProcesses(f"dismiss {name}", at, "host a", exemption, at + 3600),
        ExpectRepetition(f"repeat {name}", at, chance.random() < 0.7),
        EndExcusals(at, exemption),
        KeepFailures(at, ((chance.choice("ab"), None), (chance.choice("abc"), failure))),
        KeepStranded(at, (StrandedLeaf("web", f"host {chance.choice('abcde')}", "aa", state.index, at, at + 3600),)),
    ]
    return chance.sample(found, 2)


def _machine_commands(state, name, at, chance):
    """Return a join by JWT or a login, and one of the ways in which that ends."""
    machine = Principal("", "machine", chance.choice("ab"))
    host = Host(f"m {name}", "", ("web",), name.encode(), at, None, name=machine.value, principal=machine)
    if state.level >= PRESENCE_LEVEL and machine.value == "a":
        host = msgspec.structs.replace(host, ephemeral_until=at + states.DAY)
    known = state.acl.host_of(machine) or host
    login = acl_states.token(f"t {name}", expires_at=at + 60)
    login = msgspec.structs.replace(login, auth_method="m1", subject=machine.value, subject_claim=machine.claim)
    stolen = Stolen("token", login.accessor_id, login=machine, bars_login=True)
    endings = [
        commands.DeleteHost(name, at, known.id),
        DismissHost(name, at, known.id),
        MarkDeparture(name, at, known.id, at + states.DAY),
        AddBar(name, at, machine),
        Readmit(name, at, machine),
        commands.BeginRevocation(name, at, state.roots_index, stolen, ()),
    ]
    beginnings = [commands.SetToken(f"login {name}", at, login, 0), commands.SetHost(f"join {name}", at, host, b"", 0)]
    return [*beginnings[: chance.choice((1, 2, 2))], chance.choice(endings)]


def _ca_commands(data, state, earlier, name, at, chance):  # noqa: PLR0911 - one for each kind
    match chance.randrange(28):
        case number if number >= 22:
            endings = [[each] for each in _endings(state, name, at)]
            return chance.choice(endings if number < 24 else _with_device(state, earlier, name, at, chance))
        case 21:
            return [*states.restores(state, request_id=name, at=at)[:2], commands.RestoreAbort(name, at)]
        case 20 if state.active_root is not None:
            renewal = (name, at, state.ca_epoch, state.active_root.id, ("a2V5",), "cc", at, data.draw(states.backends))
            return [
                commands.SetPendingKey(f"csr {name}", at, PendingKey(b"csr", chance.choice([b"key", b"other"]), "pem")),
                commands.SetCSR(f"subject {name}", at, b"key", "other pem"),
                commands.BeginChange(name, at, state.configuration_index, state.ca_epoch, states.stored(), renew=True),
                chance.choice(
                    [
                        commands.SetIntermediate(*renewal),
                        commands.SetOwnIntermediate(*renewal, chain=("a2V5",), sealed_key=b"new"),
                    ]
                ),
            ]
        case 20:
            return [commands.InitializeWithDomain(at, states.CLUSTER_ID, states.stored(), b"sealed", "example.org")]
        case 19:
            return states.restores(chance.choice(earlier), request_id=name, at=at)
        case 17 | 18:
            distrusts, wanted = data.draw(states.root_ids), data.draw(states.configurations)
            begin = (name, at, state.configuration_index, state.ca_epoch, wanted)
            given = tuple(given_roots(state))
            return [
                commands.BeginReturn(*begin, readmits=given)
                if chance.random() < 0.3
                else commands.BeginChange(*begin, distrusts=distrusts),
                commands.ActivateRoot(name, at, state.ca_epoch, data.draw(states.new_roots), at),
            ]
        case 14 if state.active_root is not None and state.level >= commands.IssueHeldLeaves.level:
            leaves = states.issue(state, "web", "db", not_after=at + chance.randrange(1, states.DAY), at=at)
            return [
                states.held(leaves, *chance.choices(["", "host a at ::1", "token b on c"], k=chance.choice([1, 2, 2])))
            ]
        case 15 | 16:
            return [data.draw(states.commands)]
        case number:
            return [data.draw(states.fitting(state) if number % 2 else acl_states.fitting(state.acl, at, name))]


def _with_device(
    state: CAState, earlier: list[CAState], name: str, at: int, chance: random.Random
) -> list[list[commands.Command]]:
    """Return sequences that begin or end the use of a key in a device. Some take the key of a root or of the CSR."""
    fresh = KeyName("pkcs11", f"key {state.index}", made=chance.random() < 0.8)
    known = [each.key_name for each in (*state.roots, state.pending_key) if each and each.key_name]
    key = chance.choice([fresh, *chance.sample(known, min(1, len(known)))])
    key = msgspec.structs.replace(key, made=key.made and chance.random() < 0.9)
    wanted = msgspec.structs.replace(states.stored(), provider=key.provider, key_name=key)
    begin = (name, at, state.configuration_index, state.ca_epoch, wanted)
    active = state.active_root.id if state.active_root else RootID("")
    root = states.device_root(chance.choice([*states.ROOT_IDS, f"dd:{state.index}"]), key)
    activation = commands.ActivateRoot(name, at, state.ca_epoch, root, at)
    renewal = commands.SetOwnIntermediate(
        name, at, state.ca_epoch, active, ("a2V5",), "cc", at, chain=("a2V5",), sealed_key=None
    )
    csr = PendingKey(b"", chance.choice([b"key", name.encode()]), "pem", fresh)
    return [
        [commands.BeginChange(*begin), activation],
        [commands.BeginChange(*begin, distrusts=active), activation],
        [commands.BeginChange(*begin), commands.AbortChange(name, at, "no device", "", None)],
        [commands.BeginChange(*begin, renew=True), renewal],
        [commands.SetPendingKey(name, at, csr)],
        [commands.SetPendingKey(name, at, None)],
        states.restores(chance.choice(earlier[-10:]), request_id=name, at=at),
        _life_of_key(state, name, at, chance),
    ]


def _life_of_key(state: CAState, name: str, at: int, chance: random.Random) -> list[commands.Command]:
    """Make a key, adopt it for a second root, leave it and prune both roots. Then restore a backup from that time."""
    made, found, passed = KeyName("pkcs11", name, made=True), list[commands.Command](), [state]
    keys = made, KeyName("pkcs11", name), KeyName("pkcs11", f"after {name}", made=True)
    roots = [states.device_root(f"e{number}:{state.index}", key) for number, key in enumerate(keys)]

    def do(command: commands.Command) -> None:
        found.append(command)
        passed.append(apply(passed[-1], command)[0])

    for root in roots:
        last, wanted = passed[-1], msgspec.structs.replace(states.stored(), provider="pkcs11", key_name=root.key_name)
        do(commands.BeginChange(root.id, at, last.configuration_index, last.ca_epoch, wanted))
        do(commands.ActivateRoot(root.id, at, last.ca_epoch, root, at))
    for root in chance.sample(roots[:2], 2):
        do(commands.PruneRoots(at + 30 * states.DAY, passed[-1].ca_epoch, (root.id,)))
    return [*found, *states.restores(chance.choice(passed), request_id=name, at=at)]


def _endings(state: CAState, name: str, at: int) -> list[commands.Command]:
    """Return commands that remove a part of the state, which random values seldom name."""
    later, roots = at + 30 * states.DAY, [root.id for root in state.roots if not root.active]
    services = sorted({name for batch in unexpired(state.ledger, at) for name in batch.services})
    hosts = sorted(each.id for each in state.acl.hosts.values())
    named = {"all": [""], "service": services, "host": hosts, "token": sorted(state.acl.tokens)}
    return [
        commands.ExpireLeaves(later),
        commands.EndRevocation(at),
        *(
            commands.BeginRevocation(name, at, state.roots_index, Stolen(kind, ids[-1]), tuple(roots))
            for kind, ids in named.items()
            if ids
        ),
        commands.DropLinks(
            name, at, state.roots_index, tuple((r.id, pem) for r in state.roots for pem in r.intermediates)
        ),
        *(commands.EndCleanup(at, each.root_id, each.epoch, by) for each in state.cleanups for by in ("", name)),
        *(commands.PruneRoots(later, state.ca_epoch, (each,), by) for each in roots for by in ("", name)),
        *(commands.DistrustRoot(name, at, each) for each in roots),
        *(commands.DeleteBindingRule(name, at, each) for each in sorted(state.acl.binding_rules)),
    ]


@cache
def _drawn_runs(level: int) -> bytes:
    """Return new sequences, one in each line. ``level`` is the highest one of the imported code."""
    runs: list[str] = []
    missing = {each.__name__ for each in get_args(commands.Command) if each.level <= level} - {"RaiseLevel"}

    @settings(
        max_examples=RUNS,
        deadline=None,
        derandomize=True,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(st.sampled_from([states.initialized(), states.initialized(leaves_max=3), CAState()]), st.data())
    def run(first: CAState, data: st.DataObject) -> None:
        machine, earlier = CAStateMachine(first), [first]
        steps = [_step(machine, commands.RaiseLevel(states.NOW, level))] if level > 1 else []
        for _ in range(STEPS):
            steps += [_step(machine, each) for each in _some_commands(data, machine.state, earlier)]
            earlier.append(machine.state)
        new = missing.intersection(command.split('"')[1] for command, effect in steps if effect.startswith("applied"))
        missing.difference_update(new)
        if new or len(runs) < RUNS:
            runs.append(json.dumps([b"".join(codec.encode_state(first)).decode(), steps]))

    run()
    for number in range(_MORE_ROUNDS):  # chance may leave out a command
        if missing:
            seed(number)(run)()
    return "\n".join(runs).encode()


def record(level: int) -> None:
    """Write the files of ``level``, which is the highest one of the imported code."""
    (RECORDINGS / f"{level}.log.xz").write_bytes(lzma.compress(_drawn_runs(level)))
    (RECORDINGS / f"{level}.shapes").write_text(
        "".join(f"{each}\n" for each in sorted(shapes() - recorded_shapes(level - 1)))
    )


if __name__ == "__main__":
    if HIGHEST_LEVEL <= RELEASED:
        sys.exit(f"level {HIGHEST_LEVEL} is released, and its recording never changes")
    record(HIGHEST_LEVEL)
