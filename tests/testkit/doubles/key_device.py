"""A third provider, ``device``: the key of the root stays in a device, and the cluster signs with an intermediate.

It shows all that a provider consists of. Nothing in ``caserver`` knows it.
"""

from datetime import timedelta

from caserver.common.text.fields import REDACTED, Fields, Secret
from caserver.errors import InvalidConfig
from caserver.pki import certificates
from caserver.pki.leaf_der import LeafSigner
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.ports import Health, Inspection, Prepared, ProviderFactory, SignedLeaf, TrialResult
from caserver.server.state.stored.custody import Keeper
from tests.testkit.doubles.fakes import SeededEntropy

PIN = "pin-4711"


class DeviceSettings(ProviderSettings, frozen=True):
    top_key = Keeper.PROVIDER
    has_intermediate = True

    slot: str
    pin: Secret | None

    @property
    def root_setting(self):
        return "Slot", self.slot

    @property
    def root_place(self):
        return (self.slot,)

    @property
    def values(self):
        return {"Slot": self.slot, "PIN": self.pin}

    @property
    def secrets(self):
        return {"PIN": self.pin.reveal()}


class KeyDevice(ProviderFactory):
    """The factory, and the device itself."""

    keys = ("Slot", "PIN")

    def __init__(self, clock, settings=DeviceSettings):
        self.clock, self._settings = clock, settings
        self.entropy = SeededEntropy(99)
        self.slots = {}  # name -> key and root
        self.uses = 0  # of a root's key
        self.renews_with_new_key = False  # a mistake that the authority must notice

    def read(self, reading):
        fields = reading.reader.fields
        effective = reading.reader.decode(lambda _: (fields.text("Slot"), fields.secret("PIN")))
        slot, pin = fields.text("Slot"), fields.secret("PIN")
        if not slot:
            reading.reader.fault("Slot", "is missing", "name the slot of the root")
        if pin in (None, Secret(REDACTED)) and reading.stored and reading.stored.provider == reading.provider:
            pin = reading.stored.settings.pin
        given = {**reading.config, fields.spelling("PIN") or "PIN": REDACTED}
        return CAConfiguration(reading.provider, given, effective, settings=self._settings(slot, pin))

    def opened(self, given, secrets):
        return self._settings(Fields(given).text("Slot"), Secret(secrets["PIN"]) if secrets else None)

    def build(self, configuration, *, trust_domain, cluster_id, root, signing_key):
        return DeviceProvider(self, configuration, trust_domain, root, signing_key)

    def certificate(self, key, name, trust_domain, seconds):
        begin = self.clock.now().replace(microsecond=0) - timedelta(minutes=5)
        times = {"not_before": begin, "not_after": begin + timedelta(seconds=seconds)}
        return certificates.make_root(key, trust_domain=trust_domain, common_name=name, serial=1, **times), times


class DeviceProvider:
    def __init__(self, device, configuration, trust_domain, root, signing_key):
        self._device = device
        self._effective, self._settings = configuration.effective, configuration.settings
        self._trust_domain = trust_domain
        self._key = signing_key
        self._intermediate = root and root.intermediates[0]

    async def inspect(self):
        if self._settings.pin != Secret(PIN):
            raise InvalidConfig("PIN: the device refused it")
        _, pem = self._device.slots.get(self._settings.slot, (None, None))
        return Inspection(pem and certificates.describe(pem).id, pem)

    async def prepare(self, *, now, epoch):
        device, slot, effective = self._device, self._settings.slot, self._effective
        if slot not in device.slots:
            key = device.entropy.private_key("ec", 256)
            device.slots[slot] = key, device.certificate(key, slot, self._trust_domain, effective.root_ttl)[0]
        if self._key is None or device.renews_with_new_key:
            self._key = SignOnlyKey.generate(device.entropy, "ec", 256)
        request, times = device.certificate(
            self._key.signer, f"{epoch}", self._trust_domain, effective.intermediate_ttl
        )
        self._intermediate = await self.cross_sign(request, csr_pem=None, serial=epoch, **times)
        return Prepared(device.slots[slot][1], self._key, (self._intermediate,), backend={"slot": slot})

    async def sign_leaves(self, orders):
        issuer = LeafSigner(self._intermediate, self._key.signer)
        return [SignedLeaf(issuer.sign(order), order.serial) for order in orders]

    async def cross_sign(self, certificate_pem, *, csr_pem, **terms):
        self._device.uses += 1
        key, pem = self._device.slots[self._settings.slot]
        return certificates.cross_sign(certificate_pem, issuer_pem=pem, issuer_key=key, **terms)

    async def check_health(self, now):
        return Health(check_again_in=3600)

    async def run_trial(self, sign):
        await sign()
        return TrialResult(try_again_in=86400)

    async def check_credentials(self, now):
        return TrialResult(try_again_in=86400)
