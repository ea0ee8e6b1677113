"""Reads the configuration of the provider ``pkcs11``, and builds it.

The replicated configuration names only a key. Module, token and PIN are settings of each server, because a module is code.
"""

from __future__ import annotations

from collections.abc import Mapping

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.text.fields import Fields
from caserver.common.text.setting import keys_of
from caserver.pki.operator_root import WITHOUT_URI
from caserver.server.ca_settings.config_reader import ConfigReader
from caserver.server.ca_settings.configuration import CAConfiguration, Reading, same_pem
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.config.device_settings import is_uri
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.builtin.factory import read_root_cert
from caserver.server.providers.builtin.provider import Root
from caserver.server.providers.known_keys import PKCS11_SETTINGS
from caserver.server.providers.pkcs11.device import Device, Module
from caserver.server.providers.pkcs11.labels import is_trial_label
from caserver.server.providers.pkcs11.provider import DeviceProvider
from caserver.server.providers.ports import Provider, ProviderFactory, SharedDevice
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.model import CARoot, KeyName
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage

LABEL_MAX = 128  # characters
_OF_SERVER = "set it in the file of each server: connect { pkcs11 { module, token, pin_file } }"
# Keys that people expect here, each with its remedy.
_ELSEWHERE = {
    **dict.fromkeys(("Module", "Library", "Token", "TokenLabel", "Slot", "PIN", "PINFile"), _OF_SERVER),
    "PrivateKey": "put the key into the token with the tool of its vendor, and name it with KeyLabel",
}


class DeviceAbilities(ProviderSettings, frozen=True):
    """The settings of the provider."""

    top_key = leaf_key = Keeper.DEVICE
    level = 3

    without_uri: bool = False

    @property
    def values(self) -> Mapping[str, object]:
        """All settings by their keys."""
        return {WITHOUT_URI: self.without_uri}


class Pkcs11Factory(ProviderFactory):
    """The provider ``pkcs11``."""

    keys = keys_of(PKCS11_SETTINGS)
    device: Device

    def __init__(
        self,
        module: Module | None,
        *,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        shared: SharedDevice | None = None,
        server: str = "",
    ) -> None:
        """``module`` is None on a server without a device. ``server`` is its name, for errors."""
        self.device, self.shared = Device(module, server), shared
        self._clock, self._entropy, self._workers = clock, entropy, workers

    def read(self, reading: Reading) -> CAConfiguration:
        """Read the operator's key and root. Those in force stay unless the configuration names others."""
        reader, fields = reading.reader, reading.reader.fields
        effective = reader.decode(lambda got: (got.text("KeyLabel"), got.text("RootCert"), got.flag(WITHOUT_URI)))
        for key, remedy in _ELSEWHERE.items():
            if fields.raw(key) is not None:
                reader.fault(key, "is no part of this configuration", remedy)
        former = reading.stored if reading.in_force else None
        former = former if former and former.provider == reading.provider else None
        name, root_cert = _own_root(reader, reading.provider, former)
        given = {key: value for key, value in reading.config.items() if key != fields.spelling("KeyLabel")}
        if name is not None and not name.made:
            given[fields.spelling("KeyLabel") or "KeyLabel"] = name.label
        if root_cert is not None:
            given[fields.spelling("RootCert") or "RootCert"] = root_cert
        settings, is_kept = self.opened(given, {}), former is not None and same_pem(root_cert, former.root_cert)
        needs_uri = not (root_cert is None or is_kept or settings.without_uri)
        return CAConfiguration(
            reading.provider, given, effective, None, root_cert, settings=settings, needs_uri=needs_uri, key_name=name
        )

    def opened(self, given: Mapping[str, object], secrets: Mapping[str, str]) -> DeviceAbilities:
        """Return the stored settings."""
        return DeviceAbilities(Fields(given).flag(WITHOUT_URI))

    def build(
        self,
        configuration: CAConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        root: CARoot | None,
        signing_key: SignOnlyKey | None,
    ) -> Provider:
        """Build the provider."""
        known = None
        if root is not None and root.key_name:
            pem = lineage(root).issuer
            known = Root(pem, self.device.key(root.key_name.label, key_of(pem)))
        return DeviceProvider(
            self.device,
            configuration,
            trust_domain=trust_domain,
            cluster_id=cluster_id,
            clock=self._clock,
            entropy=self._entropy,
            workers=self._workers,
            root=known,
        )


def _own_root(reader: ConfigReader, provider: str, former: CAConfiguration | None) -> tuple[KeyName | None, str | None]:
    """Return the key and RootCert."""
    if not reader.decoded("KeyLabel", "RootCert"):
        return None, None
    label, root_cert = reader.fields.text("KeyLabel") or "", read_root_cert(reader)
    if len(label) > LABEL_MAX or not label.isprintable():  # not repeated, because it may be a key
        reader.fault("KeyLabel", "is no label", f"give one line of at most {LABEL_MAX} characters")
        return None, None
    if former is not None and former.key_name is not None and label in {"", former.key_name.label}:
        return former.key_name, root_cert or former.root_cert
    if is_uri(label):  # not repeated, because it may have the PIN
        reader.fault("KeyLabel", "is a PKCS#11 URI", "give only the label: the text after object=")
        return None, None
    if is_trial_label(label):
        reader.fault("KeyLabel", "names the key of a dry run, which the next one destroys", "use another key")
        return None, None
    if root_cert is not None and not label:
        reader.fault("KeyLabel", "is missing beside RootCert", "name the key of that certificate in the token")
    return KeyName(provider, label) if label else None, root_cert
