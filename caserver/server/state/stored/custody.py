"""The custody of an issuer's keys, for stored roots and configurations alike."""

from __future__ import annotations

from enum import Enum, auto

from msgspec import Struct


class Keeper(Enum):
    """The place of one CA key."""

    STATE = auto()  # sealed in the replicated state
    DEVICE = auto()  # outside of the servers; the state has its name, and the leader decides what it signs
    PROVIDER = auto()  # the provider has it, and decides what it signs
    NOBODY = auto()  # it was erased, or stayed with Consul


_CONTROLLED = (Keeper.STATE, Keeper.DEVICE)


class Custody(Struct, frozen=True):
    """The keepers of the two keys of an issuer. Without an intermediate of the provider, they are the same key."""

    top_key: Keeper  # cross-signs: that of the root, or of the intermediate below an external root
    leaf_key: Keeper  # signs leaves
    own: bool  # an operator gave the certificate or the key, and replaces them

    @property
    def signs_here(self) -> bool:
        """Whether the leader builds leaves. Otherwise the provider signs CSRs, and chooses serial numbers and validity."""
        return self.leaf_key in _CONTROLLED

    @property
    def has_top_key(self) -> bool:
        """Whether the cluster controls the top key, so that ``undo`` can return to it."""
        return self.top_key in _CONTROLLED

    @property
    def is_in_device(self) -> bool:
        """Whether every server needs its device to sign."""
        return self.top_key is Keeper.DEVICE

    @property
    def key_setting(self) -> str:
        """The key of ``Config`` with which an operator gives the top key."""
        return "KeyLabel" if self.is_in_device else "PrivateKey"

    @property
    def is_at_provider(self) -> bool:
        """Whether the provider has the root, whatever the cluster does."""
        return self.top_key is Keeper.PROVIDER

    @property
    def is_generated(self) -> bool:
        """Whether the cluster has made key and root, so that nobody else knows them."""
        return not (self.own or self.is_at_provider)

    @property
    def is_replaceable(self) -> bool:
        """Whether the leader may replace the root by itself."""
        return self.has_top_key and not self.own
