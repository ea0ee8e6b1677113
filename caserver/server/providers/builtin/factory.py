"""Reads the configuration of the built-in provider, and builds it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.text import pem
from caserver.common.text.fields import REDACTED, Fault, Fields
from caserver.common.text.setting import keys_of
from caserver.errors import InvalidConfig
from caserver.pki.given_chain import read_chain, with_key
from caserver.pki.operator_root import (
    WITHOUT_URI,
    cluster_id_of_root,
    dns_name_faults,
    operator_chain,
    operator_root_faults,
)
from caserver.server.ca_settings.config_reader import ConfigReader
from caserver.server.ca_settings.configuration import CAConfiguration, Reading, same_pem
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.keys.private_keys import KeySetting, OperatorKey, SignOnlyKey
from caserver.server.providers.builtin.provider import BuiltinProvider, Root
from caserver.server.providers.known_keys import BUILTIN_SETTINGS
from caserver.server.providers.local_key import LocalKey
from caserver.server.providers.ports import Provider, ProviderFactory
from caserver.server.state.stored.model import CARoot
from caserver.server.state.views.lineage import lineage


class _OwnRoot(NamedTuple):
    """The settings PrivateKey and RootCert."""

    key: OperatorKey | None = None
    cert: str | None = None


class _WithoutURI(ProviderSettings, frozen=True):
    """The settings if RootCert need not name the trust domain."""

    level = 2

    @property
    def values(self) -> Mapping[str, object]:
        return {WITHOUT_URI: True}


class BuiltinFactory(ProviderFactory):
    """The provider ``consul``."""

    keys = keys_of(BUILTIN_SETTINGS)

    def __init__(self, clock: Clock, entropy: Entropy, workers: Workers) -> None:
        self._clock = clock
        self._entropy = entropy
        self._workers = workers

    def read(self, reading: Reading) -> CAConfiguration:
        """Read the operator's own root, if there is one."""
        reader, former = reading.reader, reading.stored
        effective = reader.decode(lambda got: (got.text("RootCert"), got.secret("PrivateKey"), got.flag(WITHOUT_URI)))
        stored = _OwnRoot() if former is None else _OwnRoot(former.private_key, former.root_cert)
        private_key, root_cert = _own_root(reader, stored, keep=reading.in_force)
        given = dict(reading.config)
        if private_key is not None:
            given[reader.fields.spelling("PrivateKey") or "PrivateKey"] = REDACTED
        if root_cert is not None:
            given[reader.fields.spelling("RootCert") or "RootCert"] = root_cert
        settings, is_kept = self.opened(given, {}), reading.in_force and same_pem(root_cert, stored.cert)
        needs_uri = not (root_cert is None or is_kept or isinstance(settings, _WithoutURI))
        return CAConfiguration(
            reading.provider, given, effective, private_key, root_cert, settings=settings, needs_uri=needs_uri
        )

    def opened(self, given: Mapping[str, object], secrets: Mapping[str, str]) -> ProviderSettings:
        """Return the default abilities."""
        return _WithoutURI() if Fields(given).flag(WITHOUT_URI) else ProviderSettings()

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
        if root is not None and signing_key is not None:
            known = Root(lineage(root).issuer, LocalKey(signing_key, self._workers))
        clock, entropy, workers = self._clock, self._entropy, self._workers
        return BuiltinProvider(
            configuration,
            trust_domain=trust_domain,
            cluster_id=cluster_id,
            clock=clock,
            entropy=entropy,
            workers=workers,
            root=known,
        )


def _own_root(reader: ConfigReader, stored: _OwnRoot, *, keep: bool) -> _OwnRoot:
    """Return PrivateKey and RootCert of the operator's own root. ``keep`` says that ``stored`` is in force.

    A GET never shows the key. So a configuration that is read, edited and written back must keep the stored key; otherwise
    it would replace the operator's root with a generated one.
    """
    if not reader.decoded("PrivateKey", "RootCert"):
        return _OwnRoot()
    root_cert, setting = read_root_cert(reader), KeySetting(reader.fields.secret("PrivateKey"))
    given_key = setting.key()
    if given_key is not None:
        is_key_in_force = keep and given_key == stored.key
        if root_cert is None and is_key_in_force:
            root_cert = stored.cert  # repeating the key must not replace its root
        _check_certificate_in_key(reader, setting, root_cert, stored.cert)
        return _OwnRoot(given_key, root_cert)
    kept = _with_stored_key(stored, root_cert, keep=keep, is_redacted=setting.is_redacted)
    if kept is not None:
        return kept
    _report_missing_key(reader, stored, root_cert, is_redacted=setting.is_redacted)
    return _OwnRoot(None, root_cert)


def _check_certificate_in_key(
    reader: ConfigReader, setting: KeySetting, root_cert: str | None, stored_cert: str | None
) -> None:
    """Report a certificate in the file of the key that may be meant as the root. It must not be ignored silently."""
    if not setting.has_certificate():
        return
    if root_cert and not same_pem(root_cert, stored_cert):
        return  # the operator has named a new root
    if root_cert and setting.includes(root_cert):
        return  # the file has the root in use
    problem = "holds a certificate that is not RootCert"
    reader.fault("PrivateKey", problem, "give that file for both settings, or only the key")


def _with_stored_key(stored: _OwnRoot, root_cert: str | None, *, keep: bool, is_redacted: bool) -> _OwnRoot | None:
    """Return the root for a configuration whose key is absent or redacted; None if the stored key does not serve it."""
    if stored.key is None:
        return None
    if root_cert is not None:
        is_for_stored_key = same_pem(root_cert, stored.cert) or _fits(root_cert, stored.key)
        return _OwnRoot(stored.key, root_cert) if is_for_stored_key else None
    if keep:
        return stored
    # ``stored`` is only a settings file. The request takes no more from it than the secret that it redacts.
    return _OwnRoot(stored.key) if is_redacted else None


def _report_missing_key(reader: ConfigReader, stored: _OwnRoot, root_cert: str | None, *, is_redacted: bool) -> None:
    """Report a configuration that needs a key, but has none. Without both settings, the provider generates a root."""
    if is_redacted:
        why = "and no key is stored to keep" if stored.key is None else "but RootCert is not for the stored key"
        reader.fault("PrivateKey", f"is {REDACTED} {why}", "give the key itself: PrivateKey=@FILE")
    elif root_cert is not None:
        heading = "must provide a private key when providing a root cert"
        reader.fault("PrivateKey", "is missing beside RootCert", "give the key of that certificate", heading)


def _fits(root_cert: str, key: OperatorKey) -> bool:
    try:
        return bool(with_key(read_chain(root_cert), key.load(trusted=True).public_key()))
    except ValueError, InvalidConfig:
        return False


def read_root_cert(reader: ConfigReader) -> str | None:
    """Return only the certificates of RootCert: it is public, and proxies read no more."""
    text = reader.fields.text("RootCert") or ""
    with suppress(ValueError):
        clean = "".join(read_chain(text))
        return text if text.strip() == clean.strip() else clean
    if not pem.has_certificate(text):
        return text or None  # the provider refuses it with Consul's text
    try:
        clean = "".join(pem.certificates(text))
    except ValueError as exc:
        reader.fault("RootCert", str(exc), "give the whole root certificate")
        return None
    return text if text.strip() == clean.strip() else clean  # Consul shows the text as it was given


def initial_root_faults(
    configuration: CAConfiguration, *, now: datetime, spare_id: str, check_validity: bool
) -> list[Fault]:
    """Check ``PrivateKey`` and ``RootCert`` of a configuration file, before a cluster exists.

    ``spare_id`` is a new cluster ID to suggest if neither the configuration nor the root contains one. An initialized
    cluster may keep an expired root in its files; for that, clear ``check_validity``.
    """
    try:
        key = None if configuration.private_key is None else configuration.private_key.load().signer
    except InvalidConfig as exc:
        return [Fault("PrivateKey", exc.detail)]
    if configuration.root_cert is None:
        return []
    cluster_id, faults = configuration.cluster_id or cluster_id_of_root(configuration.root_cert), []
    if not (cluster_id or configuration.trust_domain) and configuration.needs_uri:
        remedy = f'set ClusterID = "{spare_id}" (or another UUID) or TrustDomain, and create a root that contains it'
        faults.append(Fault("RootCert", "contains no cluster ID, and ClusterID is not set", remedy))
    faults += operator_root_faults(
        configuration.root_cert,
        key,
        trust_domain=configuration.trust_domain or f"{cluster_id or spare_id}.consul",
        now=now,
        leaf_ttl=configuration.effective.leaf_ttl if check_validity else None,
        needs_uri=configuration.needs_uri,
    )
    if faults:
        return faults
    chain, domains = operator_chain(configuration.root_cert, key), configuration.effective.leaf_domains
    return [fault for each in (*chain.intermediates, chain.root) for fault in dns_name_faults(each, domains)]
