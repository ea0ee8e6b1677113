"""The values beside the sentences about health: those of a problem, and the kinds of things that expire."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class Details(NamedTuple):
    """Values that the reason of a problem names. Whoever may read the reason may read them, too."""

    subject: str = ""  # the ID of a root or a cleanup, or the server whose trial has failed
    command: str = ""  # only if it is the whole repair


class Advice(NamedTuple):
    """A warning in the two parts that a finding shows."""

    problem: str
    remedy: str

    @property
    def text(self) -> str:
        """The warning as one sentence."""
        return f"{self.problem}; {self.remedy}"


class ExpiryKind(StrEnum):
    """What expires."""

    ROOT = "Root"
    FORMER_ROOT = "FormerRoot"
    CROSS_SIGNED = "CrossSigned"
    INTERMEDIATE = "Intermediate"
    HTTPS = "HTTPSCertificate"
    TOKEN = "ProviderToken"  # noqa: S105 - a kind, not a secret
