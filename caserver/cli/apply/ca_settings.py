"""The block ``ca``: settings of the CA. Settings and secrets that it omits stay, and so does the root."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from caserver.cli.apply.blocks import Block
from caserver.cli.apply.cluster import Cluster, Stored
from caserver.cli.apply.hcl import Table
from caserver.cli.apply.plan import Change, Declarations, Declared, Difference, Kind, Plan, Write, refused_at
from caserver.cli.ca.connect_ca import FORCE
from caserver.cli.calls import routes
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.text.fields import REDACTED, Fields, fold, short_duration, with_go_durations
from caserver.common.text.setting import defaults_of
from caserver.server.ca_settings.config_reader import SHARED_SETTINGS, ConfigReader
from caserver.server.ca_settings.configuration import OWN_ROOT_KEYS, known_keys, snake_case
from caserver.server.config.former_keys import without_sources
from caserver.server.operations.ca import Effect
from caserver.server.providers.known_keys import VAULT_SETTINGS
from caserver.server.providers.registry import config_formats
from caserver.server.providers.vault import config_keys as vault_keys
from caserver.server.state.stored.model import Effective

if TYPE_CHECKING:
    from caserver.common.answers.ca import ConfigurationPatch, SettingChange

_PROVIDER = "Provider"
_FORMATS = config_formats({}, None)
_KEYS = tuple(dict.fromkeys(key for provider in _FORMATS for key in known_keys(_FORMATS, provider)))
_DEFAULTS = {
    key: short_duration(value) if isinstance(value, float) else value
    for key, value in defaults_of(SHARED_SETTINGS).items()
} | {"LeafDNSNames": [], "LeafCommonName": ""}
_LOGINS = ("Token", "TokenFile", "AuthMethod")  # at Vault; one replaces the others
_VAULT_DEFAULTS = {
    setting.key: "" if setting.default is None else setting.default
    for setting in VAULT_SETTINGS
    if setting.key not in _LOGINS
}
# A setting whose valid values depend on another one. If a file omits that one, only the cluster can judge.
_DEPENDS_ON = {
    "IntermediateCertTTL": "LeafCertTTL",
    "RootCertTTL": "IntermediateCertTTL",
    "PrivateKeyBits": "PrivateKeyType",
    "LeafCommonName": "LeafDNSNames",
}
_NO_ROOT = "apply never changes the root. Correct the file, or first make this change with `caserver config set`"


class CASettings(Kind[Table, Table]):
    """A value has the keys of Config in the spelling of the API, and the provider."""

    key = "ca"
    is_named = False

    def read(self, _name: str, block: Block) -> Table:
        """Refuse the settings of an operator's root: an old file would bring back a former chain or key."""
        provider = block.fields.text("provider", one_of=list(_FORMATS))
        keys = known_keys(_FORMATS, provider) if provider else _KEYS
        settings = {key: value for key in keys if (value := block.fields.raw(snake_case(key))) is not None}
        for key in settings.keys() & OWN_ROOT_KEYS:
            block.fault(key, "belongs to the root, which no file declares", "leave it out; the present root stays")
        _check(block, settings)
        block.finish()
        return ({_PROVIDER: provider} if provider else {}) | with_go_durations(settings)

    def stored(self, cluster: Cluster) -> dict[str, Stored[Table]]:
        """Include the defaults, so that an export also guards the settings that nobody has set yet."""
        configuration = cluster.configuration
        spellings = {fold(key): key for key in _KEYS}
        given = _without_secrets(without_sources(configuration["Config"]))
        settings = {spellings.get(fold(key), key): value for key, value in given.items()}
        kept = {key: value for key, value in settings.items() if key not in OWN_ROOT_KEYS}
        provider = configuration["Provider"]
        defaults = _DEFAULTS | (_VAULT_DEFAULTS if provider == "vault" else {})
        return {"": Stored({_PROVIDER: provider, **defaults, **kept}, configuration["ModifyIndex"])}

    def wanted(self, declared: Declared[Table], present: Table | None) -> Table:
        """Keep the settings that the block omits."""
        return {**(present or {}), **declared.value}

    def shown(self, value: Table) -> Table:
        """Spell the keys as the files of a server do."""
        return {snake_case(key): setting for key, setting in value.items()}

    def plan(self, plan: Plan, differences: Sequence[Difference[Table, Table]], _: Mapping[str, Stored[Table]]) -> None:
        """The leader says whether values differ in more than their spelling, and what follows from them."""
        (difference,) = differences
        declared = cast("Declared[Table]", difference.declared)
        present = difference.stored.value or {}
        changed = {key: value for key, value in declared.value.items() if value != present.get(key)}
        if _PROVIDER in changed:
            problem = f"the cluster has the provider {present[_PROVIDER]}, so this needs a new root"
            declared.block.fault(_PROVIDER, problem, _NO_ROOT)
            return
        if any(changed.get(key) for key in _LOGINS):
            changed = {key: None for key in _LOGINS if key not in declared.value} | changed
        patch: ConfigurationPatch = {"Config": changed}
        query = {"cas": str(difference.stored.version), **plan.cluster.consent}
        with refused_at(declared.block):
            answer = plan.cluster.send(routes.PUT_CA_PLAN, patch, {**query, "patch": "true"})
            for fault in answer["Faults"]:
                declared.block.fault("", fault)
            if answer["Effect"] == Effect.ROTATE:
                declared.block.fault("", f"needs a new root, because {answer['Reason']}", _NO_ROOT)
            if NoteCode.ROTATION_BECOMES_DUE in (
                note.code for note in notes_of(answer["Effects"], answer.get("EffectCodes"))
            ):
                declared.block.fault("", "needs a new root, because the root is older than rotation_period", _NO_ROOT)
            if changes := [change for change in answer["Changes"] if change["Key"] != FORCE]:
                plan.writes.append(Write(self._change(changes), partial(_write, plan.cluster, patch, query)))
                plan.warnings += answer["Warnings"]
                plan.effects += answer["Effects"]
            if answer["Effect"] == Effect.RENEW:
                plan.effects.append(f"The root stays; its intermediate is renewed: {answer['Reason']}.")

    def _change(self, changes: Sequence[SettingChange]) -> Change:
        before = {change["Key"]: _typed(change["From"]) for change in changes}
        after = {
            change["Key"]: "<replaced>" if change["To"] == change["From"] else _typed(change["To"])
            for change in changes
        }
        return Change(self.key, "", self.shown(before), self.shown(after))


def _write(cluster: Cluster, patch: ConfigurationPatch, query: Mapping[str, str]) -> None:
    cluster.send(routes.PATCH_CA_CONFIGURATION, patch, query)


def _typed(text: str) -> object:
    """Return a value of the leader's plan as a file would have it."""
    return json.loads(text) if re.fullmatch(r"true|false|0|[1-9][0-9]{0,17}", text) else text


def _check(block: Block, settings: Table) -> None:
    """Note the faults of the settings that all providers share, and wrong types of the others."""
    reader = ConfigReader(Fields(settings), "")
    reader.check(reader.decode(vault_keys.read))
    for fault in reader.faults():
        key, _, inner = fault.field.partition(".")
        if key in settings and (_DEPENDS_ON.get(key, key) in settings or not reader.decoded(key)):
            block.fault(key, f"{inner}: {fault.problem}" if inner else fault.problem, fault.remedy)


def _without_secrets(config: Table) -> Table:
    return {
        key: _without_secrets(value) if isinstance(value, Mapping) else value
        for key, value in config.items()
        if value not in (None, REDACTED)
    }


def effective(present: Table, declarations: Declarations) -> Effective:
    """Return the settings in force after the block ``ca``, if there is one."""
    declared = declarations.get(CASettings.key, {}).get("")
    return ConfigReader(Fields({**present, **(declared.value if declared else {})}), "").decode(lambda _: None)
