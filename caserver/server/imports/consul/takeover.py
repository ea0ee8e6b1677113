"""Decides what comes along from a snapshot of Consul, and computes the first state of the new cluster from it.

A CA in Vault can also move without a snapshot, while Consul lists only one root. The new cluster then takes the root at
Consul's ``root_pki_path``, and has no tokens. If that root has no URI, ``cluster_id`` must be Consul's trust domain without
``.consul``.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from immutables import Map
from msgspec.structs import replace

from caserver.common.text import pem
from caserver.common.text.fields import Fields, Secret, fold
from caserver.common.text.times import format_time
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe, is_issued_by, load_certificate
from caserver.pki.spiffe import normalise_cluster_id
from caserver.server.acl.gate import TokenHasher
from caserver.server.ca_settings.configuration import DEFAULT_PROVIDER, CAConfiguration, Formats, parse_initial, seal
from caserver.server.imports.consul import records
from caserver.server.imports.consul.access import Access
from caserver.server.keys.bundles import BLANK_NONCE, TakeoverKeys
from caserver.server.keys.private_keys import OperatorKey, SignOnlyKey
from caserver.server.node.archive import Meta
from caserver.server.state.stored.acl import ANONYMOUS_ID, ACLState, with_tokens
from caserver.server.state.stored.model import TAKEN_OVER, CARoot, CAState, Configuration, Effective, Index, Removals
from caserver.server.state.views.lineage import root_of

_KEY_TYPE = ("PrivateKeyType", "PrivateKeyBits")
# The keys that have an effect in Consul. It stores any other one, too, and that must not get an effect here.
_SHARED = ("LeafCertTTL", "IntermediateCertTTL", "RootCertTTL", "RotationPeriod", "CSRMaxPerSecond", "CSRMaxConcurrent")
_OF_PROVIDER = {
    DEFAULT_PROVIDER: ("PrivateKey", "RootCert"),
    "vault": (
        *("Address", "Token", "AuthMethod", "Namespace", "RootPKIPath", "RootPKINamespace", "IntermediatePKIPath"),
        *("IntermediatePKINamespace", "CAFile", "CAPath", "CertFile", "KeyFile", "TLSServerName", "TLSSkipVerify"),
    ),
}
_SKIPPED = {  # by the type of a record; the others describe only Consul's own work
    0: "catalog entries",
    2: "keys and values",
    3: "sessions",
    4: "legacy tokens",
    7: "prepared queries",
    12: "intentions",
    22: "config entries",
    25: "binding rules",
    27: "auth methods",
    35: "peerings",
}
_ROOTS_MAX = 100  # certificates; the search for paths between them is quadratic
_INDEX_MAX = 1 << 62
_OTHER_WAY = "rotate to a self-signed root in Consul, save again, and later see: caserver help external-root"
_MOVE_MAX = 90 * 24 * 3600  # seconds in which Consul may go on issuing leaves below an intermediate


class Takeover:
    """The CA, tokens and policies of a snapshot; InvalidArchive if a new cluster cannot begin with them."""

    def __init__(self, meta: Meta, found: records.Records, formats: Formats) -> None:
        given, roots = found.of(records.Configuration), found.of(records.Root)
        _require_supported(meta, found, given, roots)
        self._meta, self._formats = meta, formats
        self.datacenter, self.version, self.provider = found.datacenter, found.version, given[0].provider
        self.left_out: list[tuple[str, str]] = []  # what, and why
        self.settings = self._known(given[0].config)  # with secrets
        # A snapshot does not tell the lifetime that Consul used before its latest change, so the default counts, too.
        leaf_ttl = int(max(Fields(self.settings).duration("LeafCertTTL", 0), Effective().leaf_ttl))
        saved_at = meta.saved_at or 0
        ordered = sorted(roots, key=lambda each: (each.active, each.rotated_out_at or saved_at, each.id))
        try:
            self.cluster_id = normalise_cluster_id(given[0].cluster_id)
            self.roots = [
                _root(each, epoch, leaf_ttl, saved_at) for epoch, each in enumerate(ordered, 1)
            ]  # active: last
            _require_issuer(ordered[-1], found, saved_at)
            self.roots = _with_chains(self.roots, saved_at)
        except (InvalidConfig, ValueError) as exc:
            reason = f"the cluster ID or a certificate in the snapshot is not usable ({exc})"
            raise InvalidArchive(f"{reason}; rotate to another root in Consul, and save again") from exc
        self._key = self._take_key(found) if self.provider == DEFAULT_PROVIDER else None
        self._drop_refused_settings()
        self.access = Access(found, saved_at=saved_at)
        self.left_out += self.access.left_out
        self.left_out += [
            (name, f"{found.counts[kind]} in all") for kind, name in _SKIPPED.items() if found.counts[kind]
        ]

    def configuration(self, provider: str | None = None, ca_config: Mapping[str, object] = Map()) -> CAConfiguration:
        """Return the configuration. If a server's file names the same external provider, its way there replaces Consul's."""
        if Fields(ca_config).raw("TrustDomain"):
            raise InvalidArchive(
                f"a CA of Consul keeps its trust domain {self.cluster_id}.consul; remove trust_domain from ca_config"
            )
        settings, keys = self.settings, {fold(key) for key in self._formats[self.provider].keys}
        if provider == self.provider != DEFAULT_PROVIDER:
            settings = {key: value for key, value in settings.items() if fold(key) not in keys}
            settings |= {key: value for key, value in ca_config.items() if fold(key) in keys}
        try:
            return parse_initial(self.provider, settings, self._formats)
        except InvalidConfig as exc:
            remedy = f'write ca_provider = "{self.provider}" and its settings into connect {{ }} of every server'
            raise InvalidArchive(f"the settings of the provider do not work here; {remedy}:\n{exc.detail}") from exc

    def state(self, configuration: CAConfiguration, keys: TakeoverKeys) -> CAState:
        """Return the state to restore. It is the same for the same snapshot, configuration and cluster secret."""
        *former, active = self.roots
        if self._key is None:  # the first leader activates the root, with an intermediate of its own
            active = replace(active, active=False)
        else:
            sealed = keys.ca.seal_root_key(self._key, root_id=active.id, nonce=BLANK_NONCE)
            active = replace(active, sealed_key=sealed, own=configuration.private_key is not None)
        state = CAState(
            cluster_id=self.cluster_id,
            index=Index(self._meta.index),  # clients that come from Consul wait for a higher one
            ca_epoch=active.epoch,
            sealed_hmac_key=keys.sealed_hmac_key(self.cluster_id, self._meta.id),
            configuration=Configuration(seal(configuration, keys.configuration, BLANK_NONCE), Index(1), Index(1)),
            roots=tuple(sorted((*former, active), key=lambda root: root.id)),
            removals=Removals(initial_tokens=()),  # so the leader creates acl.tokens.initial_management
        )
        return replace(keys.with_derived_nonces(state), acl=self._acl(state, TokenHasher(keys.tokens)))

    def _acl(self, state: CAState, hasher: TokenHasher) -> ACLState:
        """Return the tokens and policies. The snapshot has no ACL mode, so the files of the servers decide it."""
        tokens = {
            token.accessor_id: replace(token, secret_hash=hasher.hash(state, secret))
            if token.accessor_id != ANONYMOUS_ID
            else token
            for token, secret in self.access.tokens
        }
        return with_tokens(ACLState(policies=Map(self.access.policies)), list(tokens.values()))

    def _known(self, config: Mapping[str, object]) -> dict[str, object]:
        """Return the settings that Consul reads: it ignores the case of a key, but prefers its own spelling."""
        names = {key.lower(): key for key in (*_SHARED, *_KEY_TYPE, *_OF_PROVIDER[self.provider])}
        if "authmethod" in names:  # Consul translates the other keys of its file before it stores them
            names["auth_method"] = "AuthMethod"
        given = sorted(
            (key for key, value in config.items() if value != ""), key=lambda key: (key in names.values(), key)
        )
        self.left_out += [(f"setting {key}", "it has no effect here") for key in given if key.lower() not in names]
        return {names[key.lower()]: config[key] for key in given if key.lower() in names}

    def _take_key(self, found: records.Records) -> SignOnlyKey:
        """Return the key of the active root. Make the settings agree with that root, or the next change would replace it."""
        root, settings = self.roots[-1], self.settings
        own, has_root = settings.pop("PrivateKey", None), settings.pop("RootCert", None)
        if isinstance(own, str) and (key := _key_of(root, own)):
            settings |= {"PrivateKey": pem.private_key(own)} | ({"RootCert": root.pem} if has_root else {})
            return key
        candidates = (_key_of(root, each.private_key) for each in found.of(records.ProviderState))
        key = next(filter(None, candidates), None)
        if key is None:
            raise InvalidArchive(f"the snapshot has no usable key for the active root {root.id}; save another one")
        if own or has_root:
            self.left_out.append(("settings PrivateKey and RootCert", "they are not those of the active root"))
        for name, value in zip(_KEY_TYPE, (root.key_type, root.key_bits), strict=True):
            if settings.get(name, value) != value:
                self.left_out.append((f"setting {name}", f"the active root has {value}"))
            settings[name] = value
        return key

    def _drop_refused_settings(self) -> None:
        """Keep each shared setting that is valid beside those kept before. Lifetimes limit each other, so try thrice."""
        kept: dict[str, object] = {}
        for group in (_KEY_TYPE, *((key,) for key in _SHARED * 3)):
            wanted = kept | {key: self.settings[key] for key in group if key in self.settings}
            with suppress(InvalidConfig):
                parse_initial(DEFAULT_PROVIDER, wanted, self._formats)
                kept = wanted
        for key in (*_KEY_TYPE, *_SHARED):
            if key not in kept and self.settings.pop(key, None) is not None:
                self.left_out.append((f"setting {key}", "caserver refuses its value, and uses the default"))


def _require_supported(
    meta: Meta, found: records.Records, given: list[records.Configuration], roots: list[records.Root]
) -> None:
    if len(given) != 1 or sum(each.active for each in roots) != 1:
        raise InvalidArchive("the snapshot of Consul contains no CA; save it from a cluster with Connect enabled")
    if given[0].provider not in _OF_PROVIDER:
        remedy = "change Consul to the provider consul or vault, and save again"
        raise InvalidArchive(f"caserver does not have the CA provider {given[0].provider[:64]!r}; {remedy}")
    if not found.datacenter:
        raise InvalidArchive(
            "the snapshot names no datacenter, because its catalog has no server yet; save another one"
        )
    if sum(1 + len(each.intermediate_certs) for each in roots) > _ROOTS_MAX:
        remedy = "save again when Consul has removed its former roots"
        raise InvalidArchive(f"the snapshot has more than {_ROOTS_MAX} CA certificates; {remedy}")
    if not 0 <= meta.index < _INDEX_MAX or len({each.id for each in roots}) < len(roots):
        raise InvalidArchive("the snapshot is damaged: its index is invalid, or it has a root twice; use another one")


def _require_issuer(root: records.Root, found: records.Records, saved_at: int) -> None:
    """Refuse an active root under which the new cluster cannot issue leaves."""
    in_vault = any(describe(each).subject.startswith("CN=sec-") for each in root.intermediate_certs)
    states = (each for each in found.of(records.ProviderState) if each.root_cert.strip() == root.root_cert.strip())
    if in_vault or any(each.intermediate_cert for each in states):
        raise InvalidArchive("this is a snapshot of a secondary datacenter, which has no root; save one of the primary")
    facts, (configuration,) = describe(root.root_cert), found.of(records.Configuration)
    if facts.issuer != facts.subject and configuration.provider == DEFAULT_PROVIDER:
        raise InvalidArchive(f"Consul's active root {root.id} is an intermediate CA; {_OTHER_WAY}")
    if facts.issuer != facts.subject and len(found.of(records.Root)) > 1:  # none would lead to the external root
        raise InvalidArchive(
            f"Consul's active root {root.id} is an intermediate CA; save again when Consul lists no other root"
        )
    if facts.not_after <= saved_at:
        raise InvalidConfig(f"the active root expired at {format_time(facts.not_after)}")


def _root(given: records.Root, epoch: int, leaf_ttl: int, saved_at: int) -> CARoot:
    """Describe a root by its certificate. Of its chain, only cross-signed certificates stay: we have no other issuer's key."""
    text = pem.without_keys(given.root_cert)
    facts, certificate = describe(text), load_certificate(text)
    if facts.id != given.id:
        raise InvalidConfig(f"the ID of the root {facts.id} is not the hash of its certificate")
    chain = [each for listed in given.intermediate_certs for each in pem.certificates(listed)]
    links = tuple(each for each in chain if not is_issued_by(load_certificate(each), certificate))
    provider = given.name.partition(" ")[0].lower()  # "Vault CA Root Cert"
    return replace(
        root_of(text, name=given.name, provider=provider, intermediates=links),
        active=given.active,
        activated_at=saved_at if given.active else facts.not_before,
        rotated_out_at=None if given.active else given.rotated_out_at or saved_at,
        leaf_ttl_max=leaf_ttl,
        create_index=TAKEN_OVER,
        epoch=epoch,
    )


def _with_chains(roots: list[CARoot], saved_at: int) -> list[CARoot]:
    """List an intermediate that Consul uses as a root, and each CA above it, as roots of their own.

    Consul's leaves do not carry these certificates, so the trust bundle must have them while Consul signs.
    """
    found: dict[str, CARoot] = {}
    for root in roots:
        facts = describe(root.pem)
        if facts.issuer == facts.subject:
            found[root.id] = root
            continue
        until = min(root.not_after, saved_at + _MOVE_MAX) if root.active else 0
        first, *above = pem.certificates(root.pem)
        for each in above:
            given = records.Root(describe(each).id, root.name, each, active=False, rotated_out_at=root.rotated_out_at)
            found.setdefault(given.id, replace(_root(given, 0, root.leaf_ttl_max, saved_at), leaf_not_after_max=until))
        found[root.id] = replace(root, pem=first, leaf_not_after_max=until)
    return sorted(found.values(), key=lambda root: root.epoch)


def _key_of(root: CARoot, text: str) -> SignOnlyKey | None:
    """Return the key in ``text`` if it is usable and belongs to ``root``."""
    with suppress(InvalidConfig):
        key = OperatorKey(Secret(text)).load()
        if key.public_key() == load_certificate(root.pem).public_key():
            return key
    return None
