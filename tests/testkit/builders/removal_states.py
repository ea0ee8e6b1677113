"""States with hosts and former roots, at the levels that remember removals."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.server.state.stored.commands import RaiseLevel, SetHost
from caserver.server.state.stored.login import Host
from tests.testkit.builders.states import NOW, ROOT_IDS, applied, initialized, rotated

A, B, C = ROOT_IDS[:3]


def host(host_id, **members):
    return replace(Host(host_id, "", ("web",), host_id.encode(), NOW, None), **members)


def rotated_with(*hosts):
    state = applied(rotated(at_level_3(), B), *(SetHost(each.id, NOW, each, b"", 0) for each in hosts))
    assert len(state.acl.hosts) == len(hosts)
    return state


def at_level_2(**options):
    return applied(initialized(**options), RaiseLevel(NOW, 2))


def at_level_3():
    return applied(at_level_2(), RaiseLevel(NOW, 3))
