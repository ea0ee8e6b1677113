"""The seeds of random tests. They are fixed, unless ``scripts/test`` gets ``--random-seeds`` or ``--seed=N``."""

import os

OFFSET = int(os.environ.get("TEST_SEED", "0"))


def seeded(number: int) -> int:
    """Return the seed of this run for a test whose fixed seed is ``number``."""
    return number + OFFSET
