"""Ports between the authority and the CA providers.

The authority writes the replicated state; a provider only returns values. All methods can be repeated after a crash.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import datetime
from typing import Protocol

from msgspec import Struct, field

from caserver.common.key_types import PrivateKey
from caserver.common.notes import Note
from caserver.errors import CaserverError, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.pki.certificates import LeafTemplate
from caserver.server.ca_settings.configuration import CAConfiguration, ConfigFormat
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.state.stored.model import CARoot, KeyName, RootID
from caserver.server.state.views.lineage import Lineage

Backend = Mapping[str, str]  # paths and IDs by which a provider finds its keys again; replicated, so never a secret

TRIAL_INTERVAL = 240.0  # seconds; with 30 s of failed trials, an idle cluster has a fault within five minutes


class Inspection(Struct, frozen=True):
    """Expected result of a configuration, found without changing anything."""

    root_id: RootID | None  # None: a new root would be created
    root_pem: str | None
    warnings: tuple[Note, ...] = ()
    needs: tuple[str, ...] = ()  # policy lines for the permissions that the change uses
    chain: tuple[str, ...] = ()  # below an external root: from the provider's highest certificate up to the root
    others: tuple[str, ...] = ()  # further certificates of the operator, which may cross-sign the root
    made_root: bool = False  # a cluster with this ID has generated a root at the external server
    public_key: bytes = b""  # of an operator's key, as DER; a root for it may not exist yet
    own_keys: tuple[str, ...] = ()  # names of existing keys at an external server that contain this cluster ID

    def lineage(self, configuration: CAConfiguration) -> Lineage:
        """Describe the issuer that ``configuration`` would have."""
        made = ("",) if configuration.settings.has_intermediate else ()
        return Lineage(made, self.chain, self.root_pem or "", self.others, configuration.custody)


class Prepared(Struct, frozen=True):
    """Certificates of a provider that is ready to sign."""

    root_pem: str
    signing_key: SignOnlyKey | None  # of leaves, if the state is to keep it
    intermediates: tuple[str, ...] = ()  # PEM of those that the provider created, the issuer of leaves first
    warnings: tuple[Note, ...] = ()
    backend: Backend = field(default_factory=dict)  # not empty if the provider keeps the key of the root
    root_csr: str | None = None  # PEM; some providers cross-sign only a CSR made with the key of the new root
    chain: tuple[str, ...] = ()  # as in ``Inspection``; they follow ``intermediates``
    others: tuple[str, ...] = ()

    def lineage(self, configuration: CAConfiguration) -> Lineage:
        """Describe the issuer that was prepared for ``configuration``."""
        return Lineage(self.intermediates, self.chain, self.root_pem, self.others, configuration.custody)


class Health(Struct, frozen=True):
    """State of the provider in use."""

    check_again_in: float  # seconds
    problems: tuple[Fault, ...] = ()
    token_expires_at: float | None = None  # epoch seconds; None without a token, or if it never expires
    issuer_missing: bool = False  # the issuer of leaves was deleted; a new intermediate is necessary
    token_renews_at: float | None = None  # epoch seconds; None if a person must replace the token
    token_file: str = ""  # from which the leader reads the token
    warnings: tuple[Fault, ...] = ()  # unlike ``problems``, they do not make the server degraded
    logs_in: bool = False  # the token comes from a login, so no person can replace it
    has_root: bool = True  # the provider still has the key that signs a new intermediate


class TrialResult(Struct, frozen=True):
    """Result of a trial that shows whether this server can sign."""

    failure: Exception | str = ""  # an error can have a remedy
    unchecked: str = ""  # why no trial was possible
    warnings: tuple[Fault, ...] = ()  # about the credentials of this server
    try_again_in: float = TRIAL_INTERVAL  # seconds, unless the trial has failed


class SigningOrder(LeafTemplate, frozen=True, kw_only=True):
    """One leaf to sign, as it was recorded. The serial number is 0 if the provider chooses it, and so is the validity."""

    csr_pem: str  # empty if the provider needs no CSR


class SignedLeaf(Struct, frozen=True):
    """A signed leaf certificate."""

    pem: str  # one block, final newline
    serial: int


class Provider(Protocol):
    """CA keys of one configuration.

    A new provider uses the root that ``prepare`` creates or finds. A later leader builds a provider for the root in the
    replicated state instead.
    """

    async def inspect(self) -> Inspection:
        """Find the root of the configuration without changing anything; InvalidConfig with every fault."""

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        """Create the root if there is none, and an intermediate for ``epoch`` if the provider uses intermediates.

        A repeated call returns the same certificates.
        """

    async def sign_leaves(self, orders: Sequence[SigningOrder]) -> Sequence[SignedLeaf | CaserverError]:
        """Sign leaves; the results have the order of ``orders``, and each one can fail alone."""

    async def cross_sign(
        self, certificate_pem: str, *, csr_pem: str | None, serial: int, not_before: datetime, not_after: datetime
    ) -> str:
        """Sign another root with the highest key of this provider, and return the certificate (PEM).

        ``csr_pem`` is ``Prepared.root_csr`` of the other root. An external provider may choose serial and start itself.
        """

    async def check_health(self, now: datetime) -> Health:
        """Renew the token if necessary, and report problems of the provider in use."""

    async def run_trial(self, sign: Callable[[], Awaitable[None]]) -> TrialResult:
        """On the leader, call ``sign`` unless that would use up a credential. An error counts as a failure.

        ``sign`` sends a trial leaf through ``sign_leaves``, and checks it.
        """

    async def check_credentials(self, now: datetime) -> TrialResult:
        """On a follower, come as close to a signature as is possible without one. An error counts as a failure."""


class Leftovers(Struct, frozen=True):
    """Objects that a former configuration may have left at its server; their existence is not checked."""

    address: str
    namespace: str
    path: str
    objects: tuple[str, ...]  # descriptions for operators


class Cleanup(Protocol):
    """Removes what ``Provider.prepare`` created at an external server."""

    def leftovers(self, configuration: CAConfiguration, *, cluster_id: str, epoch: int) -> Leftovers:
        """Describe what ``remove`` would delete, without I/O."""

    async def is_home_of(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, backend: Backend
    ) -> bool:
        """Return whether the server of ``configuration`` is provably the one at which the objects of ``epoch`` were made."""

    async def remove(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, keep: Backend | None
    ) -> None:
        """Delete the objects of ``epoch``, except those of ``keep``, the backend of the active root."""


class OpenKey(Protocol):
    """A CA key that is ready to sign, in this process or in a device."""

    @property
    def key(self) -> PrivateKey:
        """The key for the functions of ``pki``. It signs only within ``use``."""

    async def use[T](self, function: Callable[[], T]) -> T:
        """Return the result of a pure function that signs with ``key``; it may be called twice."""


class TrialKey(Struct, frozen=True):
    """A key that exists only during a dry run."""

    label: str
    public_key: bytes
    warnings: list[Note]  # complete after its destruction


class Sharers(Protocol):
    """The other servers, which may use the same device."""

    def login_turn(self, wait: float, *, is_new_pin: bool) -> AbstractAsyncContextManager[Mapping[str, bytes]]:
        """Keep them from logging in, and give their ``refusal`` by name. Waits at most ``wait`` seconds for their logins.

        ``is_new_pin``: the token has not accepted this PIN since the start of the server.
        """

    async def made_key_within(self, seconds: float) -> bool:
        """Return whether one of them was making a key within the last seconds."""


class DeviceFailed(ProviderUnavailable):
    """The device of one server has failed. ``problem`` is the text without the name of that server."""

    def __init__(self, problem: str, server: str = "") -> None:
        super().__init__(f"{server}: {problem}" if server else problem)
        self.problem = problem


class SharedDevice(Protocol):
    """The side of a device that concerns the other servers."""

    sharers: Sharers | None  # None until the server is assembled
    key_timeout: float  # seconds

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key; 0 while it does."""

    async def refusal(self) -> bytes:
        """Return the record of a PIN that the token has refused to this server; empty if there is none."""


class KeyDevice(Protocol):
    """Keeps CA keys for all servers. Every failure is ProviderUnavailable."""

    def key(self, label: str, public_key: bytes) -> OpenKey:
        """Return a known key without I/O; ``public_key`` is a SubjectPublicKeyInfo in DER."""

    async def create(self, name: KeyName, key_type: str, bits: int) -> OpenKey:
        """Make a key, unless an earlier call has."""

    def trial(self, cluster_id: str, key_type: str, bits: int) -> AbstractAsyncContextManager[TrialKey]:
        """Make a key for a dry run, and destroy it at the end. It replaces one that an earlier trial has left."""

    async def check(self, label: str, public_key: bytes) -> None:
        """Test a key with a signature; without a label, only log in."""

    async def destroy(self, name: KeyName) -> bool:
        """Destroy the key that ``create`` has made, and never another one; return whether it existed."""


class ProviderFactory(ConfigFormat, Protocol):
    """Reads the configurations of one provider, such as ``vault``, and builds it."""

    cleanup: Cleanup | None = None  # None: it creates nothing outside the replicated state
    device: KeyDevice | None = None  # for settings whose keeper is ``Keeper.DEVICE``
    shared: SharedDevice | None = None
    own_settings: ProviderSettings | None = None  # in the file of this server; they say which address gets which file

    def build(
        self,
        configuration: CAConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        root: CARoot | None,
        signing_key: SignOnlyKey | None,
    ) -> Provider:
        """Build a provider without I/O: for a new configuration, or for ``root`` and its open key.

        Name objects by ``cluster_id``: other clusters may have the same trust domain.
        """


Providers = Mapping[str, ProviderFactory]  # by the name that ``Provider`` has in a configuration
