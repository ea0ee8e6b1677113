"""Every recording is replayed or has a reason for its exclusion. The manual lists every deliberate difference."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest

from tests.contract.consul.differences import (
    COMMAND_DIFFERENCES,
    DIFFERENCES,
    FILE_DIFFERENCES,
    LOGIN_DIFFERENCES,
    Difference,
    difference,
)
from tests.contract.recordings import COMMANDS, FILES, OUT_OF_SCOPE, REQUESTS, RUNS, in_scope, out_of_scope
from tests.testkit.manual import section

MANUAL = section("reference/consul-compatibility.md#deliberate-differences")
STORED = {**REQUESTS, **FILES, **COMMANDS, **RUNS}
REPLAYED_RUNS = {
    "c01-blocking-wakeup-on-rotation",
    "c02-effective-key-spelling",
    "c03-chain-verification",
    "c04-roots-blocking-across-prune",
}
RECORDED = 389  # without one timeline of a failover, which the cluster tests measure


def test_every_recording_is_stored_once() -> None:
    assert len(STORED) == len(REQUESTS) + len(FILES) + len(COMMANDS) + len(RUNS) == RECORDED


def test_every_recording_is_replayed_or_has_a_reason() -> None:
    replayed = {*in_scope(REQUESTS), *in_scope(FILES), *in_scope(COMMANDS), *REPLAYED_RUNS}

    assert {name for name in STORED if out_of_scope(name) is None} == replayed
    assert set(RUNS) == REPLAYED_RUNS


@pytest.mark.parametrize("pattern", OUT_OF_SCOPE)
def test_every_reason_is_in_use(pattern: str) -> None:
    assert any(fnmatchcase(name, pattern) for name in STORED)


def test_every_difference_is_in_use() -> None:
    assert set(DIFFERENCES) <= {difference(name) for name in in_scope(REQUESTS)}
    assert set(FILE_DIFFERENCES) <= set(in_scope(FILES))
    assert set(COMMAND_DIFFERENCES) <= set(in_scope(COMMANDS))


@pytest.mark.parametrize("each", [*DIFFERENCES, *LOGIN_DIFFERENCES], ids=lambda each: each.recordings[0])
def test_the_manual_lists_every_difference(each: Difference) -> None:
    for reason in each.reason.split("; "):
        assert reason in MANUAL or reason[0].upper() + reason[1:] in MANUAL
