"""The settings of a CA configuration by their names in ``Config``, and the difference between two configurations.

Step 1 of a rotation: plan the change.
"""

from __future__ import annotations

from msgspec import Struct

from caserver.common.text.fields import REDACTED, Secret, fold, short_duration
from caserver.common.text.pem import meaning
from caserver.pki.dns_names import template_of
from caserver.pki.post_quantum.parameters import CLASSICAL
from caserver.server.ca_settings.configuration import (
    INITIAL_DEFAULTS,
    OWN_ROOT_KEYS,
    CAConfiguration,
    same_meaning,
)
from caserver.server.keys.private_keys import OperatorKey

# Key -> field of Effective.
_DURATIONS = {
    "LeafCertTTL": "leaf_ttl",
    "IntermediateCertTTL": "intermediate_ttl",
    "RootCertTTL": "root_ttl",
    "RotationPeriod": "rotation_period",
}
_OTHERS = {
    "AutoRotate": "auto_rotate",
    "PrivateKeyType": "private_key_type",
    "PrivateKeyBits": "private_key_bits",
    "CSRMaxPerSecond": "csr_max_per_second",
    "CSRMaxConcurrent": "csr_max_concurrent",
}


class SettingChange(Struct, frozen=True, forbid_unknown_fields=True):
    """One changed setting; both values as text, secrets redacted, and empty if there is none."""

    key: str
    former: str
    wanted: str
    omitted: bool = False  # the new configuration does not name it, so it returns to its default


def changes(former: CAConfiguration, wanted: CAConfiguration) -> tuple[SettingChange, ...]:
    """Return the settings whose values differ, however they are spelled."""
    before, after = _values(former), _values(wanted)
    named, was_named = _names(wanted), _names(former)
    return tuple(
        SettingChange(
            key,
            _shown(key, before.get(key)),
            _shown(key, after.get(key)),
            omitted=fold(key) in was_named - named and key not in OWN_ROOT_KEYS and former.provider == wanted.provider,
        )
        for key in {**before, **after}
        if (before.get(key) or None) != (after.get(key) or None)  # "", False and 0 are equal to no value
    )


def not_in_force(file: CAConfiguration, stored: CAConfiguration, *, names_provider: bool) -> tuple[str, ...]:
    """Return the keys that a settings file sets to values that are not in force. Absent keys and defaults do not count."""
    if same_meaning(file, stored):
        return ()
    if names_provider and file.provider != stored.provider:
        return ("ca_provider",)
    differing = {fold(each.key) for each in changes(stored, file)}
    return tuple(
        key for key, value in file.given.items() if fold(key) in differing and INITIAL_DEFAULTS.get(key) != value
    )


def _values(configuration: CAConfiguration) -> dict[str, object]:
    """Return all settings by key; equal values mean the same."""
    effective = configuration.effective
    values: dict[str, object] = {"Provider": configuration.provider, "TrustDomain": configuration.trust_domain}
    values |= {key: getattr(effective, name) for key, name in {**_DURATIONS, **_OTHERS}.items()}
    values["LeafDNSNames"] = ", ".join(map(template_of, effective.leaf_domains))
    values["LeafCommonName"] = template_of(effective.subject_domain) if effective.subject_domain else ""
    values["LeafKeyType"] = effective.leaf_key_type or CLASSICAL
    values["RootCert"] = configuration.root_cert and [meaning(configuration.root_cert)]
    values["PrivateKey"] = configuration.private_key
    values["KeyLabel"] = name.label if (name := configuration.key_name) and not name.made else None
    values |= configuration.settings.values
    return {**values, "ForceWithoutCrossSigning": configuration.force_without_cross_signing}


def _names(configuration: CAConfiguration) -> set[str]:
    return {fold(key) for key, value in configuration.given.items() if value not in (None, "")}


def _shown(key: str, value: object) -> str:
    match value:
        case None:
            return ""
        case bool():
            return "true" if value else "false"
        case Secret() | OperatorKey():
            return REDACTED
        case list():
            return "a certificate"
        case int() if key in _DURATIONS:
            return short_duration(value)
        case float():
            return f"{value:g}"
        case _:
            return str(value)
