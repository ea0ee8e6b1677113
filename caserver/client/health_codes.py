"""The codes of ``/v1/status/ready``, for programs that read that route."""

from __future__ import annotations

from typing import NamedTuple

from caserver.health.codes import usual_remedy
from caserver.health.ready_codes import READY_CODES


class Code(NamedTuple):
    """One problem that a server can report."""

    meaning: str
    remedy: str


CODES = {name: Code(row.meaning, str(usual_remedy(name))) for name, row in READY_CODES.items()}
