"""The CA configuration: read from a request or the settings file, sealed for the log, and opened again.

Step 1 of a rotation: plan the change.

``given`` is the Config that the caller wrote, with redacted secrets; a GET returns it. ``effective`` has its normalized
values, which decide equality, lifetimes and pruning. This module checks the keys that all providers share. Each provider
reads its own keys (``ConfigFormat``).
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Protocol

import msgspec

from caserver.common.text import pem, untrusted_json
from caserver.common.text.fields import Fault, FaultyConfig, Fields, fault_text, fold, nearest, with_go_durations
from caserver.errors import InvalidConfig
from caserver.pki.spiffe import normalise_cluster_id
from caserver.server.ca_settings.config_reader import SHARED_KEYS, ConfigReader, quoted
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.keys.private_keys import OperatorKey
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.state.stored.custody import Custody, Keeper
from caserver.server.state.stored.model import Effective, KeyName, StoredConfiguration
from caserver.server.state.stored.sealed import Sealed

DEFAULT_PROVIDER = "consul"
OWN_ROOT_KEYS = ("PrivateKey", "KeyLabel", "RootCert")  # give the cluster an operator's own root

INITIAL_DEFAULTS: Mapping[str, object] = {
    "LeafCertTTL": "72h",
    "IntermediateCertTTL": "8760h",
    "RotationPeriod": "2160h",
}

_DECODE_FAILED = "Bad request: Request decode failed: "
_UNKNOWN_PROVIDER = "could not initialize provider: unknown CA provider "
_STATE_READ_ONLY = "Provider State is read-only. It must be omitted or identical to the current value"
_GO_BODY_TYPE = r'struct { ForceWithoutCrossSigningSnake bool "json:\"force_without_cross_signing\""; *structs.Alias }'
# Top-level key, lower case -> (Go's name of the field, Go's type, accepted Python types).
_TOP_LEVEL: Mapping[str, tuple[str, str, tuple[type, ...]]] = {
    "provider": ("Provider", "string", (str,)),
    "config": ("Config", "map[string]interface {}", (dict,)),
    "state": ("State", "map[string]string", (dict,)),
    "forcewithoutcrosssigning": ("ForceWithoutCrossSigning", "bool", (bool,)),
    "force_without_cross_signing": ("force_without_cross_signing", "bool", (bool,)),
    "createindex": ("CreateIndex", "uint64", (int,)),
    "modifyindex": ("ModifyIndex", "uint64", (int,)),
}
_UINT64_MAX = 2**64 - 1
_READ_MAX = (
    50  # top-level keys that are read; more than this are mostly unknown ones, and the first of them are reported
)


class CAConfiguration(msgspec.Struct, frozen=True):
    """A configuration with its secrets, for the authority and the providers. It is never stored or sent like this."""

    provider: str
    given: Mapping[str, object]  # the caller's Config in its order of keys; secrets are "<redacted>"
    effective: Effective
    private_key: OperatorKey | None = None
    root_cert: str | None = None  # PEM, byte for byte as given
    force_without_cross_signing: bool = False
    cluster_id: str | None = None  # lower-case UUID, where Config carries one
    settings: ProviderSettings = msgspec.field(default_factory=ProviderSettings)
    needs_uri: bool = False  # root_cert is new, and must name the trust domain; not stored
    trust_domain: str | None = None  # if it was chosen; then every configuration of the CA has it in ``given``
    key_name: KeyName | None = None  # in place of ``private_key``; for a generated root, the leader sets it

    __repr__ = object.__repr__  # hides the secrets

    @property
    def custody(self) -> Custody:
        """The keepers of the keys of its root."""
        is_given = self.key_name is not None and (self.root_cert is not None or not self.key_name.made)
        return Custody(self.settings.top_key, self.settings.leaf_key, own=is_given or self.private_key is not None)


class Reading(msgspec.Struct, frozen=True):
    """A Config that a provider reads, and its context."""

    provider: str
    config: Mapping[str, object]  # may hold secrets
    reader: ConfigReader
    stored: CAConfiguration | None  # its secrets replace redacted ones; it may be of another provider
    in_force: bool  # whether ``stored`` is
    over_http: bool  # otherwise it comes from the settings file of this server

    __repr__ = object.__repr__  # hides the secrets


class ConfigFormat(Protocol):
    """The keys of Config that belong to one provider."""

    keys: tuple[str, ...]
    inner_keys: tuple[str, ...] = ()  # of nested tables

    def read(self, reading: Reading) -> CAConfiguration:
        """Decode with ``reading.reader``, and report faults to it. Secrets are redacted in ``given`` of the result."""

    def opened(self, given: Mapping[str, object], secrets: Mapping[str, str]) -> ProviderSettings:
        """Return the settings of a stored configuration. Erased secrets are absent."""


Formats = Mapping[str, ConfigFormat]  # by the name of the provider


class Update(msgspec.Struct, frozen=True):
    """A requested configuration. ``modify_index`` must be that of the configuration in force, unless it is 0."""

    configuration: CAConfiguration
    modify_index: int


class _Body(msgspec.Struct, frozen=True):
    """The top level of a request body."""

    provider: str = ""
    config: Mapping[str, object] = msgspec.field(default_factory=dict)  # may hold a private key
    force_without_cross_signing: bool = False  # never taken from the stored configuration: it is for one rotation
    modify_index: int = 0
    faults: tuple[Fault, ...] = ()

    __repr__ = object.__repr__  # hides the secrets


def parse_update(
    body: str,
    formats: Formats,
    *,
    stored: CAConfiguration | None,
    cluster_id: str | None = None,
    patch: bool = False,
    in_force: bool = True,
) -> Update:
    """Read the body of a configuration write; InvalidConfig lists all faults, below Consul's text for the first one.

    ``stored`` is the configuration in force. Secrets that are absent or redacted stay as they are; so do the settings that
    decide the root, if the same provider is kept. Other absent settings return to their defaults; with ``patch`` they stay.
    With ``in_force`` false, ``stored`` only provides secrets that are redacted. A ClusterID in Config must equal
    ``cluster_id``. TrustDomain always stays.
    """
    read = _decode_body(body, [key for name in formats for key in known_keys(formats, name)])
    if stored is not None and in_force:
        read = _patched(read, stored, formats) if patch else _with_key_type(read, stored)
    faults = list(read.faults)
    if read.provider not in formats:
        if not any(fault.field.lower() == "provider" for fault in faults):
            heading = f"{_UNKNOWN_PROVIDER}{quoted(read.provider)}"
            faults.append(_unknown_provider("Provider", read.provider, formats, heading))
        raise InvalidConfig(fault_text(faults))
    chosen_id = cluster_id or (stored.cluster_id if stored else None)
    reader = ConfigReader(Fields(read.config, where="Config"), "error configuring provider: ")
    reading = Reading(read.provider, read.config, reader, stored, in_force=in_force, over_http=True)
    configuration, found = _read_config(reading, formats, chosen_id)
    if faults or found:
        raise InvalidConfig(fault_text([*faults, *found]))
    forced = msgspec.structs.replace(configuration, force_without_cross_signing=read.force_without_cross_signing)
    return Update(forced, read.modify_index)


def known_keys(formats: Formats, provider: str) -> tuple[str, ...]:
    """Return all keys of Config for a provider."""
    return (*formats[provider].keys, *SHARED_KEYS) if provider in formats else ()


def _unknown_provider(field: str, name: str, formats: Formats, heading: str) -> Fault:
    return Fault(field, f"{quoted(name)} is not known", f"use {' or '.join(map(quoted, formats))}", heading)


def _read_config(reading: Reading, formats: Formats, cluster_id: str | None) -> tuple[CAConfiguration, list[Fault]]:
    """Return the configuration and its faults; use it only if there are none."""
    reader, form = reading.reader, formats[reading.provider]
    found = form.read(reading)
    reader.check(found.effective)
    if fault := mldsa_fault(found):
        reader.fault(fault.field, fault.problem, fault.remedy)
    found = msgspec.structs.replace(
        found, cluster_id=reader.cluster_id(cluster_id), given=with_go_durations(found.given)
    )
    former = reading.stored.trust_domain if reading.stored else None
    if chosen := reader.trust_domain(former, is_fixed=reading.in_force):
        given = {**found.given, reader.fields.spelling("TrustDomain") or "TrustDomain": chosen}
        found = msgspec.structs.replace(found, trust_domain=chosen, given=given)
    reader.fields.finish(also_known=known_keys(formats, reading.provider))
    return found, in_spelling_of(reading.config, reader.faults(), form)


def mldsa_fault(configuration: CAConfiguration) -> Fault | None:
    """Return why a configuration cannot have ML-DSA. The setting must describe the root, or a revocation would need a trial."""
    if not configuration.effective.wants_mldsa:
        return None
    classical = "set PrivateKeyType=ec PrivateKeyBits=256"
    if configuration.custody.top_key is not Keeper.STATE:
        problem = (
            f"the provider {configuration.provider} has no ML-DSA: caserver generates and uses such keys only itself"
        )
        return Fault("PrivateKeyType", problem, f"{classical}, or use the provider {DEFAULT_PROVIDER}")
    if configuration.custody.own:
        remedy = f"{classical} for your own root, or replace that root first with `caserver rotate`"
        return Fault("PrivateKeyType", "only a generated root can have an ML-DSA key", remedy)
    return None


def _with_key_type(body: _Body, stored: CAConfiguration) -> _Body:
    """Add the stored key type and size as far as the body has none: they belong to the root, which stays."""
    fields, key_type = Fields(body.config), stored.effective.private_key_type
    if body.provider != stored.provider or fields.raw("PrivateKeyType") not in (None, key_type):
        return body  # the size belongs to the type
    wanted = {fold(key) for key in ("PrivateKeyType", "PrivateKeyBits") if not fields.has(key)}
    kept = {key: value for key, value in stored.given.items() if fold(key) in wanted}
    absent = {fold(key) for key in kept}
    given = {key: value for key, value in body.config.items() if fold(key) not in absent}
    return msgspec.structs.replace(body, config={**given, **kept}) if kept else body


def _patched(body: _Body, stored: CAConfiguration, formats: Formats) -> _Body:
    """Return the whole configuration that results if only the members of the body change. Null removes a member."""
    provider, named = body.provider or stored.provider, {fold(key) for key in body.config}
    stays = provider == stored.provider  # otherwise only the shared settings do
    known = {fold(key) for key in (known_keys(formats, provider) if stays else SHARED_KEYS)} - named
    kept = {key: value for key, value in stored.given.items() if fold(key) in known}
    own = {fold(key) for key in OWN_ROOT_KEYS} if stays and stored.custody.own else set()
    faults = [
        Fault(f"Config.{key}", "null does not replace your root", "only `caserver rotate` generates one")
        for key, value in body.config.items()
        if value is None and fold(key) in own
    ]
    return msgspec.structs.replace(
        body,
        provider=provider,
        config={**kept, **{key: value for key, value in body.config.items() if value is not None}},
        faults=(*body.faults, *faults),
    )


def parse_initial(provider: str | None, ca_config: Mapping[str, object], formats: Formats) -> CAConfiguration:
    """Read the first configuration from ``ca_provider`` and ``ca_config`` of the settings file, with Consul's defaults.

    InvalidConfig lists all faults, below the text of Consul's start-up message.
    """
    name = provider or DEFAULT_PROVIDER
    if name not in formats:
        heading = f"{name} is not a valid CA provider"
        raise FaultyConfig([_unknown_provider("ca_provider", name, formats, heading)])
    reader = ConfigReader(Fields(ca_config, where="ca_config"), "")
    reading = Reading(name, ca_config, reader, None, in_force=False, over_http=False)
    configuration, faults = _read_config(reading, formats, None)
    if faults:
        raise FaultyConfig(faults)
    by_fold = {fold(key): key for key in known_keys(formats, name)}
    named = {by_fold[fold(key)]: value for key, value in configuration.given.items()}
    return msgspec.structs.replace(configuration, given=dict(sorted({**INITIAL_DEFAULTS, **named}.items())))


def in_spelling_of(given: Mapping[str, object], faults: list[Fault], form: ConfigFormat) -> list[Fault]:
    """Name keys in ``faults`` as ``given`` spells its own: ``leaf_cert_ttl`` where all of them are in lower case."""
    if not given or any(key != key.lower() for key in given):
        return faults

    def spelled(text: str) -> str:
        return re.sub(
            rf"\b({'|'.join((*form.keys, *form.inner_keys, *SHARED_KEYS))})\b", lambda key: snake_case(key[0]), text
        )

    return [
        replace(each, field=spelled(each.field), problem=spelled(each.problem), remedy=spelled(each.remedy))
        for each in faults
    ]


def snake_case(key: str) -> str:
    """``leaf_cert_ttl`` for ``LeafCertTTL``."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", key).lower()


def seal(configuration: CAConfiguration, seals: ConfigurationSeals, nonce: bytes) -> StoredConfiguration:
    """Return the stored form of ``configuration``; ``nonce`` is 12 new random bytes for its one sealed value."""
    secrets: tuple[tuple[str, Sealed], ...] = ()
    if configuration.private_key is not None:
        secrets = (seals.seal_operator_key(configuration.private_key, nonce=nonce),)
    elif of_provider := configuration.settings.secrets:
        secrets = (seals.seal_provider_secrets(configuration.provider, of_provider, nonce=nonce),)
    return StoredConfiguration(
        provider=configuration.provider,
        given=_stored_text(configuration.given),
        secrets=secrets,
        effective=configuration.effective,
        root_cert=configuration.root_cert,
        force_without_cross_signing=configuration.force_without_cross_signing,
        key_name=configuration.key_name or msgspec.UNSET,
    )


def _stored_text(given: Mapping[str, object]) -> str:
    return json.dumps(dict(given), ensure_ascii=False, separators=(",", ":"))


def with_connection_of(
    saved: StoredConfiguration, present: StoredConfiguration, formats: Formats, *, apart_from: Collection[str]
) -> StoredConfiguration:
    """Return ``saved`` with the secrets of ``present``, and with its values for the provider's own keys."""
    taken = {*map(fold, formats[saved.provider].keys)} - {*map(fold, apart_from)}
    given = {key: value for key, value in json.loads(saved.given).items() if fold(key) not in taken}
    given |= {key: value for key, value in json.loads(present.given).items() if fold(key) in taken}
    return msgspec.structs.replace(saved, given=_stored_text(given), secrets=present.secrets)


def open_stored(stored: StoredConfiguration, seals: ConfigurationSeals, formats: Formats) -> CAConfiguration:
    """Reverse ``seal``; Corrupt if a secret does not open, InvalidConfig for an unknown provider. Erased secrets are absent."""
    if stored.provider not in formats:
        raise InvalidConfig(f"{_UNKNOWN_PROVIDER}{quoted(stored.provider)}")
    given = json.loads(stored.given)
    cluster_id = Fields(given).text("ClusterID")
    return CAConfiguration(
        provider=stored.provider,
        given=given,
        effective=stored.effective,
        private_key=seals.open_operator_key(stored),
        root_cert=stored.root_cert,
        force_without_cross_signing=stored.force_without_cross_signing,
        cluster_id=None if cluster_id is None else normalise_cluster_id(cluster_id),
        key_name=stored.key_name or None,
        trust_domain=Fields(given).text("TrustDomain") or None,
        settings=formats[stored.provider].opened(given, seals.open_provider_secrets(stored)),
    )


def same_meaning(one: CAConfiguration, other: CAConfiguration) -> bool:
    """Return whether two configurations differ at most in spelling, such as ``72h`` and ``72h0m0s``."""
    return (
        one.provider == other.provider
        and one.trust_domain == other.trust_domain
        and one.effective == other.effective
        and one.force_without_cross_signing == other.force_without_cross_signing
        and same_pem(one.root_cert, other.root_cert)
        and one.private_key == other.private_key
        and one.key_name == other.key_name
        and one.settings == other.settings
    )


def _decode_body(body: str, options: Sequence[str]) -> _Body:
    try:
        top = untrusted_json.decode(body)
    except ValueError as exc:
        raise InvalidConfig(f"{_DECODE_FAILED}{exc}") from exc
    if top is None:
        raise InvalidConfig(
            f'{_DECODE_FAILED}the body is null\nbody: null is not a configuration; send {{"Provider": "consul", "Config": {{...}}}}'
        )
    if not isinstance(top, dict):
        raise InvalidConfig(
            f"{_DECODE_FAILED}json: cannot unmarshal {untrusted_json.type_name(top)} into Go value of type {_GO_BODY_TYPE}"
        )
    return _read_top_level(top, options)


def _read_top_level(top: Mapping[str, object], options: Sequence[str]) -> _Body:
    """Match keys in any case, as Go does, and collect faults in the order of the document."""
    found: dict[str, object] = {}
    faults: list[Fault] = []
    for key, value in list(top.items())[:_READ_MAX]:
        folded = key.lower()
        fault = _top_level_fault(key, value, found, options)
        if fault is not None:
            faults.append(fault)
        elif value is not None:
            found[folded] = value
    if found.get("state"):
        faults.append(Fault("State", "is kept by the provider", "leave it out", f"Bad request: {_STATE_READ_ONLY}"))
    forces = [bool(found[key]) for key in ("forcewithoutcrosssigning", "force_without_cross_signing") if key in found]
    return _Body(
        provider=str(found.get("provider", "")),
        config=_as_mapping(found.get("config")),
        force_without_cross_signing=any(forces),
        modify_index=int(str(found.get("modifyindex", 0))),
        faults=tuple(faults),
    )


def _top_level_fault(key: str, value: object, found: Mapping[str, object], options: Sequence[str]) -> Fault | None:
    folded = key.lower()
    if folded not in _TOP_LEVEL:
        known = [name for name, _, _ in _TOP_LEVEL.values()]
        near = nearest(key, known) or (nearest(key, options) and "Config")
        remedy = f'did you mean "{near}"?' if near and near != "Config" else "options of the provider go inside Config"
        return Fault(key, "unknown key", remedy, f"{_DECODE_FAILED}json: unknown field {quoted(key)}")
    if folded in found:
        return Fault(key, "is given twice", "give it once", f"{_DECODE_FAILED}key {quoted(key)} is given twice")
    name, go_type, accepted = _TOP_LEVEL[folded]
    if value is None or _accepts(accepted, value):
        return None
    got = untrusted_json.type_name(value) + (
        f" {value}" if go_type == "uint64" and untrusted_json.type_name(value) == "number" else ""
    )
    heading = f"{_DECODE_FAILED}json: cannot unmarshal {got} into Go struct field .{name} of type {go_type}"
    return Fault(key, f"expected {go_type}, got {got}", "", heading)


def _accepts(accepted: tuple[type, ...], value: object) -> bool:
    if accepted == (int,):
        return isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= _UINT64_MAX
    return isinstance(value, accepted)


def same_pem(one: str | None, other: str | None) -> bool:
    """Return whether two PEM texts hold the same certificates."""
    if one is None or other is None:
        return one is other
    return pem.meaning(one) == pem.meaning(other)


def _as_mapping(value: object) -> Mapping[str, object]:
    return value if isinstance(value, Mapping) else {}
