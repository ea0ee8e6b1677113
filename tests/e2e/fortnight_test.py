"""The short form of ``scripts/fortnight``."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.testkit.trials.fortnight.site import Site, missing
from tests.testkit.trials.fortnight.trial import SHORT, Trial

pytestmark = pytest.mark.story


@pytest.mark.skipif(bool(missing()), reason=f"needs {', '.join(missing())}")
def test_real_programs_live_through_a_rotation_two_weeks_and_a_withdrawal() -> None:
    with ExitStack() as stack:
        Trial(Site(stack, members=SHORT.members, release={}, exec_roots=True), SHORT).run()
