"""Checks for a change of the cluster secret: which keys are in use, which step is safe, and which is next.

To change the secret: list [old, new] on every server, then [new, old] on every server. The leader then reseals the state
and every server compacts its log. Then list [new].
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.remedies import run
from caserver.server.raft.ports import KeyReport, Leadership
from caserver.server.state.machine.sealing import keys_in_state, sealed_values
from caserver.server.state.stored.login import HOST_METHOD, Host
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.stored.sealed import sealed_key_id
from caserver.server.state.views.hosts import machine_methods


class KeyVerdict(Struct, frozen=True):
    """One key and its uses."""

    key_id: str
    seals: tuple[str, ...]  # names as in ``state.machine.members``
    needed: tuple[str, ...]  # reasons why it must stay; empty: it can be removed


class KeyringStatus(Struct, frozen=True):
    """All servers with their reports (None: not received), and all keys that are held or needed."""

    nodes: Mapping[str, KeyReport | None]
    keys: tuple[KeyVerdict, ...]


class KeyHistory(Struct, frozen=True):
    """What one server remembers of its cluster secrets."""

    held: tuple[str, ...] = ()  # in force, current first
    since: int = 0  # when it got the latest of them
    former: tuple[str, ...] = ()  # keys that have sealed, and were replaced
    older_roots: tuple[str, ...] = ()  # IDs of the roots that existed while a former key was in use

    def after(self, held: tuple[str, ...], state: CAState, now: int, *, on_disk: Sequence[str] = ()) -> KeyHistory:
        """Return the history of a server that starts or reloads with these keys.

        ``on_disk`` are the keys in its log. They count while the state is empty, as after a stop in the first second.
        """
        sealing = keys_in_state(state) or set(on_disk)
        replaced = set(self.held[:1] or sealing) - {held[0]}
        if held[0] in self.former and sealing == {held[0]}:
            replaced = set()  # a step back from a key that never sealed the state
        has_ended = any(key in self.former and key not in held for key in self.held)  # other servers used it for longer
        return KeyHistory(
            held,
            since=self.since if set(held) <= set(self.held) else now,
            former=tuple(sorted({*self.former, *replaced} - {held[0]})),
            older_roots=tuple(root.id for root in state.roots) if replaced or has_ended else self.older_roots,
        )

    def exposed(self, state: CAState) -> list[CARoot]:
        """Return the listed roots that a former secret may sign with. It opens no key in a device."""
        return [root for root in state.roots if root.id in self.older_roots and not root.custody.is_in_device]

    def is_new(self, key: str) -> bool:
        """Whether a key has never sealed here."""
        return key not in (*self.held[:1], *self.former)


def reports(leadership: Leadership) -> dict[str, KeyReport | None]:
    """Return the latest key report of each server, sorted by name."""
    return {name: leadership.keys.get(name) for name in sorted({*leadership.peers, leadership.node})}


def resealing_obstacle(leadership: Leadership, current: str) -> str | None:
    """Return why the state cannot be resealed with ``current`` yet, or None. Every server must seal with it first."""
    for name, report in reports(leadership).items():
        if name == leadership.node:
            continue
        if report is None:
            return f"{name} has not announced its keys (is it up?)"
        if current not in report.held:
            return f"{name} does not hold key {current}: list it there first"
        if report.held[0] != current:
            return f"{name} still seals with key {report.held[0]}: list key {current} first there too"
    return None


def keyring_status(state: CAState, leadership: Leadership) -> KeyringStatus:
    """Return all keys, and which of them can be removed from the configuration."""
    nodes = reports(leadership)
    sealed: dict[str, list[str]] = {}
    for name, value in sorted(sealed_values(state).items()):
        sealed.setdefault(sealed_key_id(value), []).append(name)
    mentioned = [key for report in nodes.values() if report is not None for key in (*report.held, *report.stored)]
    in_state = keys_in_state(state)  # the reports lag behind the state by a second
    verdicts = (
        KeyVerdict(key, tuple(sealed.get(key, ())), _needed(key, sealed, in_state, nodes))
        for key in dict.fromkeys([*mentioned, *sealed])
    )
    return KeyringStatus(nodes=nodes, keys=tuple(verdicts))


def change_fault(state: CAState, leadership: Leadership, held: Sequence[str], wanted: Sequence[str]) -> str:
    """Return why this server cannot go from the keys ``held`` to the keys ``wanted`` now; empty if it can."""
    nodes = reports(leadership)
    own = nodes.pop(leadership.node)
    stored = keys_in_state(state).union(own.stored if own else ())
    for key in (each for each in held if each not in wanted):
        users = [name for name, report in nodes.items() if report is not None and report.held[0] == key]
        if key == held[0] or users:
            user = "this server" if key == held[0] else users[0]
            return f"key {key} is missing, but {user} still seals with it; put that secret back"
        if key in stored:
            return f"key {key} is missing, but the data of this server is still sealed with it; put that secret back"
    if wanted[0] != held[0] and (lacking := _without(wanted[0], nodes)):
        return f"key {wanted[0]} must not be first until every server holds it; {lacking}"
    return ""


def next_step(status: KeyringStatus, history: KeyHistory, hosts: int = 0, partners: Sequence[str] = ()) -> Note:
    """Return what an operator does next in a change; empty if none is under way.

    ``hosts`` and ``partners`` may lack the new CA of HTTPS.
    """
    held = {name: report.held for name, report in status.nodes.items() if report is not None}
    keys = list(dict.fromkeys(key for each in held.values() for key in each))
    if len(keys) <= 1:
        return NO_NOTE
    target = _target_key(keys, history)
    # No server may seal with the new key before every server can open its values.
    if lacking := _without(target, status.nodes):
        # Once a server seals with the key, a silent one must not send the operator back to round 1.
        is_later = all(target in each for each in held.values()) and any(each[0] == target for each in held.values())
        if is_later:
            return Note(NoteCode.COMPLETE_NEW_SECRET, f"To continue, {lacking}.", key=target)
        return Note(NoteCode.ADD_NEW_SECRET, f"Round 1 of 3: {lacking}.", key=target)
    return _second_round(target, held) or _resealing_wait(target, status) or _third_round(target, held, hosts, partners)


def _target_key(keys: Sequence[str], history: KeyHistory) -> str:
    """Return the key that the change leads to: a key that has never sealed here, or otherwise the current key."""
    new = (key for key in keys if history.is_new(key))
    return next(new, (*history.held, *keys)[0])


def _second_round(target: str, held: Mapping[str, tuple[str, ...]]) -> Note:
    """Return the step that makes every server seal with the new key; empty if all do."""
    behind = [name for name, keys in held.items() if keys[0] != target]
    if not behind:
        return NO_NOTE
    # If no server seals with the key, it may also be a former key that this server does not remember.
    doubt = " If it is a former secret, remove it instead." if len(behind) == len(held) else ""
    return Note(
        NoteCode.USE_NEW_SECRET,
        f"Round 2 of 3: give clients both CAs of HTTPS. Then move the secret of key {target} to the first line on "
        f"{', '.join(behind)}, and reload.{doubt}",
        key=target,
        servers=behind,
    )


def _resealing_wait(target: str, status: KeyringStatus) -> Note:
    """Return why a former key must stay; empty if none must. Without the key, a server could not read its own data."""
    for key in status.keys:
        if key.key_id != target and key.needed:
            return Note(
                NoteCode.WAIT_FOR_RESEALING,
                f"Wait a few seconds: key {key.key_id} is still needed, because {key.needed[0]}.",
                key=key.key_id,
            )
    return NO_NOTE


def _third_round(target: str, held: Mapping[str, tuple[str, ...]], hosts: int, partners: Sequence[str]) -> Note:
    """Return the step that removes the former keys. It cuts off hosts and partners that lack the new CA of HTTPS."""
    awaited = []
    if hosts:
        awaited.append(f"the hosts that may lack the new CA of HTTPS ({hosts})")
    if partners:
        awaited.append(f"the partners {', '.join(partners)} to confirm the new secret")
    wait = f"wait for {', and for '.join(awaited)}. Then " if awaited else ""
    names = [name for name, keys in held.items() if len(keys) > 1]
    former = sorted({key for keys in held.values() for key in keys} - {target})
    return Note(
        NoteCode.REMOVE_FORMER_SECRETS,
        f"Round 3 of 3: {wait}copy the secret of key {', '.join(former)} to a file in your safe place, because older backups "
        f"need it. Then keep only the secret of key {target} on {', '.join(names)}, and reload.",
        key=target,
        servers=names,
        hosts=hosts,
        partners=list(partners),
    )


def hosts_behind(state: CAState, since: int) -> list[Host]:
    """Return the joined hosts without a login since this time. A host learns the present CAs of HTTPS before it logs in."""
    acl = state.acl

    def logged_in(host: Host) -> int:
        # A token has the time of the leader, but expires. A proof has the time of the host.
        tokens = acl.tokens_in(acl.group(HOST_METHOD, host.id))
        return max((each.created_at for each in tokens), default=host.proved_at)

    behind = (each for each in acl.hosts.values() if each.is_present and logged_in(each) < since)
    return sorted(behind, key=lambda each: each.id)


def steps_for_clients(state: CAState, behind: int) -> tuple[Note, ...]:
    """Return the steps that keep clients connected while the CA of HTTPS changes; ``behind`` counts ``hosts_behind``."""
    joined = sum(each.is_present for each in state.acl.hosts.values())
    files = Note(
        NoteCode.REPLACE_HTTPS_CA,
        "Replace every copy of the HTTPS CA now, and again after the removal; `caserver cluster https-ca -out` writes one. "
        "Copies are in admin.env (CONSUL_CACERT), in ca_file of workload agents and Python programs, and in Prometheus, "
        "proxies and browsers.",
    )
    hosts = f"Hosts that have not logged in since this server got the new secret, and may lack the new CA: {behind} of {joined}."
    if behind:
        hosts += (
            " Wait with the removal: running hosts log in after round 2, at the latest within half an hour. "
            "A host that stays off until the removal needs a new join string."
        )
    machines = (
        Note(
            NoteCode.REPLACE_MACHINE_STRING,
            "Before the removal, give a new machine string to future machines, and to those that have shut down, because they "
            "know only the former CA",
            method=each,
        ).with_remedy(run("invite", f"-method={each}", to="get it"))
        for each in machine_methods(state)
    )
    return files, Note(NoteCode.WAIT_FOR_HOSTS, hosts, behind=behind, joined=joined), *machines


def _without(key: str, nodes: Mapping[str, KeyReport | None]) -> str:
    """Return which servers are not known to hold a key, and the remedy; empty if all hold it."""
    if lacking := [name for name, report in nodes.items() if report is not None and key not in report.held]:
        return f"add the secret of key {key} as the last line on {', '.join(lacking)}, or move it there if it is listed already, and reload there"
    silent = [name for name, report in nodes.items() if report is None]
    return f"start or remove {', '.join(silent)}, whose keys are unknown" if silent else ""


def _needed(
    key: str, sealed: Mapping[str, list[str]], in_state: frozenset[str], nodes: Mapping[str, KeyReport | None]
) -> tuple[str, ...]:
    found = []
    if key in sealed:
        found.append(f"it seals {len(sealed[key])} stored secrets")
    elif key in in_state:
        found.append("a restore in progress uses it")
    for name, report in nodes.items():
        if report is None:
            found.append(f"{name} has not announced its keys")
        elif report.held[0] == key:
            found.append(f"{name} seals and issues with it")
        elif key in report.stored:
            found.append(f"{name} has it in its journal or snapshot")
    return tuple(found)
