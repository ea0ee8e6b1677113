"""The keys of Config that all providers share: lifetimes, key types, limits, names and the cluster ID.

All values are decoded first, then checked in the order of Consul's ``Validate``, then by our additional rules.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import replace

from msgspec import UNSET, UnsetType, structs

from caserver.common.text.fields import Fault, Fields, fold, format_go_duration, short_duration
from caserver.common.text.setting import Setting, keys_of
from caserver.pki.dns_names import COMMON_NAME_MAX, DOMAINS_MAX, common_name, domain_of
from caserver.pki.post_quantum.parameters import CLASSICAL, LEAF_KEY_CHOICES, MLDSA, SETS, name_of
from caserver.pki.spiffe import choice_problem, normalise_cluster_id
from caserver.server.state.stored.model import HOUR, Effective

_DEFAULT = Effective()
SHARED_SETTINGS = (
    Setting(
        "LeafCertTTL", "The lifetime of leaves, from `1h` to `8760h` (one year).", default=float(_DEFAULT.leaf_ttl)
    ),
    Setting(
        "IntermediateCertTTL",
        "The lifetime of intermediate certificates. It must be at least three times `LeafCertTTL`.",
        default=float(_DEFAULT.intermediate_ttl),
    ),
    Setting(
        "RootCertTTL",
        "The lifetime of the root CA certificates that caserver generates. It must be at least `IntermediateCertTTL`.",
        default=float(_DEFAULT.root_ttl),
    ),
    Setting(
        "RotationPeriod",
        "The time between two automatic rotations. It has an effect only with `AutoRotate`.",
        default=float(_DEFAULT.rotation_period),
    ),
    Setting(
        "AutoRotate",
        "Replaces a root that caserver has generated [automatically](roots.md#automatic-rotation), after each "
        "`RotationPeriod`.",
        default=_DEFAULT.auto_rotate,
    ),
    Setting(
        "PrivateKeyType",
        "The type of the CA's key: `ec`, `rsa` or [`mldsa`](../guides/post-quantum.md). Changing it rotates the root.",
        default=_DEFAULT.private_key_type,
    ),
    Setting(
        "PrivateKeyBits",
        "The size of the CA's key. For `ec` it is 256, 384 or 521; 224 works with a warning. For `rsa` it is 2048 or "
        "4096. For `mldsa` it is 44, 65 or 87. Changing it rotates the root.",
        default=_DEFAULT.private_key_bits,
    ),
    Setting(
        "LeafKeyType",
        "The type of the keys that servers and workload agents generate for leaves: `ec`, `mldsa-44`, `mldsa-65` or "
        "`mldsa-87`. ML-DSA applies only while the active root has an ML-DSA key.",
        default=CLASSICAL,
    ),
    Setting(
        "CSRMaxPerSecond",
        "How many leaves the cluster signs each second at most. Further requests get the status 429. 0 means no "
        "limit. `caserver init` writes 300 into the files of a new cluster.",
        default=int(_DEFAULT.csr_max_per_second),
    ),
    Setting(
        "CSRMaxConcurrent",
        "How many leaves the cluster signs at the same time at most. It applies only if `CSRMaxPerSecond` is 0. 0 "
        "means no limit.",
        default=_DEFAULT.csr_max_concurrent,
    ),
    Setting(
        "LeafDNSNames",
        "Up to 8 templates that give every leaf a [DNS name](providers.md#dns-names), such as "
        "`{service}.mesh.internal`. Each template is `{service}.` followed by a domain in lower case.",
    ),
    Setting(
        "LeafCommonName",
        "The template for the [common name](providers.md#common-name) of every leaf. It must be one of the templates "
        "in `LeafDNSNames`.",
    ),
    Setting(
        "ClusterID",
        "The UUID in the trust domain `UUID.consul`. You can set it only for a new CA, in the configuration file of "
        "the servers.",
        otherwise="taken from your root, or generated",
    ),
    Setting(
        "TrustDomain",
        "A [trust domain of your choice](providers.md#a-chosen-trust-domain), such as `example.org`. You can set it "
        "only for a new CA, and not together with `ClusterID`.",
        otherwise="`UUID.consul`",
    ),
    Setting(
        "SkipValidate",
        "caserver refuses this setting of Consul, because it would turn off the checks of the lifetimes.",
    ),
)
SHARED_KEYS = keys_of(SHARED_SETTINGS)

# Ranges of Consul's CommonCAProviderConfig.Validate; ``ours`` marks an additional one.
_LEAF_TTL_MIN = 1 * HOUR
LEAF_TTL_MAX = 8760 * HOUR
_INTERMEDIATE_TTL_MIN = 3 * HOUR
_ROTATION_PERIOD_MIN = 1 * HOUR  # ours
_EC_BITS = (224, 256, 384, 521)
_RSA_BITS = (2048, 4096)
_SHOWN_MAX = 100  # characters of a template in a message


def quoted(text: str) -> str:
    """Return a text in quotes, for messages."""
    return json.dumps(text, ensure_ascii=False)


class ConfigReader:
    """Reads one Config. The providers report their faults through it, so that all faults are in Consul's order."""

    def __init__(self, fields: Fields, prefix: str) -> None:
        self.fields = fields
        self._prefix = prefix
        self._undecoded: tuple[Fault, ...] = ()
        self._faulty: frozenset[str] = frozenset()

    def decode(self, own: Callable[[Fields], object]) -> Effective:
        """Decode the shared keys, and those of the provider with ``own``. A value of a wrong type becomes the default."""
        fields, default = self.fields, _DEFAULT
        already = len(fields.faults)
        effective = Effective(
            leaf_ttl=int(fields.duration("LeafCertTTL", default.leaf_ttl)),
            intermediate_ttl=int(fields.duration("IntermediateCertTTL", default.intermediate_ttl)),
            root_ttl=int(fields.duration("RootCertTTL", default.root_ttl)),
            rotation_period=int(fields.duration("RotationPeriod", default.rotation_period)),
            csr_max_per_second=fields.number("CSRMaxPerSecond", default.csr_max_per_second),
            csr_max_concurrent=fields.integer("CSRMaxConcurrent", default.csr_max_concurrent),
            private_key_type=fields.text("PrivateKeyType", default.private_key_type) or "",
            private_key_bits=fields.integer("PrivateKeyBits", default.private_key_bits),
            auto_rotate=fields.flag("AutoRotate"),
        )
        templates, subject = fields.texts("LeafDNSNames"), fields.text("LeafCommonName") or ""
        leaf_key_type = fields.text("LeafKeyType") or CLASSICAL
        own(fields)
        fields.text("ClusterID")
        fields.text("TrustDomain")
        self._undecoded = tuple(fields.faults[already:])
        self._faulty = frozenset(fold(fault.field.rsplit(".", 1)[-1]) for fault in self._undecoded)
        domains = self._domains(templates)
        return structs.replace(
            effective,
            leaf_domains=domains,
            subject_domain=self._subject(subject.strip(), domains),
            leaf_key_type=UNSET if leaf_key_type == CLASSICAL else leaf_key_type,
        )

    def check(self, effective: Effective) -> None:
        """Check the ranges, in the order of Consul's Validate, then by our additional rules."""
        if self.fields.raw("SkipValidate") not in (None, False):
            self.fault("SkipValidate", "would switch the checks of lifetimes off", "leave it out")
        self._check_lifetimes(effective)
        if self.decoded("PrivateKeyType", "PrivateKeyBits"):
            self._check_key(effective.private_key_type, effective.private_key_bits)
        if (name := effective.leaf_key_type) and name not in SETS:
            self.fault("LeafKeyType", f"{quoted(name[:_SHOWN_MAX])} is not known", f"use {LEAF_KEY_CHOICES}")
        for key, value in (
            ("CSRMaxPerSecond", effective.csr_max_per_second),
            ("CSRMaxConcurrent", effective.csr_max_concurrent),
        ):
            if value < 0:
                self.fault(key, f"{value} is negative", "use 0 for no limit", f"{key} must not be negative")

    def cluster_id(self, expected: str | None) -> str | None:
        """Return the ClusterID in Config. It must be the cluster's own, once there is one."""
        given = None if fold("ClusterID") in self._faulty else self.fields.text("ClusterID")
        if given is None:
            return None
        try:
            chosen = normalise_cluster_id(given)
        except ValueError:
            heading = "cluster_id was supplied but was not a valid UUID"
            self.fault("ClusterID", f"{quoted(given)} is not a UUID", "leave it out to have one generated", heading)
            return None
        if expected is not None and chosen != expected:
            self.fault("ClusterID", f"is {chosen}, the cluster is {expected}", "it is fixed at bootstrap: leave it out")
        return chosen

    def trust_domain(self, former: str | None, *, is_fixed: bool) -> str | None:
        """Return the TrustDomain in Config, otherwise the ``former`` one. It is fixed once the CA is initialized."""
        chosen = (self.fields.text("TrustDomain") if self.decoded("TrustDomain") else None) or former
        if chosen is None:
            return None
        shown = quoted(chosen[:_SHOWN_MAX])
        if is_fixed:
            if chosen != former:
                remedy = "leave it out: only a new CA can choose one, with `caserver init -trust-domain`"
                self.fault("TrustDomain", f"is {shown}, but this CA has {former or 'a generated one'}", remedy)
        elif problem := choice_problem(chosen):
            self.fault("TrustDomain", f"{shown} {problem}", "use a name such as example.org")
        elif self.fields.raw("ClusterID"):
            self.fault(
                "ClusterID", "is set beside TrustDomain", "leave it out: a generated ID tells CAs with one name apart"
            )
        return chosen

    def faults(self) -> list[Fault]:
        """Return all faults: first those of decoding, below one heading in the words of mapstructure."""
        rest = [fault for fault in self.fields.faults if fault not in self._undecoded]
        if not self._undecoded:
            return rest
        points = "\n".join(f"* {each}" for each in sorted(fault.heading or str(fault) for fault in self._undecoded))
        heading = f"{self._prefix}error decoding config: {len(self._undecoded)} error(s) decoding:\n\n{points}"
        return [replace(self._undecoded[0], heading=heading), *self._undecoded[1:], *rest]

    def _check_lifetimes(self, effective: Effective) -> None:
        """Each suggested value fits the other lifetimes, once those have their suggested values."""
        leaf, intermediate = effective.leaf_ttl, effective.intermediate_ttl
        needed = 3 * min(max(leaf, _LEAF_TTL_MIN), LEAF_TTL_MAX)  # for the intermediate
        if leaf < _LEAF_TTL_MIN:
            self._lifetime("LeafCertTTL", leaf, "at least 1h", "leaf cert TTL must be greater or equal than 1h0m0s")
        elif leaf > LEAF_TTL_MAX:
            self._lifetime("LeafCertTTL", leaf, "at most 8760h", "leaf cert TTL must be less than 8760h0m0s")
        if intermediate < _INTERMEDIATE_TTL_MIN:
            heading = "Intermediate Cert TTL must be greater or equal than 3h"
            self._lifetime("IntermediateCertTTL", intermediate, f"at least {short_duration(needed)}", heading)
        elif intermediate < needed and self.decoded("LeafCertTTL", "IntermediateCertTTL"):
            least = format_go_duration(needed)
            heading = f"Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>={least})."
            self._lifetime("IntermediateCertTTL", intermediate, f"at least {least}", heading)
        longest = max(intermediate, needed) if self.decoded("LeafCertTTL") else intermediate
        if effective.root_ttl < longest and self.decoded("RootCertTTL", "IntermediateCertTTL"):
            heading = (
                "root cert TTL is set and is not greater than intermediate cert ttl. "
                f"root cert ttl: {format_go_duration(effective.root_ttl)}, "
                f"intermediate cert ttl: {format_go_duration(intermediate)}"
            )
            least = format_go_duration(longest)
            self._lifetime("RootCertTTL", effective.root_ttl, f"at least {least}", heading)
        if effective.rotation_period < _ROTATION_PERIOD_MIN:
            heading = "rotation period must be greater or equal than 1h0m0s"
            self._lifetime("RotationPeriod", effective.rotation_period, "at least 1h", heading)

    def _check_key(self, kind: str, bits: int) -> None:
        if kind == MLDSA:
            if name_of(kind, bits) not in SETS:
                self.fault("PrivateKeyBits", f"{bits} does not fit an ML-DSA key", "use 44, 65 or 87")
        elif kind not in ("ec", "rsa"):
            # Consul's text would mislead somebody who has misspelled mldsa.
            heading = "" if fold(kind).startswith("ml") else "private key type must be either 'ec' or 'rsa'"
            self.fault("PrivateKeyType", f"{quoted(kind)} is not known", 'use "ec", "rsa" or "mldsa"', heading)
        elif kind == "ec" and bits not in _EC_BITS:
            heading = "EC key length must be one of (224, 256, 384, 521) bits"
            self.fault("PrivateKeyBits", f"{bits} does not fit an EC key", "use 224, 256, 384 or 521", heading)
        elif kind == "rsa" and bits not in _RSA_BITS:
            heading = "RSA key length must be 2048 or 4096 bits"
            self.fault("PrivateKeyBits", f"{bits} does not fit an RSA key", "use 2048 or 4096", heading)

    def _domains(self, templates: Iterable[str]) -> tuple[str, ...]:
        """Return the domains of LeafDNSNames, sorted. A text may hold several templates."""
        given = sorted({each.strip() for text in templates for each in text.split(",")} - {""})
        domains = tuple(map(domain_of, given[:DOMAINS_MAX]))
        for template, domain in zip(given, domains, strict=False):
            if domain is None:
                remedy = "write {service}. and a DNS name in lower case, such as {service}.service.consul"
                self.fault("LeafDNSNames", f"{quoted(template[:_SHOWN_MAX])} is not a template", remedy)
        if len(given) > DOMAINS_MAX:
            self.fault("LeafDNSNames", f"has {len(given)} templates", f"use at most {DOMAINS_MAX}")
        return tuple(filter(None, domains))

    def _subject(self, template: str, domains: tuple[str, ...]) -> str | UnsetType:
        """Return the domain of LeafCommonName."""
        if not template:
            return UNSET
        shown, domain = quoted(template[:_SHOWN_MAX]), domain_of(template)
        if domain is None:
            remedy = "write one of LeafDNSNames, such as {service}.mesh.internal: clients may take it for a host name"
            self.fault("LeafCommonName", f"{shown} is not a template with a domain", remedy)
        elif domain not in domains:
            self.fault("LeafCommonName", f"{shown} is not one of LeafDNSNames", "add it there, or change both settings")
        elif not common_name("a", domain):
            problem = f"{shown} leaves no room for a service in {COMMON_NAME_MAX} characters"
            self.fault("LeafCommonName", problem, "use a shorter domain")
        return domain or UNSET

    def decoded(self, *keys: str) -> bool:
        """Return whether all these keys are absent or have the right type."""
        return not self._faulty & {fold(key) for key in keys}

    def _lifetime(self, key: str, seconds: int, wanted: str, heading: str) -> None:
        self.fault(key, f"{format_go_duration(seconds)} is out of range", f"use {wanted}", heading)

    def fault(self, key: str, problem: str, remedy: str, heading: str = "") -> None:
        """Add a fault of ``key``; ``heading`` is Consul's message for it."""
        self.fields.fault(key, problem, remedy, heading=self._prefix + heading if heading else "")
