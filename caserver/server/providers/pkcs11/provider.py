"""Creates roots and signs with a key in the device.

Step 9 of a leaf: sign the leaves.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import Any

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_der_public_key
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note, distinct
from caserver.common.text.fields import Fault
from caserver.errors import InvalidConfig, ProviderRefused
from caserver.pki.given_chain import read_chain
from caserver.pki.keys import public_key_fault
from caserver.server.ca_settings.config_reader import quoted
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.builtin.provider import BuiltinProvider
from caserver.server.providers.pkcs11.device import NO_DEVICE, SET_UP, Device
from caserver.server.providers.ports import Inspection, OpenKey, Prepared
from caserver.server.state.views.held_keys import key_of


class DeviceProvider(BuiltinProvider):
    """The built-in provider, with the keys of a device."""

    def __init__(self, device: Device, configuration: CAConfiguration, **others: Any) -> None:
        super().__init__(configuration, **others)
        self._device = device
        self._warnings: tuple[Note, ...] = ()

    async def inspect(self) -> Inspection:
        """Check the device, and the operator's key and root if the configuration names them."""
        if not self._device.is_set_up:
            leader = f"the leader {self._device.server}".rstrip()
            raise InvalidConfig(f"Provider: {leader} cannot use pkcs11: {NO_DEVICE}; {SET_UP}. Do so on every server")
        name, root = self._configuration.key_name, self._root
        if not self._configuration.custody.own:
            await self._device.check(*((name.label, key_of(root.pem)) if name and root else ("", b"")))
        found = await super().inspect()
        return replace(found, warnings=(*found.warnings, *self._warnings))

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        """Return the root, with the warnings about a new key."""
        prepared = await super().prepare(now=now, epoch=epoch)
        return replace(prepared, warnings=distinct((*prepared.warnings, *self._warnings)))

    async def _given_key(self) -> OpenKey | None:
        name = self._configuration.key_name
        if name is None or not self._configuration.custody.own:
            return None
        certified = _keys_in(self._configuration.root_cert or "")
        found = await self._device.find(name.label, certified)
        if not found:
            raise _refusal(name.label, *_why_missing(await self._device.id_owners(name.label)))
        usable = {each.public_key: each for each in found if each.public_key}
        fitting = [each for each in usable.values() if each.public_key in certified or not certified]
        if len(fitting) != 1:
            raise _refusal(name.label, *_why_not(len(usable), len(fitting)))
        if problem := public_key_fault(load_der_public_key(fitting[0].public_key)):
            raise _refusal(name.label, f"is refused: {problem}", "use a key of P-256 or RSA-2048 or better")
        if fitting[0].may_leave:
            self._warnings = (
                Note(
                    NoteCode.KEY_EXPORTABLE,
                    f"the token allows the export of the key {name.label}, so its PIN is enough to steal it",
                    label=name.label,
                ),
            )
        return self._device.key(name.label, fitting[0].public_key)

    async def _new_key(self, key_type: str, bits: int) -> OpenKey:
        if self._configuration.key_name is None:
            raise ProviderRefused("the change has no name for the new key")
        key = await self._device.create(self._configuration.key_name, key_type, bits)
        self._warnings = key.warnings
        return key


def _keys_in(root_cert: str) -> list[bytes]:
    """Return the public keys of RootCert. The checks of the root report one that is unreadable."""
    with suppress(ValueError, UnsupportedAlgorithm):
        return [key_of(each) for each in read_chain(root_cert)]
    return []


def _why_missing(id_owners: tuple[str, ...]) -> tuple[str, str]:
    if not id_owners:
        return "names no private key in the token", "list the labels with `pkcs11-tool --login --list-objects`"
    if label := max(id_owners):
        return "is the ID of a key, not its label", f"give the label {quoted(label)}"
    return "is the ID of a key without a label", (
        "caserver finds keys only by label, so set one with the vendor's tool or with "
        "`p11tool --provider=MODULE --login --set-label=LABEL URL`; its option --list-privkeys shows the URL"
    )


def _why_not(usable: int, fitting: int) -> tuple[str, str]:
    if not usable:
        remedy = "use an EC or RSA key that may sign, and give its certificate as RootCert"
        return "names a key that cannot sign, or whose public key is unknown", remedy
    if not fitting:
        return "names a key that does not belong to RootCert", "give both for the same key"
    return f"names {fitting} keys", "give the key a label of its own"


def _refusal(label: str, problem: str, remedy: str) -> InvalidConfig:
    return InvalidConfig(str(Fault("KeyLabel", f"{quoted(label)} {problem}", remedy)))
