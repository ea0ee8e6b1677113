"""The part of a CA configuration that belongs to one provider."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar, Self

from msgspec import Struct

from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.level_numbers import FIRST_LEVEL


class ProviderSettings(Struct, frozen=True):
    """The settings and abilities of a provider. The authority asks these, never the provider's name.

    The defaults describe the built-in provider.
    """

    top_key: ClassVar[Keeper] = Keeper.STATE  # as in ``Custody``
    leaf_key: ClassVar[Keeper] = Keeper.STATE
    has_intermediate: ClassVar[bool] = False  # it signs leaves instead of the root, and is renewed
    level: ClassVar[int] = FIRST_LEVEL  # of the cluster; below it some server may not know the provider

    @property
    def root_setting(self) -> tuple[str, str]:
        """Key and value of the setting that names the root at the provider, for messages."""
        return "", ""

    @property
    def root_place(self) -> tuple[object, ...]:
        """The settings that find the root at the provider; the root stays while they do."""
        return ()

    @property
    def place(self) -> tuple[object, ...]:
        """The settings that find root and intermediate; stored credentials belong to them."""
        return self.root_place

    @property
    def paths(self) -> tuple[object, ...]:
        """``place`` without the address. Several addresses can lead to the same backend."""
        return self.place

    @property
    def values(self) -> Mapping[str, object]:
        """All settings by their keys; equal values mean the same."""
        return {}

    @property
    def secrets(self) -> Mapping[str, str]:
        """The values that are sealed, by the names that ``ConfigFormat.opened`` expects."""
        return {}

    @property
    def files(self) -> Mapping[str, str]:
        """The names of files below ``file_dir``, by their keys."""
        return {}

    def with_credentials_of(self, other: Self) -> Self | None:
        """Return these settings with the credentials of ``other``; None unless that is safe and changes something."""
        return None

    def at_address_of(self, other: Self) -> Self | None:
        """Return these paths with the address and the credentials of ``other``; None unless that is safe and another address."""
        return None

    @property
    def credential_files(self) -> frozenset[str]:
        """The names among ``files`` whose content is sent to the provider."""
        return frozenset()

    def would_leak(self, users: Sequence[Self]) -> bool:
        """Return whether these settings read a credential from a file whose first user names another address."""
        return False
