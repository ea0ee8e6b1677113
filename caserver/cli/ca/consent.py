"""The trial of a change to ML-DSA: the notice while it runs, and the flags that let the change go on in spite of it."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from caserver.cli.frame.flags import Flag, Kind, Parsed, Takes
from caserver.cli.printers import progress
from caserver.pki.post_quantum.parameters import MLDSA

_NAMES_MLDSA = re.compile(rf'["=]{MLDSA}\b')
TRIAL_TIMEOUT = (
    150  # seconds; a new leader begins the trial again, so the usual 60 s could end before the change is made
)
_REFUSAL = Flag(
    "allow-refusal",
    "Change to ML-DSA although these services have refused the trial, and will break. Separate them with commas.",
    Takes.VALUES,
    "services",
    kind=Kind.TEXT,
)
_UNCHECKED = Flag(
    "allow-unchecked", "Change to ML-DSA although the trial could not check some services.", Takes.NOTHING
)
CONSENT = _REFUSAL, _UNCHECKED


def consent_query(parsed: Parsed) -> dict[str, str]:
    """Return the parameters for these flags. Write a comma within a name as %2C."""
    names = ",".join(parsed.texts(_REFUSAL.name))
    return ({_REFUSAL.name: names} if names else {}) | (
        {_UNCHECKED.name: "true"} if parsed.switch(_UNCHECKED.name) else {}
    )


class Waiting:
    """The wait for a request that may run a trial."""

    def __init__(self, parsed: Parsed, values: str = "") -> None:
        """``values`` are the settings of the request, as any text."""
        self._may_try = bool(_NAMES_MLDSA.search(values) or consent_query(parsed))
        self.read_timeout = TRIAL_TIMEOUT if self._may_try else 0  # for ``API``

    @contextmanager
    def notice(self) -> Iterator[None]:
        """Tell a user at a terminal why the request takes long. The notice is erased afterwards."""
        with progress.shown_on(sys.stderr):
            if self._may_try:
                progress.update(
                    "Waiting for the trial of ML-DSA chains, which takes up to 45 s; Ctrl-C cancels the change ...",
                    line="",
                )
            yield
