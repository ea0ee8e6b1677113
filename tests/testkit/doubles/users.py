"""A second user for tests that run without root."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

SOMEBODY_ELSE = os.geteuid() + 1


@contextmanager
def believing_to_be(user: int = SOMEBODY_ELSE) -> Iterator[None]:
    """Let this process take itself for ``user``. The kernel still names the real one for its files and connections."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("getuid", "geteuid"):
            patch.setattr(os, name, lambda: user)
        yield
