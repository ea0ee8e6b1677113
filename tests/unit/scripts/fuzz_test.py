"""The fuzz targets of ``scripts/fuzz`` work without atheris, and our parsers pass on their seeds."""

from __future__ import annotations

import pytest

from scripts.trials.parsers import TARGETS, checks


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("name", TARGETS)
def test_the_seeds_of_a_target_have_no_finding(name: str) -> None:
    target = checks.load(name)
    seeds = target.seeds()

    assert len(seeds) > 5
    for data in (b"", *seeds, *target.WORDS):
        checks.run(target, data)
