"""Replays commands of release 8dec811 with ``apply``, and corrects each difference that decides about later commands.

A command is ``[operation, 1, members]`` in JSON. Every command must lead to its former index, because later ones expect it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any

from msgspec import convert
from msgspec.structs import fields, replace

from caserver.server.imports.first_release.states import leaf, read_state, root
from caserver.server.state.machine.apply import apply
from caserver.server.state.stored import commands
from caserver.server.state.stored.model import CAState, Restoring
from caserver.server.state.stored.results import Refused

_COMMANDS: dict[str, type[commands.Command]] = {
    "bootstrap": commands.Initialize,
    "begin_change": commands.BeginChange,
    "set_configuration": commands.SetConfiguration,
    "set_intermediate": commands.SetIntermediate,
    "abort_change": commands.AbortChange,
    "provider_retired": commands.EndCleanup,
    "prune_roots": commands.PruneRoots,
    "expire_leaves": commands.ExpireLeaves,
    "restore_abort": commands.RestoreAbort,
    "acl_initialize": commands.ACLInitialize,
    "acl_bootstrap": commands.ACLBootstrap,
    "set_token": commands.SetToken,
    "delete_token": commands.DeleteToken,
    "set_policy": commands.SetPolicy,
    "delete_policy": commands.DeletePolicy,
}


def replay(snapshot: bytes | None, log: Iterable[bytes]) -> CAState:
    """Return the state after the commands in ``log``. An unfinished restore is dropped: its sender has stopped."""
    state = CAState() if snapshot is None else replace(read_state(snapshot), restoring=_restoring(snapshot))
    for command in log:
        operation, _, body = json.loads(command)
        step = _STEPS.get(operation)
        state = step(state, body) if step else _apply(state, _COMMANDS[operation], body)
    return replace(state, restoring=None, leaves_index=state.index)


def _apply(state: CAState, kind: type[commands.Command], body: dict[str, Any]) -> CAState:
    given = body | {"mode": None, "cleanup_not_before": body.get("retire_not_before")}
    members = {each.name: convert(given[each.name], each.type) for each in fields(kind) if each.name in given}
    return apply(state, kind(**members))[0]


def _activate_root(state: CAState, body: dict[str, Any]) -> CAState:
    new = root(body["root"])
    own = state.change is not None and "PrivateKey" in dict(state.change.configuration.secrets)
    new = replace(new, own=own, sealed_key=new.sealed_key or (state.root(new.id) or new).sealed_key)
    return _apply(state, commands.ActivateRoot, body | {"root": new})


def _issue_leaves(state: CAState, body: list[Any]) -> CAState:
    at, root_id, epoch, orders = body
    after = state
    for _, service, serial, starts, ends in orders:
        command = commands.IssueLeaves(at, epoch, leaf(root_id, service, serial, at + starts, at + ends))
        after, result = apply(replace(after, index=state.index), command)  # all leaves share one index
        if isinstance(result, Refused):
            return state
    return after


def _record_serials(state: CAState, body: dict[str, Any]) -> CAState:
    serials = [((hour, number, 0), int(serial, 16)) for hour, number, serial in body["serials"]]
    return _apply(state, commands.RecordSerials, body | {"serials": serials})


def _reseal(state: CAState, body: dict[str, Any]) -> CAState:
    named = [(name.replace("retiring/", "cleanup/"), value) for name, value in body["values"]]
    values = [each for each in named if not each[0].startswith("history/")]
    if named and not values and body["expect_index"] == state.roots_index:
        return replace(state, index=state.next_index)
    return _apply(state, commands.Reseal, body | {"values": values})


# ``apply`` cannot read the pieces of a restore. They gather in ``Restoring.tail`` and are converted at the commit.


def _restoring(snapshot: bytes) -> Restoring | None:
    _, mark, rest = snapshot.decode().partition('\n["restoring",')
    if not mark:
        return None
    line, *ledger, _ = (mark + rest).strip().split("\n")
    members, read, leaves_max = json.loads(line)[1]
    lines = [f'["caserver-state",1,{leaves_max}]', read["head"]][: read["lines"]]
    if read["head"]:
        lines += [*read["acl"], *ledger]
    return convert(members | {"tail": "\n".join([*lines, members["tail"]]), "state": {}}, Restoring)


def _restore_chunk(state: CAState, body: dict[str, Any]) -> CAState:
    held = state.restoring
    before = replace(state, restoring=held and replace(held, tail=""))
    after = _apply(before, commands.RestoreChunk, body | {"piece": ""})
    if after is before or after.restoring is None:
        return state
    earlier = held.tail if held and body["number"] else ""
    return replace(after, restoring=replace(after.restoring, tail=earlier + body["piece"]))


def _restore_commit(state: CAState, body: dict[str, Any]) -> CAState:
    held = state.restoring
    if held is None or (held.request_id, held.pieces) != (body["request_id"], body["pieces"]):
        return state
    restored = read_state(held.tail.encode())
    before = replace(state, restoring=replace(held, tail="", digest=body["digest"], state=restored))
    after = _apply(before, commands.RestoreCommit, body)
    bootstrap_index = restored.acl.bootstrap_index or state.acl.bootstrap_index  # a later bootstrap names it
    return state if after is before else replace(after, acl=replace(after.acl, bootstrap_index=bootstrap_index))


_STEPS: dict[str, Callable[[CAState, Any], CAState]] = {
    "activate_root": _activate_root,
    "issue_leaves": _issue_leaves,
    "record_serials": _record_serials,
    "reseal": _reseal,
    "restore_chunk": _restore_chunk,
    "restore_commit": _restore_commit,
}
