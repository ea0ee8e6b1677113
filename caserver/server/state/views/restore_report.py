"""Names everything that a restore brings back, changes, removes or keeps away."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.common.text.quoting import first_few
from caserver.pki.post_quantum.parameters import KNOWN_VERSIONS
from caserver.remedies import outside, run, runbook
from caserver.server.state.machine.claims import NO_GRANT, grants_of
from caserver.server.state.machine.device_keys import keys_in_use, predates_destruction
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.removals import barred_in, bars_of, name_bars_of, predates_removal
from caserver.server.state.machine.restore_apply import predates_intermediate
from caserver.server.state.machine.revocation import is_unfinished, job_of
from caserver.server.state.stored.acl import Token
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.level_numbers import REMOVALS_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.hosts import bar_title, host_title
from caserver.server.state.views.leaf_contents import omitted_claims
from caserver.server.state.views.partner_views import bundle_problem
from caserver.server.state.views.restore_items import Item, Kind, items_of

Effect = Literal["returns", "vanishes", "changes", "stays away", "becomes active"]

_ON_HOLD = Note(
    NoteCode.REVOCATION_PUT_ON_HOLD,
    "the restore puts the unfinished revocation on hold, and services still accept the stolen leaves",
).with_remedy(run("revoke -continue").given("afterwards"))
UNKNOWN_PAST = Note(
    NoteCode.LATER_REMOVALS_UNKNOWN,
    "this cluster cannot know what happened after the snapshot: repeat every later distrust, withdraw and deny, "
    "and delete tokens, hosts, partners and used join tokens again; restart pods that have leaves of a signer (`caserver help restore`)",
)


class Difference(Struct, frozen=True):
    """The effect of a restore on one object."""

    kind: Kind
    id: str
    description: str
    effect: Effect


class RestoreReport(Struct, frozen=True):
    """Effects of a restore."""

    changes: tuple[Difference, ...] = ()
    warnings: tuple[Note, ...] = ()

    def __add__(self, other: RestoreReport) -> RestoreReport:
        return RestoreReport((*self.changes, *other.changes), (*self.warnings, *other.warnings))

    def for_caller(self, token: Token | None) -> RestoreReport:
        """Add a warning if the restore takes the token away with which it was requested."""
        accessor_id = token.accessor_id if token else ""
        if not any((each.kind, each.id, each.effect) == ("token", accessor_id, "vanishes") for each in self.changes):
            return self
        remedy = outside("use a management token from the time of the backup").given("after the restore")
        remedy = remedy.otherwise(runbook("lost-token"), "if you have none")
        text = f"your own token {accessor_id} vanishes; {remedy}"
        return self + RestoreReport(warnings=(Note(NoteCode.OWN_TOKEN_VANISHES, text, accessor_id=accessor_id),))


def restore_report(before: CAState, snapshot: CAState, after: CAState, now: int, *, is_own: bool) -> RestoreReport:
    """Compare the state before a restore with the snapshot and the result. ``is_own``: both have the same origin."""
    old, saved, new = (items_of(each, now) for each in (before, snapshot, after))
    effects: dict[tuple[Kind, str], Effect] = {key: "stays away" for key in saved if key not in new}
    effects |= {key: "vanishes" for key in old if key not in new}
    effects |= {key: "returns" for key in new if key in saved and key not in old}
    effects |= {key: "changes" for key in new if key in old and new[key].differs_from(old[key])}
    former, active = before.active_root, after.active_root
    if active is not None and (former is None or former.id != active.id):
        effects["root", active.id] = "becomes active"
    items = saved | old | new
    changes = tuple(
        _difference(items[key], effect)
        for key, effect in sorted(
            effects.items(), key=lambda each: (each[0][0] != "root", each[0][0], each[1], each[0])
        )
    )
    held = [_ON_HOLD] if is_unfinished(after) and job_of(after) else []
    return RestoreReport(changes, (*held, *_warnings(before, snapshot, after, changes, is_own=is_own)))


def _difference(item: Item, effect: Effect) -> Difference:
    return Difference(item.kind, item.id, (effect == "changes" and item.if_changed) or item.description, effect)


def _other_ca(before: CAState, after: CAState) -> Iterator[Note]:
    if before.trust_domain not in {None, after.trust_domain}:
        yield Note(
            NoteCode.TRUST_DOMAIN_CHANGES,
            f"the trust domain changes from {before.trust_domain} to {after.trust_domain}",
            former=before.trust_domain,
            new=after.trust_domain,
        )
    elif before.cluster_id not in {None, after.cluster_id}:
        yield Note(
            NoteCode.CLUSTER_ID_CHANGES,
            f"the snapshot is of another CA with the same trust domain {after.trust_domain}: the cluster ID changes from "
            f"{before.cluster_id} to {after.cluster_id}, and agents of the replaced CA refuse these servers",
            former=before.cluster_id,
            new=after.cluster_id,
        )


def _grant_warnings(before: CAState, snapshot: CAState, after: CAState) -> Iterator[Note]:
    if not after.grants:
        return
    saved, result = grants_of(snapshot).services, after.grants.services
    present = grants_of(before).services if before.cluster_id == after.cluster_id else result
    services = (f"service {name}" for name, grant in present.items() if grant != saved.get(name))
    hosts = (each for each in after.acl.hosts.values() if each.claims != (snapshot.acl.host(each.id) or each).claims)
    if kept := sorted([*services, *(f"host {host_title(each)}" for each in hosts)]):
        yield Note(
            NoteCode.GRANTS_KEPT,
            f"the cluster keeps its present grants, so these differ from the snapshot: {first_few(kept)}",
            owners=kept,
        )
    if back := sorted({*result} - {*present}):
        yield Note(
            NoteCode.GRANTS_RETURN,
            f"the grants of these services return: {first_few(back)}; delete those again that you had deleted on purpose",
            services=back,
        )
    taken = (
        each for name in {*saved} - {*present} for each in {*saved[name].claims} - {*result.get(name, NO_GRANT).claims}
    )
    if names := sorted(f"{each.service}={each.name}" for each in taken):
        yield Note(
            NoteCode.NAMES_STAY_AWAY,
            f"these names do not return, because another service or host has or had them: {first_few(names)}",
            names=names,
        )
    if omitted_claims(after):
        yield Note(
            NoteCode.GRANTED_NAMES_FORBIDDEN,
            "the restored CA forbids some granted names, so leaves lose them; `caserver services grants` names them",
        )


def _algorithm_warnings(before: CAState, snapshot: CAState, after: CAState) -> Iterator[Note]:
    """Warn if the algorithms change. A restore has no trial, because it must work while the mesh is down."""
    old, saved, new = map(Algorithms.of, (before, snapshot, after))
    yield from filter(None, [untried_algorithms(before, after)])
    if old.root and not new.root:
        yield Note(
            NoteCode.CLASSICAL_ROOT_RETURNS,
            f"a classical root replaces the {old.root} root, so no certificate is post-quantum any longer",
            former=old.root,
        )
    elif lost := sorted(
        each or "(all without a key type of their own)"
        for each in {"", *old.own, *new.own}
        if old.leaf(each) and not new.leaf(each)
    ):
        yield Note(
            NoteCode.CLASSICAL_LEAF_KEYS_RETURN,
            f"the leaves of these services get classical keys again: {first_few(lost)}",
            services=lost,
        )
    if kept := sorted(each for each in {*saved.own, *new.own} if saved.own.get(each) != new.own.get(each)):
        yield Note(
            NoteCode.KEY_TYPES_KEPT,
            f"the cluster keeps the present key types of services, so these differ from the snapshot: {first_few(kept)}",
            services=kept,
        )


def untried_algorithms(before: CAState, after: CAState) -> Note:
    """Say which ML-DSA a restore brings to the mesh; empty if it brings none."""
    old, new = Algorithms.of(before), Algorithms.of(after)
    arriving = [f"an {new.root} root"] if new.root not in {"", old.root} else []
    if not arriving and after.has_mldsa_root and not before.has_mldsa_root:
        arriving = ["a former ML-DSA root"]
    arriving += (f"{each} leaves" for each in sorted(new.new_leaves(old)))
    if not arriving:
        return NO_NOTE
    return Note(
        NoteCode.MLDSA_WITHOUT_TRIAL,
        f"the mesh gets {' and '.join(arriving)} without a trial, so programs and servers that lack ML-DSA may fail. "
        f"{KNOWN_VERSIONS}; `caserver doctor` names such servers",
        root=new.root,
        leaves=sorted(new.new_leaves(old)),
    )


def _device_warnings(before: CAState, after: CAState) -> Iterator[Note]:
    present, restored, active = keys_in_use(before), keys_in_use(after), after.active_root
    if active is not None and active.key_name and active.key_name.label not in present:
        yield Note(
            NoteCode.DEVICE_MUST_HAVE_KEY,
            f"no backup holds the key {active.key_name.label}: the CA signs only if the device of the servers has it",
            label=active.key_name.label,
        )
    if left := sorted(label for label, name in present.items() if name.made and label not in restored):
        yield Note(
            NoteCode.DEVICE_KEYS_ABANDONED,
            f"these keys stay in the device for later backups, and caserver no longer destroys them: {first_few(left)}",
            labels=left,
        )


def _bundle_warnings(snapshot: CAState, after: CAState) -> Iterator[Note]:
    saved = {each.trust_domain: (each.added_at, each.services) for each in partners_of(snapshot)}
    if kept := [
        each.trust_domain
        for each in partners_of(after)
        if saved.get(each.trust_domain) != (each.added_at, each.services)
    ]:
        yield Note(
            NoteCode.PARTNERS_KEPT,
            f"the cluster keeps its present partners, so these differ from the snapshot: {first_few(kept)}",
            partners=kept,
        )
    yield from filter(None, [bundle_problem(after, partners_of(after))])
    if after.jwt and after.jwt.settings and not after.jwt.keys:
        yield Note(
            NoteCode.JWT_KEYS_NOT_RESTORED,
            "no backup brings back the keys of JWT-SVIDs, so earlier tokens end, and verifiers must fetch the new keys",
        )


def _memory_warnings(before: CAState, snapshot: CAState, *, is_own: bool) -> Iterator[Note]:
    """Warn if the cluster cannot know all removals since the snapshot, so that removed objects may return."""
    knows_later_removals = is_own and before.cluster_id == snapshot.cluster_id and before.index >= snapshot.index
    if not knows_later_removals:
        yield UNKNOWN_PAST
    elif snapshot.level < REMOVALS_LEVEL:
        yield Note(
            NoteCode.EARLY_REMOVALS_UNKNOWN,
            "withdrawn roots, deleted hosts and used join tokens can return: the cluster remembers only those "
            "from after `caserver upgrade finish`",
        )


def _kept_roots_warnings(before: CAState, snapshot: CAState, after: CAState) -> Iterator[Note]:
    """Give the reason if the restore does not take the roots of the snapshot."""
    if before.level >= REMOVALS_LEVEL and predates_removal(snapshot, before):
        saved, restored = (each.configuration and each.configuration.stored for each in (snapshot, after))
        kept = "roots" if saved == restored else "roots and CA configuration"
        yield Note(
            NoteCode.ROOTS_KEPT_AFTER_WITHDRAWAL,
            f"a root was distrusted or withdrawn after the snapshot, so the cluster keeps its present {kept}",
            keeps_configuration=saved != restored,
        )
    elif predates_intermediate(snapshot, before):
        yield Note(
            NoteCode.ROOTS_KEPT_AFTER_RENEWAL,
            "the intermediate was renewed after the snapshot, so the cluster keeps its present roots and CA configuration",
        )
    elif predates_destruction(snapshot, before):
        yield Note(
            NoteCode.ROOTS_KEPT_AFTER_DESTRUCTION,
            "the key of the snapshot's root is destroyed, so the cluster keeps its present roots and CA configuration",
        )


def _lost_key_warnings(before: CAState, after: CAState) -> Iterator[Note]:
    """Warn of each key below an external root that the restore erases. A new signature may take weeks."""
    for root in before.roots:
        is_external = root.own and bool(root.below)
        if is_external and root.custody.top_key is Keeper.STATE and after.root(root.id) is None:
            yield Note(
                NoteCode.INTERMEDIATE_KEY_LOST,
                f"the key below the external root {root.id} is lost, so its owner must sign again; save a backup first",
                root=root.id,
            )


def _bar_warnings(before: CAState, after: CAState) -> Iterator[Note]:
    back = barred_in(bars_of(after)) - barred_in(bars_of(before))
    if names := sorted(bar_title(after, each) for each in back):
        yield Note(
            NoteCode.BARS_RETURN,
            f"the snapshot bars these machines or subjects: {first_few(names)}; `caserver readmit` ends a bar",
            names=names,
        )
    if names := sorted(barred_in(name_bars_of(after)) - barred_in(name_bars_of(before))):
        yield Note(
            NoteCode.NAME_BARS_RETURN,
            f"the snapshot bars these names of hosts: {first_few(names)}; `caserver readmit` ends a bar",
            names=names,
        )


def _outage_warnings(changes: tuple[Difference, ...]) -> Iterator[Note]:
    """Warn if running services depend on a root or host that the restore removes, or lose their leaves by a denial."""
    vanishing = {each.kind for each in changes if each.effect == "vanishes"}
    if "root" in vanishing:
        yield Note(
            NoteCode.ROOT_VANISHES,
            "proxies may reject leaves under a root that vanishes, until their services have new ones; pods need a restart for that",
        )
    if "host" in vanishing:
        yield Note(NoteCode.HOST_VANISHES, "a host that vanishes gets no new leaf until it joins with a new join token")
    if denied := [each.id for each in changes if (each.kind, each.effect) == ("denial", "returns")]:
        remedy = run("services allow", denied[0]).given("afterwards, if a denial is outdated")
        yield Note(
            NoteCode.DENIALS_RETURN, f"these services are denied again: {first_few(denied)}; {remedy}", services=denied
        )


def _warnings(
    before: CAState, snapshot: CAState, after: CAState, changes: tuple[Difference, ...], *, is_own: bool
) -> Iterator[Note]:
    yield from _other_ca(before, after)
    yield from _memory_warnings(before, snapshot, is_own=is_own)
    yield from _kept_roots_warnings(before, snapshot, after)
    yield from _device_warnings(before, after)
    yield from _lost_key_warnings(before, after)
    yield from _grant_warnings(before, snapshot, after)
    yield from _algorithm_warnings(before, snapshot, after)
    yield from _bundle_warnings(snapshot, after)
    yield from _bar_warnings(before, after)
    yield from _outage_warnings(changes)
