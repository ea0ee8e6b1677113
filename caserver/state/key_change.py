"""Checks for a change of the cluster secret: which keys are in use, and which can be removed.

To change the secret: list [old, new] on every server, then [new, old] on every server. The leader then reseals the state
and every server compacts its log. Then list [new].
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from caserver.internode.keyring import sealed_key_id
from caserver.raft.ports import KeyReport, Leadership
from caserver.state.model import CAState
from caserver.state.sealing import sealed_values


class KeyVerdict(Struct, frozen=True):
    """One key and its uses."""

    key_id: str
    seals: tuple[str, ...]  # names as in ``state.sealing``
    needed: tuple[str, ...]  # reasons why it must stay; empty: it can be removed


class KeyringStatus(Struct, frozen=True):
    """All servers with their reports (None: not received), and all keys that are held or needed."""

    nodes: Mapping[str, KeyReport | None]
    keys: tuple[KeyVerdict, ...]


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
    keys = dict.fromkeys([*mentioned, *sealed])
    return KeyringStatus(
        nodes=nodes,
        keys=tuple(KeyVerdict(key, tuple(sealed.get(key, ())), _needed(key, sealed, nodes)) for key in keys),
    )


def steps_for_clients(state: CAState, since: float) -> tuple[str, ...]:
    """Return the steps that keep clients connected while the CA of HTTPS changes with the secret.

    ``since`` is the start of this server, in epoch seconds. A host learns the present CAs before it logs in.
    """
    joined = [each for each in state.acl.hosts.values() if each.expires_at is None]
    silent = sum(each.proved_at <= since for each in joined)
    files = (
        "Replace every copy of the HTTPS CA now, and again after the removal: caserver operator keyring https-ca -out=FILE. "
        "Copies are in admin.env (CONSUL_CACERT), in ca_file of workload agents and Python programs, and in Prometheus, "
        "proxies and browsers."
    )
    hosts = (
        f"Hosts that have not logged in since this server started, and may lack the new CA: {silent} of {len(joined)}."
    )
    if silent:
        hosts += (
            " Wait with the removal: running hosts log in every half hour, see caserver acl host list. "
            "A host that stays off until the removal needs a new join string."
        )
    return files, hosts


def _needed(key: str, sealed: Mapping[str, list[str]], nodes: Mapping[str, KeyReport | None]) -> tuple[str, ...]:
    found = []
    if key in sealed:
        found.append(f"it seals {len(sealed[key])} stored secrets")
    for name, report in nodes.items():
        if report is None:
            found.append(f"{name} has not announced its keys")
        elif report.held[0] == key:
            found.append(f"{name} seals and issues with it")
        elif key in report.stored:
            found.append(f"{name} has it in its journal or snapshot")
    return tuple(found)
