"""A shared reply and its encoding never reach a request that needs another one."""

from __future__ import annotations

from itertools import product
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caserver.server.api.call import Body, Reply, SharedReplies
from caserver.server.api.http.incoming import Request
from caserver.server.api.http.origin import Restrictions
from caserver.server.api.serving.responses import Encoder, Kind
from tests.testkit.doubles.fakes import ManualClock

REPLY = Reply(Body(b"roots"), is_shared=True)


def build(node, state, key):
    return Reply(Body(repr((state, node.log.leadership, node.settings(), key)).encode()))


@pytest.mark.parametrize("changed", range(4), ids=["state", "leadership", "settings", "key"])
def test_a_reply_is_shared_until_one_of_its_sources_changes(changed):
    replies, sources = SharedReplies(), ["old"] * 4

    def get():
        state, leadership, settings, key = sources
        node = SimpleNamespace(log=SimpleNamespace(leadership=leadership), settings=lambda: settings)
        return replies.get(node, state, key, build)

    assert get() is get()
    sources[changed] = "new"
    assert get().body.plain == repr(tuple(sources)).encode()


def test_a_shared_reply_is_encoded_like_any_other():
    clock = ManualClock()
    encoder = Encoder(clock, Restrictions(headers=(("x-own", "1"),)))
    codings = [{}, {"accept-encoding": "gzip"}, {"accept-encoding": "gzip;q=0"}, {"accept-encoding": "br, gzip"}]
    seen = set()
    for _ in range(2):
        for method, version, headers, kind, is_last in product(("GET", "HEAD"), ("1.1", "1.0"), codings, Kind, (0, 1)):
            request = Request(method, "/", version, headers)
            shared = encoder.encode(request, REPLY, kind, is_last=is_last)
            assert shared == encoder.encode(request, replace(REPLY, is_shared=False), kind, is_last=is_last)
            seen.add(shared)
        clock.jump(1.0)

    assert len(seen) == 2 * 2 * 2 * 5 * 2  # an unrouted answer is never compressed
