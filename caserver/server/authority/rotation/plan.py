"""Step 1 of a rotation: plan the change. It decides what a new configuration needs.

Planning is pure: it needs only the state and the provider's answer. The same plan is shown and carried out.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Fault, fault_text
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig
from caserver.pki.certificates import describe, load_certificate, uses_mldsa
from caserver.pki.chain import named
from caserver.pki.given_chain import strict_warnings
from caserver.pki.name_constraints import readable_limits
from caserver.pki.operator_root import dns_name_faults, operator_chain
from caserver.remedies import outside, run
from caserver.server.authority.grants.claims import require_claims_allowed, template_warnings
from caserver.server.authority.post_quantum.rules import algorithms_after, require_generated, way_back_warnings
from caserver.server.authority.rotation.barred_roots import require_not_barred
from caserver.server.authority.rotation.bridge import Bridge, SameRoot, bridge
from caserver.server.authority.rotation.chain_proof import java_warnings
from caserver.server.authority.rotation.former_roots import distrust_warnings
from caserver.server.authority.rotation.intent import Intent
from caserver.server.authority.rotation.path_limits import limit_warnings
from caserver.server.authority.rotation.plan_texts import chain_effect, effects, name_warnings, steps
from caserver.server.authority.rotation.returning_root import return_warnings, returning_roots
from caserver.server.authority.rotation.root_change import (
    expected_root_change,
    left_behind_warning,
    new_links,
    with_effective,
    with_pods,
)
from caserver.server.authority.rotation.weak_keys import weak_key_warnings
from caserver.server.ca_settings.comparison import changes
from caserver.server.ca_settings.configuration import CAConfiguration, same_meaning, same_pem
from caserver.server.holders.pods import NO_PODS, PodWait
from caserver.server.holders.reissue import reissue_time
from caserver.server.operations.ca import Effect, Plan, RootChange
from caserver.server.providers.ports import Inspection
from caserver.server.state.machine.device_keys import is_destroyed
from caserver.server.state.machine.revocation import is_unfinished, revoked_roots
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.model import CARoot, CAState, Index
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.leaf_contents import NameRules
from caserver.server.state.views.lifecycle import EXTERNAL_LEAD, latest_rotation, rotation_at
from caserver.server.state.views.lineage import Lineage, lineage
from caserver.server.state.views.links import NewChains, offered
from caserver.server.state.views.partner_views import rotation_warnings

_ORDER = tuple(Effect)  # smallest effect first


class PlannedChange(Struct, frozen=True):
    """The plan with the intent that it carries out, and the indexes it was decided on."""

    plan: Plan
    intent: Intent
    way: Bridge
    expect_index: Index  # ModifyIndex of the present configuration; 0: there is none
    expect_epoch: int


class _Decision(Struct, frozen=True):
    """A change that has passed all checks, with the facts from which its plan is written."""

    state: CAState
    stored: CAConfiguration
    intent: Intent
    inspection: Inspection
    new: Lineage
    effect: Effect
    has_new_chain: bool  # another root, or other given certificates below the same root
    way: Bridge
    rotation: RootChange | None
    now: int


def plan_change(
    state: CAState,
    intent: Intent,
    *,
    stored: CAConfiguration,
    inspection: Inspection,
    now: int,
    leaves: int = 0,
    pods: PodWait = NO_PODS,
) -> PlannedChange:
    """Plan the change from the configuration ``stored`` to ``intent``, for which the provider found ``inspection``.

    ``leaves`` is how many leaves a rotation replaces, apart from those of ``pods``.
    InvalidConfig if the root in force does not allow the change. Every new chain is compared with the barred roots, also that
    of a renewal, so no configuration makes a compromised key trusted again.
    """
    active, wanted = state.active_root, intent.configuration
    new = inspection.lineage(wanted)
    effect, reason = _effect_of_intent(active, intent, stored, inspection)
    require_generated(wanted, (inspection.root_pem, *inspection.chain))
    _check(active, wanted, stored, inspection, effect)
    if _is_before_first_change(state):
        require_own_path(inspection)
    has_new_chain = effect is Effect.ROTATE or (effect is Effect.RENEW and _has_other_chain(active, inspection))
    way: Bridge = SameRoot()
    if has_new_chain:
        intent = _checked_against_barred_roots(state, intent, inspection, effect, now)
        way = bridge(state, new, wanted, now, distrusts=intent.distrusts, force=intent.force)
    _require_usable(state, intent, inspection, now)
    rotation = None
    if effect is Effect.ROTATE:
        rotation = with_pods(expected_root_change(state, wanted, inspection, way, now, leaves), pods)
    decision = _Decision(state, stored, intent, inspection, new, effect, has_new_chain, way, rotation, now)
    plan, index = _written_plan(decision, reason, leaves, pods), state.configuration_index
    return PlannedChange(plan=plan, intent=intent, way=way, expect_index=index, expect_epoch=state.ca_epoch)


def _effect_of_intent(
    active: CARoot | None, intent: Intent, stored: CAConfiguration, inspection: Inspection
) -> tuple[Effect, str]:
    """Return effect and reason: those of the request, unless the new configuration needs a larger effect."""
    effect, reason = _effect(active, intent, stored, inspection)
    if intent.at_least is not Effect.NOTHING and _ORDER.index(intent.at_least) >= _ORDER.index(effect):
        return intent.at_least, intent.reason
    return effect, reason


def _is_before_first_change(state: CAState) -> bool:
    """Return whether a cluster from a snapshot of Consul has roots, but cannot have a key at its provider yet."""
    return state.active_root is None and bool(state.roots) and state.change is None and not state.cleanups


def _checked_against_barred_roots(
    state: CAState, intent: Intent, inspection: Inspection, effect: Effect, now: int
) -> Intent:
    """Return the intent with the withdrawn roots that return; InvalidConfig if the new chain would bring back any other.

    A root returns only in a rotation, and only on request: the cluster cannot check that the key of the root is safe.
    """
    root_pem, chain = inspection.root_pem, inspection.chain
    if intent.may_readmit and effect is Effect.ROTATE:
        intent = replace(intent, readmits=returning_roots(state, root_pem, chain, now))
    require_not_barred(state, root_pem, now, key=inspection.public_key, chain=chain, readmits=intent.readmits)
    return intent


def _written_plan(decision: _Decision, reason: str, leaves: int, pods: PodWait) -> Plan:
    """Return the plan that the operator sees."""
    state, wanted, now = decision.state, decision.intent.configuration, decision.now
    changed, distrusted = changes(decision.stored, wanted), state.root(decision.intent.distrusts)
    next_rotation = rotation_at(with_effective(state, wanted), now) if decision.effect is Effect.STORE else None
    window = max(int(reissue_time(leaves, wanted.effective.csr_max_per_second)), pods.seconds)
    return Plan(
        effect=decision.effect,
        modify_index=state.configuration_index,
        reason=reason,
        warnings=tuple(_warnings(decision, window)),
        steps=steps(
            decision.effect, state, wanted, decision.way, decision.rotation, window=window, distrusted=distrusted
        ),
        effects=(*effects(changed, wanted, next_rotation, now, window=window), *_effects_on_holders(decision, pods)),
        changes=changed,
        permissions=decision.inspection.needs,
        rotation=decision.rotation,
    )


def _warnings(decision: _Decision, window: int) -> Iterator[Note]:
    """Yield the warnings of a plan, in the order in which it shows them."""
    state, stored, intent, inspection = decision.state, decision.stored, decision.intent, decision.inspection
    wanted, new, way, rotation, now = intent.configuration, decision.new, decision.way, decision.rotation, decision.now
    if intent.readmits:
        yield from return_warnings(state, inspection.root_pem or "", inspection.chain)
    yield from inspection.warnings
    if rotation:
        yield from _leaving_warnings(state.active_root, stored, new)
    if decision.has_new_chain:
        yield from _custody_warnings(state, stored, new)
    yield from way.warnings
    if decision.effect in {Effect.RENEW, Effect.ROTATE}:
        yield from weak_key_warnings(state, intent, inspection, way, now, window=window)
    if decision.has_new_chain:
        yield from _chain_warnings(state, new, way, now)
        yield from limit_warnings(new)
        yield from java_warnings(state, new, way, wanted.effective.leaf_domains, now)
    if rotation is None or rotation.cross_signed:
        yield from _lifetime_warnings(state, wanted, stored, now)
    yield from name_warnings(state, stored.effective, wanted.effective, now)
    yield from template_warnings(state, {*wanted.effective.leaf_domains} - {*stored.effective.leaf_domains}, now)
    yield from distrust_warnings(state, state.root(intent.distrusts))
    if rotation:
        yield from rotation_warnings(state, is_cross_signed=way.is_promised)
        yield from left_behind_warning(state, wanted, inspection, way, now)
        yield from _way_back_warnings(state, wanted, inspection, way, now)
    if state.root(intent.returns_to) in revoked_roots(state):
        yield Note(
            NoteCode.ROOT_BEING_REVOKED,
            "the unfinished revocation must withdraw this root, so it will replace the root again",
            root=intent.returns_to,
        )
    elif rotation and is_unfinished(state):
        yield Note(
            NoteCode.REVOCATION_UNFINISHED,
            "a revocation is unfinished, so services may still accept stolen leaves, and a rotation does not end that; "
            + str(run("revoke -continue", to="go on with the revocation")),
        )
    yield from _return_warnings(state.root(intent.returns_to), wanted, now)


def _way_back_warnings(
    state: CAState, wanted: CAConfiguration, inspection: Inspection, way: Bridge, now: int
) -> Iterator[Note]:
    """Say what stays of ML-DSA. A returning root keeps its links, and an ML-DSA root may have signed one of them."""
    before, after = Algorithms.of(state), algorithms_after(state, wanted)
    if before.root:
        links = filter(None, new_links(state, inspection.lineage(wanted).root, way, now))
        yield from way_back_warnings(before, after, is_cross_signed=way.is_promised or any(map(uses_mldsa, links)))


def _effects_on_holders(decision: _Decision, pods: PodWait) -> Iterator[Note]:
    """Yield the lines that say which programs and pods need attention after the change."""
    if decision.has_new_chain:
        yield from chain_effect(decision.new)
    has_new_names = decision.stored.effective.naming != decision.intent.configuration.effective.naming
    if decision.has_new_chain or has_new_names:
        yield from pods.lines()


def _lifetime_warnings(state: CAState, wanted: CAConfiguration, stored: CAConfiguration, now: int) -> tuple[Note, ...]:
    """Warn if longer leaves would outlive a link that they carry."""
    active, leaf_ttl = state.active_root, wanted.effective.leaf_ttl
    if active is None or leaf_ttl <= stored.effective.leaf_ttl:
        return ()
    carried = NewChains(with_effective(state, wanted), active).carried_until(now)
    if all(until + leaf_ttl <= describe(pem).not_after for pem, until in carried.items()):
        return ()
    warning = Note(
        NoteCode.LEAVES_OUTLIVE_LINK,
        "new leaves can outlive their cross-signed certificate. Agents and caches handle that, but Java rejects the chain of "
        f"a client that renews by NotAfter alone; for those, raise LeafCertTTL after {format_time(max(carried.values()))}",
        until=format_time(max(carried.values())),
    )
    return (warning,)


def with_granted_names(refusal: InvalidConfig, state: CAState, wanted: CAConfiguration) -> InvalidConfig:
    """Add the granted names that a refused chain excludes, too: each further refusal costs another signature."""
    try:
        chain = operator_chain(wanted.root_cert or "", None)
    except InvalidConfig, ValueError:
        return refusal
    pems = dict.fromkeys((*chain.intermediates, chain.root))
    readable = [pem for pem in pems if readable_limits(load_certificate(pem)) is not None]  # others exclude all
    try:
        require_claims_allowed(state, NameRules.of(wanted.effective, readable))
    except InvalidConfig as exc:
        return InvalidConfig("\n".join(dict.fromkeys((*refusal.detail.split("\n"), *exc.detail.split("\n")))))
    return refusal


def require_own_path(inspection: Inspection) -> None:
    """Refuse the keys that a new cluster finds under its names: its cleanup would delete those of another cluster."""
    for name in inspection.own_keys:
        remedy = "set a path of its own; to replace a lost cluster, start with `-restore` and its backup instead"
        raise InvalidConfig(
            f"IntermediatePKIPath: has the key {name} of another cluster with this trust domain; {remedy}"
        )


def keeps_external_root(intent: Intent, stored: CAConfiguration) -> bool:
    """Return whether the root at a provider stays, whatever other roots the provider has there now."""
    return intent.at_least is not Effect.ROTATE and _has_same_root_place(intent, stored)


def _has_same_root_place(intent: Intent, stored: CAConfiguration) -> bool:
    wanted = intent.configuration
    same_place = wanted.provider == stored.provider and wanted.settings.root_place == stored.settings.root_place
    return wanted.custody.is_at_provider and (same_place or intent.is_same_backend)


def moves_address(wanted: CAConfiguration, stored: CAConfiguration) -> bool:
    """Return whether a change keeps the paths at the provider, but looks for them at another address."""
    old, new = stored.settings, wanted.settings
    return wanted.provider == stored.provider and new.paths == old.paths and new.place != old.place


def _effect(
    active: CARoot | None, intent: Intent, stored: CAConfiguration, inspection: Inspection
) -> tuple[Effect, str]:
    """Return the effect, and the reason why root or intermediate change."""
    wanted = intent.configuration
    if active is None:
        return Effect.ROTATE, "there is no root yet"
    if reason := _other_root(active, intent, stored, inspection):
        return Effect.ROTATE, reason
    if wanted.root_cert is not None and _has_other_chain(active, inspection):
        return Effect.RENEW, "another intermediate is given" if inspection.chain else "the root itself signs leaves"
    if wanted.root_cert is not None and wanted.key_name != (active.key_name or None):
        return Effect.RENEW, "its key has another label"
    if same_meaning(stored, wanted):
        return Effect.NOTHING, ""
    if _intermediate_settings(stored) != _intermediate_settings(wanted):
        return Effect.RENEW, "settings of the intermediate change"
    if moves_address(wanted, stored) and not intent.is_same_backend:
        return Effect.RENEW, "the intermediate has not signed a trial leaf at the new address"
    return Effect.STORE, ""


def _has_other_chain(active: CARoot | None, inspection: Inspection) -> bool:
    return active is None or not same_pem("".join(inspection.chain), "".join(lineage(active).given))


def _other_root(active: CARoot, intent: Intent, stored: CAConfiguration, inspection: Inspection) -> str:
    """Return why the configuration needs another root; empty if the active one stays."""
    wanted = intent.configuration
    if stored.provider != wanted.provider:
        return f"the provider changes from {stored.provider} to {wanted.provider}"
    if wanted.custody.is_at_provider:
        stays = _has_same_root_place(intent, stored) or inspection.root_id == active.id
        return "" if stays else f"there is another root at the new {wanted.settings.root_setting[0]}"
    if wanted.root_cert is not None:
        return "" if inspection.root_id == active.id else "RootCert is another root"
    if wanted.custody.own:
        setting = wanted.custody.key_setting
        like = stored.root_cert is None and not any(each.key == setting for each in changes(stored, wanted))
        return "" if like else f"{setting} is another key"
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
    stays_external = wanted.provider == stored.provider and wanted.custody.is_at_provider
    if effect is Effect.ROTATE and stays_external and inspection.root_id == active.id:
        key, value = wanted.settings.root_setting
        remedy = outside(f"create another root there and make it the default issuer, or set another {key}")
        if inspection.chain:
            remedy = remedy.otherwise(run("roots renew-intermediate"), "for another intermediate below the same root")
        raise InvalidConfig(str(Fault(key, f"{value} has no other root"))).with_remedy(remedy)
    if effect is Effect.ROTATE or not wanted.custody.own or inspection.chain or _key(wanted) == _key(stored):
        return
    present = f"{active.key_type} {active.key_bits}"
    if _key(wanted) != present:
        problem = f"{_key(wanted)} does not fit your own root, whose key is {present}"
        settings = f"RootCert and {wanted.custody.key_setting}"
        remedy = outside(f"give another {settings}").otherwise(run("rotate", to="generate a root"), "or first")
        raise InvalidConfig(str(Fault("Config.PrivateKeyType", problem))).with_remedy(remedy)


def _require_usable(state: CAState, intent: Intent, inspection: Inspection, now: int) -> None:
    """Refuse a key that waits for its cleanup, and a former root that ends before a new leaf.

    Refuse DNS names that any root excludes, too: a proxy that trusts only this root would reject new leaves.
    """
    if (name := intent.configuration.key_name) and is_destroyed(name, state):
        problem = f"{name.label} is being destroyed, because its root or CSR is gone"
        raise InvalidConfig(str(Fault("KeyLabel", problem, "name another key, or leave it out to generate one")))
    listed = (
        pem
        for root in state.roots
        for pem in (root.pem, *(offered(state, root) if root.id != inspection.root_id else ()))
    )
    pems = dict.fromkeys(filter(None, (inspection.root_pem, *inspection.chain, *listed)))
    for pem in pems:
        if faults := dns_name_faults(pem, intent.configuration.effective.leaf_domains):
            raise InvalidConfig(fault_text(faults))
    require_claims_allowed(state, NameRules.of(intent.configuration.effective, pems))
    former = state.root(intent.returns_to)
    if former is not None and former.not_after < now + intent.configuration.effective.leaf_ttl:
        expires = format_time(former.not_after)
        raise InvalidConfig(f"the former root {former.id} expires at {expires}, before a leaf that is issued now")


def _chain_warnings(state: CAState, new: Lineage, way: Bridge, now: int) -> list[Note]:
    """Warn of the powers of an external root, and of given certificates that have no use."""
    found = []
    if new.given:
        found.append(
            Note(
                NoteCode.OTHER_CAS_CAN_ISSUE,
                f"every other CA below the root {describe(new.root).subject} can issue the IDs of this mesh, and proxies will "
                "accept them; use a root that signs only for this mesh",
                subject=describe(new.root).subject,
            )
        )
        found += strict_warnings(new.given, new.root)
        ends, old = new.usable_until, state.active_root and lineage(state.active_root)
        if ends < now + EXTERNAL_LEAD or (old and isinstance(way, SameRoot) and old.given and ends < old.usable_until):
            found.append(
                Note(
                    NoteCode.CHAIN_ENDS_SOON,
                    f"this chain already ends at {format_time(ends)}; have the next one signed in time",
                    until=format_time(ends),
                )
            )
    known = (*way.links, *(root.pem for root in state.roots))
    unused = (each for each in new.links if not any(same_pem(each, other) for other in known))
    return [
        *found,
        *(
            Note(
                NoteCode.CERTIFICATE_IGNORED,
                f"{named(load_certificate(each))} is not part of the chain, and is ignored",
                subject=describe(each).subject,
                certificate=named(load_certificate(each)),
            )
            for each in unused
        ),
    ]


def _intermediate_settings(configuration: CAConfiguration) -> tuple[object, ...]:
    """Return the settings that need another intermediate if they change."""
    if not configuration.settings.has_intermediate:
        return ()
    effective = configuration.effective
    return (configuration.settings.paths, effective.intermediate_ttl, effective.leaf_domains, _key(configuration))


def _leaving_warnings(active: CARoot | None, stored: CAConfiguration, new: Lineage) -> tuple[Note, ...]:
    """Warn if an operator's root is replaced although the request has named no other one."""
    if active is None or not stored.custody.own or new.custody.own or new.root_id == active.id:
        return ()
    successor = "the root of the provider" if new.root and new.custody.is_at_provider else "a generated root"
    return (Note(NoteCode.OWN_ROOT_REPLACED, f"your own root {active.id} is replaced by {successor}", root=active.id),)


def _custody_warnings(state: CAState, stored: CAConfiguration, new: Lineage) -> Iterator[Note]:
    """Warn of CA keys on the disks of the servers, where an operator may not expect them."""
    if stored.custody.is_in_device and new.custody.top_key is Keeper.STATE:
        yield Note(
            NoteCode.CA_KEY_OUTSIDE_DEVICE,
            "the next CA key is not in the device: the disks and backups of the servers hold it, sealed",
        )
    if new.custody.is_in_device and state.pending_key and not state.pending_key.key_name:
        yield Note(
            NoteCode.CSR_KEY_OUTSIDE_DEVICE,
            "the key of the waiting CSR is not in the device",
        ).with_remedy(run("roots csr -discard", to="erase it"))


def _return_warnings(former: CARoot | None, wanted: CAConfiguration, now: int) -> tuple[Note, ...]:
    """Warn if ``AutoRotate`` would end the return to a former root."""
    if (
        former is None
        or not former.custody.is_replaceable
        or not wanted.effective.auto_rotate
        or now < latest_rotation(former)
    ):
        return ()
    return (
        Note(
            NoteCode.ROOT_ROTATES_AT_ONCE,
            "AutoRotate replaces this root at once, because a third of its lifetime or less is left",
            root=former.id,
        ).with_remedy(run("config set AutoRotate=false", to="keep it").first()),
    )
