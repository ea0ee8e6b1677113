"""Bugs that the simulator of a mesh with ML-DSA must find."""

from __future__ import annotations

from types import SimpleNamespace

from caserver.client.feed import Feed
from tests.sim.mesh.world import Parts


def _impatient(program):
    def shake(*args, **_options):
        return program.shake(*args, waits=False)

    return SimpleNamespace(shake=shake, is_shared=program.is_shared, http_status=lambda *_: None)


def _always_classical(servers, services, **options):
    return Feed(servers, services, **options | {"classical": services})


PLANTED = {
    "a trial does not wait for the refusal": Parts(probe=_impatient),
    "agents ignore the granted key type": Parts(feed=_always_classical),
}
