"""Step 1 of a rotation: plan the change. This part describes it for people."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import short_duration
from caserver.common.text.quoting import first_few
from caserver.common.text.times import format_time
from caserver.pki.certificates import describe
from caserver.pki.dns_names import COMMON_NAME_MAX, common_name, template_of
from caserver.server.authority.rotation.bridge import Bridge, CrossSign
from caserver.server.authority.rotation.former_roots import distrust_steps
from caserver.server.ca_settings.comparison import SettingChange
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.operations.ca import Effect, RootChange
from caserver.server.state.machine.expiry import services_with_leaves
from caserver.server.state.stored.model import CARoot, CAState, Effective
from caserver.server.state.views.hosts import late_agents_warning
from caserver.server.state.views.lineage import Lineage, lineage

_PROVE = Note(NoteCode.PROVE_CHAINS, "Prove by TLS handshakes in memory that old and new proxies accept each other.")
_PROVE_NEW = Note(
    NoteCode.PROVE_NEW_CHAIN, "Prove by TLS handshakes in memory that proxies with the new root accept new leaves."
)


def effects(
    changed: Collection[SettingChange], wanted: CAConfiguration, next_rotation: int | None, now: int, *, window: int
) -> tuple[Note, ...]:
    """Say what the changed settings do, or that they do nothing; ``next_rotation`` is that of ``AutoRotate``, if known."""
    effective, direct = wanted.effective, not wanted.settings.has_intermediate
    limit = effective.csr_max_per_second
    texts = {
        "LeafCertTTL": f"Leaves live {short_duration(effective.leaf_ttl)} from their next renewal on.",
        "CSRMaxPerSecond": f"At most {limit:g} leaves are signed each second." if limit else "Signing has no limit.",
        "CSRMaxConcurrent": "CSRMaxConcurrent has no effect while CSRMaxPerSecond is above 0." if limit else "",
        "IntermediateCertTTL": "IntermediateCertTTL has no effect: the root signs leaves itself." if direct else "",
        "LeafDNSNames": _names(effective, window),
        "LeafCommonName": _subject(effective, window),
        "LeafKeyType": _leaf_keys(effective, window),
        "RootCertTTL": "RootCertTTL applies to the next generated root.",
        "AutoRotate": _rotations(wanted, next_rotation, now),
        "RotationPeriod": _rotations(wanted, next_rotation, now)
        if effective.auto_rotate
        else "RotationPeriod has no effect without AutoRotate.",
        "PrivateKeyType": "",
        "PrivateKeyBits": "",
    }
    if wanted.custody.own:
        texts["PrivateKeyType"] = texts["PrivateKeyBits"] = "The key type applies to the next generated root or CSR."
    settings: dict[str, list[str]] = {}  # several settings can share one effect
    for change in changed:
        if text := texts.get(change.key):
            settings.setdefault(text, []).append(change.key)
    return tuple(
        text if isinstance(text, Note) else Note(NoteCode.SETTINGS_CHANGE, text, settings=keys)
        for text, keys in settings.items()
    )


def _leaf_keys(wanted: Effective, window: int) -> str:
    if not wanted.wants_mldsa:
        return "LeafKeyType has no effect without an ML-DSA root."
    return (
        f"Leaves get {wanted.leaf_key_type or 'P-256'} keys within {window} s, unless their service has its own key type. "
        "Pods and other clients that send their own CSRs keep their key types."
    )


def _names(wanted: Effective, window: int) -> str:
    names = ", ".join(map(template_of, wanted.leaf_domains))
    return f"Leaves {f'get the DNS names {names}' if names else 'lose their DNS names'} within {window} s."


def _subject(wanted: Effective, window: int) -> str:
    change = (
        f"get the subject CN={template_of(wanted.subject_domain)}" if wanted.subject_domain else "lose their subject"
    )
    return f"Leaves {change} within {window} s."


def name_warnings(state: CAState, former: Effective, wanted: Effective, now: int) -> Iterator[Note]:
    """Warn of the clients that lose a name, and of the services that cannot log in with another LeafCommonName."""
    if former.subject_domain != wanted.subject_domain:
        yield from late_agents_warning(state.acl.hosts.values())
    if lost := [template_of(each) for each in former.leaf_domains if each not in wanted.leaf_domains]:
        yield Note(
            NoteCode.TEMPLATE_NAMES_LOST,
            f"clients that connect to {', '.join(lost)} refuse the new leaves, unless you grant that name",
            names=lost,
        )
    if former.subject_domain == wanted.subject_domain:
        return
    if former.subject_domain:
        yield Note(
            NoteCode.COMMON_NAME_LOST,
            f"servers that know their users as {template_of(former.subject_domain)} refuse the new leaves",
            name=template_of(former.subject_domain),
        )
    if not (domain := wanted.subject_domain):
        return
    services = services_with_leaves(state.ledger, now)
    if lacking := sorted(each for each in services if not common_name(each, domain)):
        yield Note(
            NoteCode.NO_COMMON_NAME,
            f"these services get no common name: {first_few(lacking)}; it needs a name of lower-case "
            f"letters, digits and hyphens, with at most {COMMON_NAME_MAX - len(domain) - 1} characters",
            services=lacking,
        )


def _rotations(wanted: CAConfiguration, next_rotation: int | None, now: int) -> str:
    if not wanted.effective.auto_rotate:
        return "The root is not replaced automatically."
    if not wanted.custody.is_replaceable:
        return "AutoRotate has no effect: only a root that caserver generated and keeps itself is replaced."
    period = max(wanted.effective.rotation_period, 2 * wanted.effective.leaf_ttl)  # see ``rotation_at``
    text = f"The root is replaced automatically every {short_duration(period)}"
    if next_rotation is None:
        return f"{text}."
    if next_rotation <= now:
        return Note(NoteCode.ROTATION_BECOMES_DUE, f"{text}, and now because it is older.")
    return f"{text}, next at {format_time(next_rotation)}."


def steps(
    effect: Effect,
    state: CAState,
    wanted: CAConfiguration,
    way: Bridge,
    rotation: RootChange | None,
    *,
    window: int,
    distrusted: CARoot | None = None,
) -> tuple[Note, ...]:
    """List what the leader does, in this order; ``window`` is the seconds for the reissue of all leaves."""
    if effect is Effect.STORE:
        return Note(NoteCode.STORE_SETTINGS, "Store the settings."), *_reissue_step(state, wanted.effective, window)
    if effect is Effect.RENEW and not wanted.settings.has_intermediate:
        return (
            _PROVE,
            Note(NoteCode.USE_CERTIFICATE, "Use the new certificate for all leaves from then on."),
            _reissue(window),
            Note(NoteCode.DESTROY_FORMER_KEY, "Destroy the former key, if it is another one and caserver has made it.")
            if wanted.custody.is_in_device
            else Note(NoteCode.ERASE_FORMER_KEY, "Erase the former key on all servers, if it is another one."),
        )
    if effect is Effect.RENEW:
        return (
            Note(
                NoteCode.CREATE_INTERMEDIATE,
                f"Create an intermediate in {wanted.provider.capitalize()}, below the same root.",
                provider=wanted.provider,
            ),
            _PROVE,
            Note(NoteCode.USE_INTERMEDIATE, "Use the new intermediate for all leaves from then on."),
            Note(
                NoteCode.REMOVE_INTERMEDIATE,
                f"Remove the former intermediate from {wanted.provider.capitalize()}.",
                provider=wanted.provider,
            ),
        )
    if rotation is None:
        return ()
    transition = _transition(state, way, rotation, distrust_steps(state, distrusted))
    return (_root_step(wanted, rotation), *transition)


def chain_effect(new: Lineage) -> Iterator[Note]:
    """Name the intermediate below an external root, if there is one."""
    if new.given:
        yield Note(
            NoteCode.GIVEN_INTERMEDIATE,
            f"The intermediate is {describe(new.signer).subject}, until {format_time(new.usable_until)}.",
            subject=describe(new.signer).subject,
            until=format_time(new.usable_until),
        )


def _reissue(seconds: int) -> Note:
    return Note(NoteCode.REISSUE_LEAVES, f"Reissue all leaves within {seconds} s.", seconds=seconds)


def _reissue_step(state: CAState, wanted: Effective, window: int) -> tuple[Note, ...]:
    """Return the step that other DNS names need."""
    if state.configuration is None or state.configuration.stored.effective.naming == wanted.naming:
        return ()
    return (_reissue(window),)


def _root_step(wanted: CAConfiguration, rotation: RootChange) -> Note:
    _, path = wanted.settings.root_setting
    where = f" at {path} in {wanted.provider.capitalize()}" if path else ""
    if rotation.to_root_id:
        return Note(NoteCode.USE_ROOT, f"Use the root {rotation.to_root_id}{where}.", root=rotation.to_root_id)
    if wanted.custody.own:
        return Note(
            NoteCode.CREATE_ROOT_FOR_KEY,
            f"Create a root for your {wanted.custody.key_setting}.",
            setting=wanted.custody.key_setting,
        )
    if wanted.custody.is_in_device:
        where = " in the device"
    return Note(
        NoteCode.GENERATE_ROOT,
        f"Generate a root with an {wanted.effective.private_key_type} {wanted.effective.private_key_bits} key{where}.",
        key_type=wanted.effective.private_key_type,
        bits=wanted.effective.private_key_bits,
    )


def _transition(state: CAState, way: Bridge, rotation: RootChange, erasure: Sequence[Note]) -> list[Note]:
    active, found = state.active_root, list[Note]()
    if active is None:
        return found
    if isinstance(way, CrossSign):
        until = format_time(way.until)
        found.append(
            Note(
                NoteCode.CROSS_SIGN,
                f"Cross-sign it with the old {'intermediate' if lineage(active).given else 'root'}, until {until}.",
                until=until,
            )
        )
    found += [
        _PROVE if way.is_promised else _PROVE_NEW,
        Note(NoteCode.ACTIVATE_ROOT, "Activate the new root on all servers at once."),
        *erasure,
        _reissue(rotation.reissue_seconds),
    ]
    if rotation.old_root_removed_at is not None:
        found.append(
            Note(
                NoteCode.REMOVE_OLD_ROOT_LATER,
                f"Remove the old root after {format_time(rotation.old_root_removed_at)}, when no leaf needs it.",
                after=format_time(rotation.old_root_removed_at),
            )
        )
    return found
