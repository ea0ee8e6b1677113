"""The base class of everything that is replicated or stored.

Each shape is declared once, as a frozen ``msgspec.Struct``. ``state.machine.codec`` derives its bytes and their validation.
"""

from __future__ import annotations

from msgspec import Struct


class Value(Struct, frozen=True, forbid_unknown_fields=True):
    """An immutable value. Decoding refuses unknown members, so that a renamed one is never lost without a word."""
