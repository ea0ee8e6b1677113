"""The scope of a setting of a server. Each setting has one, so that no election changes what the cluster does."""

from __future__ import annotations

from collections.abc import Iterable

from caserver.common.text.setting import Setting


class Local(Setting, frozen=True):
    """A setting that concerns only its server: the machine, the listeners, and the clients of these."""


class Stored(Setting, frozen=True):
    """A fact that the cluster stores or enforces. A file gives its first value, and a later difference cannot change it."""


class Shared(Setting, frozen=True):
    """A fact of the cluster that each server takes from its own file. It needs a row in ``comparisons``."""

    spelling_of: str = ""  # the key of the setting that has the row


def shared_keys(settings: Iterable[Setting]) -> frozenset[str]:
    """Return the keys that servers must compare; TypeError for a setting without a scope."""
    keys = set()
    for each in settings:
        if not isinstance(each, Local | Stored | Shared):
            raise TypeError(f"declare the setting {each.key} as Local, Stored or Shared")
        if isinstance(each, Shared):
            keys.add(each.spelling_of or each.key)
    return frozenset(keys)
