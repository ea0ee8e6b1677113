"""Step 1 of a rotation: plan the change. It decides what a new configuration needs.

Planning is pure: it needs only the state and the provider's answer. The same plan is shown and carried out.
"""

from __future__ import annotations

from msgspec import Struct

from caserver.authority.rotation.barred_roots import require_not_barred
from caserver.authority.rotation.former_roots import distrust_warnings
from caserver.authority.rotation.intent import Intent
from caserver.authority.rotation.plan_texts import effects, steps
from caserver.authority.rotation.root_change import (
    expected_root_change,
    path_length_to,
    root_public_key,
    with_effective,
)
from caserver.errors import InvalidConfig
from caserver.fields import Fault, fault_text
from caserver.operations.ca import Effect, Plan
from caserver.pki.certificates import format_time, path_length_limit
from caserver.pki.operator_root import dns_name_faults
from caserver.providers.ports import Inspection
from caserver.state.configuration import CAConfiguration, same_meaning
from caserver.state.lifecycle import latest_rotation, rotation_at
from caserver.state.model import CARoot, CAState, Index
from caserver.state.settings import changes

_ORDER = tuple(Effect)  # smallest effect first


class PlannedChange(Struct, frozen=True):
    """The plan with the intent that it carries out, and the indexes it was decided on."""

    plan: Plan
    intent: Intent
    expect_index: Index  # ModifyIndex of the present configuration; 0: there is none
    expect_epoch: int


def plan_change(
    state: CAState, intent: Intent, *, stored: CAConfiguration, inspection: Inspection, now: int
) -> PlannedChange:
    """Plan the change from the configuration ``stored`` to ``intent``, for which the provider found ``inspection``.

    InvalidConfig if the root in force does not allow it.
    """
    active, wanted = state.active_root, intent.configuration
    effect, reason = _effect(active, wanted, stored, inspection)
    if _ORDER.index(effect) <= _ORDER.index(intent.at_least) and intent.at_least is not Effect.NOTHING:
        effect, reason = intent.at_least, intent.reason
    _check(active, wanted, stored, inspection, effect)
    if active is None and state.change is None and not state.cleanups:  # so no key of this cluster exists
        require_own_path(inspection)
    if effect is Effect.ROTATE:
        require_not_barred(state, inspection.root_pem, now, key=root_public_key(wanted, inspection.root_pem))
        _require_short_paths(state, wanted, inspection, now)
    _require_usable(state, intent, inspection, now)
    index = state.configuration_index
    rotation = expected_root_change(state, wanted, inspection, now) if effect is Effect.ROTATE else None
    changed, distrusted = changes(stored, wanted), state.root(intent.distrusts)
    next_rotation = rotation_at(with_effective(state, wanted)) if effect is Effect.STORE else None
    plan = Plan(
        effect=effect,
        modify_index=index,
        reason=reason,
        warnings=(
            *inspection.warnings,
            *_warnings(effect, active, wanted, stored, now),
            *(() if rotation is None else _limit_warnings(inspection.root_pem)),
            *distrust_warnings(state, distrusted),
            *_return_warnings(state.root(intent.returns_to), wanted, now),
        ),
        steps=steps(effect, state, wanted, rotation, now, distrusted=distrusted),
        effects=effects(state, changed, wanted, next_rotation, now),
        changes=changed,
        permissions=inspection.needs,
        rotation=rotation,
    )
    return PlannedChange(plan=plan, intent=intent, expect_index=index, expect_epoch=state.ca_epoch)


def require_own_path(inspection: Inspection) -> None:
    """Refuse the keys that a new cluster finds under its names: its cleanup would delete those of another cluster."""
    for name in inspection.own_keys:
        remedy = "set a path of its own; to replace a lost cluster, start with `-restore` and its backup instead"
        raise InvalidConfig(
            f"IntermediatePKIPath: has the key {name} of another cluster with this trust domain; {remedy}"
        )


def keeps_external_root(intent: Intent, stored: CAConfiguration) -> bool:
    """Return whether the root at a provider stays, whatever other roots the provider has there now."""
    wanted = intent.configuration
    same_place = wanted.provider == stored.provider and wanted.settings.root_place == stored.settings.root_place
    return wanted.settings.keeps_root_key and same_place and intent.at_least is not Effect.ROTATE


def _effect(
    active: CARoot | None, wanted: CAConfiguration, stored: CAConfiguration, inspection: Inspection
) -> tuple[Effect, str]:
    """Return the effect, and the reason why root or intermediate change."""
    if active is None:
        return Effect.ROTATE, "there is no root yet"
    if reason := _other_root(active, wanted, stored, inspection):
        return Effect.ROTATE, reason
    if same_meaning(stored, wanted):
        return Effect.NOTHING, ""
    if _intermediate_settings(stored) == _intermediate_settings(wanted):
        return Effect.STORE, ""
    return Effect.RENEW, "settings of the intermediate change"


def _other_root(active: CARoot, wanted: CAConfiguration, stored: CAConfiguration, inspection: Inspection) -> str:
    """Return why the configuration needs another root; empty if the active one stays."""
    if stored.provider != wanted.provider:
        return f"the provider changes from {stored.provider} to {wanted.provider}"
    if wanted.settings.keeps_root_key:
        stays = keeps_external_root(Intent(wanted), stored) or inspection.root_id == active.id
        return "" if stays else f"there is another root at the new {wanted.settings.root_setting[0]}"
    if wanted.root_cert is not None:
        return "" if inspection.root_id == active.id else "RootCert is another root"
    if wanted.private_key is not None:
        like = stored.root_cert is None and not any(each.key == "PrivateKey" for each in changes(stored, wanted))
        return "" if like else "PrivateKey is another key"
    present, key = f"{active.key_type} {active.key_bits}", _key(wanted)
    return "" if present == key else f"the key type changes from {present} to {key}"


def _key(configuration: CAConfiguration) -> str:
    return f"{configuration.effective.private_key_type} {configuration.effective.private_key_bits}"


def _check(
    active: CARoot | None, wanted: CAConfiguration, stored: CAConfiguration, inspection: Inspection, effect: Effect
) -> None:
    """Raise InvalidConfig for a change that the root in force does not allow."""
    if active is None:
        return
    stays_external = wanted.provider == stored.provider and wanted.settings.keeps_root_key
    if effect is Effect.ROTATE and stays_external and inspection.root_id == active.id:
        key, value = wanted.settings.root_setting
        remedy = f"create another root there and make it the default issuer, or set another {key}"
        raise InvalidConfig(str(Fault(key, f"{value} has no other root", remedy)))
    if effect is Effect.ROTATE or wanted.private_key is None or _key(wanted) == _key(stored):
        return
    present = f"{active.key_type} {active.key_bits}"
    if _key(wanted) != present:
        problem = f"{_key(wanted)} does not fit your own root, whose key is {present}"
        remedy = "give another RootCert and PrivateKey, or run `caserver connect ca rotate` first to generate a root"
        raise InvalidConfig(fault_text([Fault("Config.PrivateKeyType", problem, remedy)]))


def _require_usable(state: CAState, intent: Intent, inspection: Inspection, now: int) -> None:
    """Refuse a former root that ends before a new leaf.

    Refuse DNS names that any root excludes, too: a proxy that trusts only this root would reject new leaves.
    """
    for pem in dict.fromkeys(filter(None, (inspection.root_pem, *(root.pem for root in state.roots)))):
        if faults := dns_name_faults(pem, intent.configuration.effective.leaf_domains):
            raise InvalidConfig(fault_text(faults))
    former = state.root(intent.returns_to)
    if former is not None and former.not_after < now + intent.configuration.effective.leaf_ttl:
        expires = format_time(former.not_after)
        raise InvalidConfig(f"the former root {former.id} expires at {expires}, before a leaf that is issued now")


def _require_short_paths(state: CAState, wanted: CAConfiguration, inspection: Inspection, now: int) -> None:
    """Refuse a rotation whose chain is too long for a listed root, before the provider creates anything."""
    for root in state.roots:
        limit = path_length_limit(root.pem)
        if limit is None or (length := path_length_to(root, state, wanted, inspection.root_pem, now)) <= limit:
            continue
        remedy = "wait until that root is removed"
        if root.active and limit:
            remedy = f"rotate to a root of the provider consul first, and {remedy}"
        raise InvalidConfig(
            f"the root {root.id} limits the path length to {limit}, but new leaves would need {length}, so proxies that "
            f"know only this root would reject them; {remedy}, or accept that with ForceWithoutCrossSigning = true"
        )


def _limit_warnings(root_pem: str | None) -> tuple[str, ...]:
    if root_pem is None or (limit := path_length_limit(root_pem)) is None:
        return ()
    warning = (
        f"the new root limits the path length to {limit}; each later rotation needs one CA certificate below it, and an "
        "intermediate one more, so a later rotation may be refused while this root is listed"
    )
    return (warning,)


def _intermediate_settings(configuration: CAConfiguration) -> tuple[object, ...]:
    """Return the settings that need another intermediate if they change."""
    if not configuration.settings.has_intermediate:
        return ()
    effective = configuration.effective
    return (configuration.settings.place, effective.intermediate_ttl, effective.leaf_domains, _key(configuration))


def _warnings(
    effect: Effect, active: CARoot | None, wanted: CAConfiguration, stored: CAConfiguration, now: int
) -> list[str]:
    if active is None or effect is not Effect.ROTATE:
        return []
    found = []
    if stored.private_key is not None and not wanted.settings.keeps_root_key and wanted.private_key is None:
        found.append(f"your own root {active.id} is replaced by a generated root")
    if wanted.force_without_cross_signing:
        found.append("without cross-signing, proxies reject new leaves until they have fetched the new root")
    elif active.not_after <= now:
        found.append(f"root {active.id} has expired and cannot cross-sign the new root")
    return found


def _return_warnings(former: CARoot | None, wanted: CAConfiguration, now: int) -> tuple[str, ...]:
    """Warn if ``AutoRotate`` would end the return to a former root."""
    if former is None or former.own or not wanted.effective.auto_rotate or now < latest_rotation(former):
        return ()
    remedy = "to keep it, run first: caserver connect ca update AutoRotate=false"
    return (f"AutoRotate replaces this root at once, because a third of its lifetime or less is left; {remedy}",)
