"""Roots that were rotated out: return to one, distrust one, or withdraw one from the trust bundle.

A rotation does the rest of ``undo`` and ``distrust``: see ``intent``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import structlog
from msgspec.structs import replace

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.pod_times import SECRET_DELAY
from caserver.common.text.fields import REDACTED, ROOT_ID_SHOWN, fold
from caserver.common.text.times import format_time
from caserver.errors import Conflict, InvalidConfig, RateLimited
from caserver.pki.certificates import describe, load_certificate, public_key_der
from caserver.pki.chain import named
from caserver.pki.post_quantum.parameters import CLASSICAL, type_and_bits
from caserver.remedies import Remedy, run
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.machines.revoking import departure_warnings
from caserver.server.authority.rotation.cross_signers import compromised_roots, vouching
from caserver.server.authority.rotation.returning_root import way_to_return
from caserver.server.authority.writes import Attempt, Write
from caserver.server.ca_settings.config_reader import SHARED_KEYS
from caserver.server.ca_settings.configuration import DEFAULT_PROVIDER, OWN_ROOT_KEYS, CAConfiguration
from caserver.server.holders.census import Census, Lag, TakeCensus
from caserver.server.holders.census_keeper import CensusKeeper
from caserver.server.holders.evidence import Timing, weigh
from caserver.server.holders.exemptions import stranded_by
from caserver.server.holders.identity import UNKNOWN
from caserver.server.holders.pods import OLD_ROOTS, PodReceipt, PodWait
from caserver.server.holders.reasons import Reason
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.holders.remedies import words_of
from caserver.server.holders.reported import Goal
from caserver.server.keys.private_keys import OperatorKey
from caserver.server.operations.ca import DistrustRoot, Effect, Plan, ShortenChains, WithdrawRoot
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, in_parts
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.machine.trust_apply import link_name
from caserver.server.state.stored import commands
from caserver.server.state.stored.commands import DropLinks, PruneRoots
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.level_numbers import REMOVALS_LEVEL
from caserver.server.state.stored.model import CARoot, CAState, KeyName, LeafBatch, RequestRecord
from caserver.server.state.stored.results import Applied, Refused
from caserver.server.state.stored.revocation_commands import KeepStranded
from caserver.server.state.views.key_fates import destroys, key_warnings
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import offered
from caserver.server.state.views.partner_views import (
    CONFIRMED_WITHIN,
    POLLED_WITHIN,
    READERS,
    lacking_root,
    polling_time,
    withdrawal_warnings,
)

_DONE = {DistrustRoot: "root distrusted", ShortenChains: "chains shortened", WithdrawRoot: "root withdrawn"}
_NAMED_MAX = 5  # services or holders in a warning
_CHAINED = "Pods have chains that end at this root, so verifiers of whole chains, such as java-spiffe, will reject them"

RootRequest = DistrustRoot | ShortenChains | WithdrawRoot

_log = structlog.get_logger("caserver.authority.former_roots")


_SECRETS_LOAD_LATE = Note(
    NoteCode.SECRETS_LOAD_LATE,
    f"pods need up to {SECRET_DELAY} s to load each change of their Secrets",
    seconds=SECRET_DELAY,
).with_remedy(run("holders", to="follow them"))


def way_back(state: CAState, now: int) -> CARoot | None:
    """Return the latest former root that has begun. A clock that was ahead may have made later ones."""
    return replace(state, roots=tuple(root for root in state.roots if lineage(root).usable_from <= now)).former_root


def latest_former(state: CAState, now: int) -> CARoot:
    """Return the root that was active before the present one; InvalidConfig if its key cannot be used again."""
    former = way_back(state, now)
    if former is None and (early := state.former_root):
        begins = format_time(lineage(early).usable_from)
        raise InvalidConfig(f"the former root {early.id} is not valid before {begins}; keep this root, or rotate")
    if former is None:
        raise InvalidConfig("there is no former root: none was replaced, or it was removed when no leaf needed it")
    if former.distrusted_at is not None:
        raise InvalidConfig(f"the former root {former.id} is distrusted and its key erased; rotate to another root")
    if not former.custody.has_top_key:
        remedy = f'set the former configuration with Provider "{former.provider}" again'
        if former.custody.top_key is Keeper.NOBODY and former.provider != DEFAULT_PROVIDER:
            remedy = "it was destroyed before a restore brought the root back, so keep this root, or rotate"
        elif former.custody.top_key is Keeper.NOBODY:
            remedy = (
                "it did not come along from Consul, so set the former configuration with its key, or keep this root"
            )
        raise InvalidConfig(f"the key of the former root {former.id} is not in this cluster; {remedy}")
    return former


def configuration_with(root: CARoot, stored: CAConfiguration, keys: CAKeys) -> CAConfiguration:
    """Return the configuration in force, changed for a former root whose key the cluster controls.

    It contains an operator's own root again, with its key. For a generated root, the key type is that of the root.
    """
    key: OperatorKey | KeyName | None = root.key_name or None
    if key is None and root.own and (opened := keys.seals.open_root_key(root)):
        key = opened.as_operator_key()
    wanted = with_root(stored, keys, key, "".join((*lineage(root).given, root.pem)) if root.own else None)
    effective = wanted.effective
    is_dormant = root.own and not effective.wants_mldsa  # the setting is for the next generated root
    if is_dormant or (root.key_type, root.key_bits) == (effective.private_key_type, effective.private_key_bits):
        return wanted
    kind, bits = type_and_bits(CLASSICAL) if root.own else (root.key_type, root.key_bits)
    key_type = {"PrivateKeyType": kind, "PrivateKeyBits": bits}
    replaced = {fold(name) for name in key_type}
    given = {name: value for name, value in wanted.given.items() if fold(name) not in replaced} | key_type
    effective = replace(effective, private_key_type=kind, private_key_bits=bits)
    return replace(wanted, given=given, effective=effective)


def with_root(
    stored: CAConfiguration, keys: CAKeys, key: OperatorKey | KeyName | None, root_cert: str | None
) -> CAConfiguration:
    """Return the configuration for a key and its certificates, with the provider that can use the key."""
    provider = key.provider if isinstance(key, KeyName) else DEFAULT_PROVIDER
    if stored.provider != provider:
        shared = {fold(name) for name in SHARED_KEYS}
        given = {name: value for name, value in stored.given.items() if fold(name) in shared}
        stored = replace(stored, provider=provider, given=given, settings=keys.providers[provider].opened(given, {}))
    wanted = without_own_root(stored, without_cross_signing=False)
    if isinstance(key, KeyName):
        wanted = replace(wanted, given={**wanted.given, **({} if key.made else {"KeyLabel": key.label})}, key_name=key)
    elif key is not None:
        wanted = replace(wanted, given={**wanted.given, "PrivateKey": REDACTED}, private_key=key)
    return replace(wanted, given={**wanted.given, "RootCert": root_cert}, root_cert=root_cert) if root_cert else wanted


def without_own_root(stored: CAConfiguration, *, without_cross_signing: bool) -> CAConfiguration:
    """Return the configuration without its root and key."""
    own = {fold(key) for key in OWN_ROOT_KEYS}
    return replace(
        stored,
        given={key: value for key, value in stored.given.items() if fold(key) not in own},
        private_key=None,
        key_name=None,
        root_cert=None,
        force_without_cross_signing=without_cross_signing,
    )


def complete_id(state: CAState, root_id: str) -> str:
    """Return the whole ID of the only root that begins with ``root_id``; ``root_id`` itself if there is none."""
    found = [root.id for root in state.roots if root.id.startswith(root_id)]
    return found[0] if len(found) == 1 and len(root_id) >= ROOT_ID_SHOWN else root_id


class FormerRoots:
    """Changes roots that are not active, on the leader."""

    def __init__(
        self, log: Log, *, tasks: ExclusiveTasks, census: TakeCensus, censuses: CensusKeeper, clock: Clock
    ) -> None:
        self._log = log
        self._tasks = tasks
        self._census = census
        self._censuses = censuses
        self._clock = clock

    async def change(self, write: Write, request: RootRequest, *, has_waited: bool = False) -> Plan:
        """Distrust or withdraw a root, or with ``dry_run`` only return the plan; InvalidConfig if that is not possible.

        ``has_waited``: the caller has decided how long partners and readers of the bundle get, as a revocation does. It has
        just counted the holders, and names those that stay behind itself.
        """
        if isinstance(request, ShortenChains) and not (request.dry_run or has_waited):
            await self._await_partners(request.root_id)
        return await write.once(
            partial(self._change, request, has_waited=has_waited), repeated=_repeated, turn=self._tasks
        )

    async def _await_partners(self, root_id: str) -> None:
        """Give partners the time to fetch a root that is only seconds old; RateLimited if that is too long for a request.

        Without the root, they reject shortened chains. With https_spiffe, that includes the chain of our bundle endpoint.
        """
        state = self._log.state
        age = epoch_seconds(self._clock) - state.active_root.activated_at if state.active_root else -1
        needed = polling_time(state)
        if 0 <= age < POLLED_WITHIN and not needed and (await self._census(state)).is_bundle_read:
            needed = POLLED_WITHIN
        if 0 <= age < needed:
            _inactive(state, root_id)  # a mistake need not wait
            raise RateLimited("partners may not have fetched the new root yet", retry_after=needed - age)
        if lacking_root(state):
            left = min(CONFIRMED_WITHIN, CONFIRMED_WITHIN - age)
            await wait_at_most(self._clock, max(0, left), self._log.changed(_is_confirmed, False))

    async def _change(self, request: RootRequest, attempt: Attempt, *, has_waited: bool) -> Plan:
        state = attempt.state
        try:
            plan, command = _decide(state, request, attempt.caller.request_id, epoch_seconds(self._clock))
        except InvalidConfig as exc:
            if request.dry_run:
                return Plan.refused(exc)
            raise
        census = None
        if isinstance(command, PruneRoots) and state.level >= KeepStranded.level and not request.dry_run:
            count = self._censuses.for_revocation if has_waited else self._censuses.fresh
            census = (await count(self._censuses.taken)).census
            await keep_stranded(attempt, census, command.root_ids, command.at)
        if not request.dry_run and plan.effect is not Effect.NOTHING:
            plan = replace(plan, index=await _commit(attempt, request, command))
        if not isinstance(command, PruneRoots):
            return plan
        # Below level 5, this census also keeps the holders that the ledger has just dropped.
        census = census or await self._census(state)
        if not has_waited:
            losses = _losses(state, census, command.root_ids, command.at)
            is_stolen = any(each.distrusted_at is not None for each in state.roots if each.id in command.root_ids)
            losses += [OLD_ROOTS] if is_stolen and census.pods and not request.dry_run else []
            plan = replace(plan, warnings=(*losses, *plan.warnings))
        return plan


async def keep_stranded(attempt: Attempt, census: Census, root_ids: Sequence[str], now: int) -> None:
    """Store the holders that stay behind with these roots, in as many commands as their size needs."""
    for part in in_parts(stranded_by(census, root_ids)):
        await attempt.commit(KeepStranded(now, part))


async def _commit(attempt: Attempt, request: RootRequest, command: commands.Command) -> int:
    match await attempt.submit(command):
        case Applied(index=index):
            _log.info(_DONE[type(request)], root_id=request.root_id, source=attempt.caller.source, index=index)
            return index
        case Refused(reason=reason, detail=detail):
            raise Conflict(f"{reason}: {detail}; try again in a moment")


def _repeated(_state: CAState, record: RequestRecord) -> Plan:
    return Plan(Effect.STORE, 0, "an earlier attempt of this request made the change", index=record.index)


def _is_confirmed(state: CAState, _leadership: Leadership) -> bool:
    return not lacking_root(state)


def _decide(
    state: CAState, request: RootRequest, request_id: str, now: int
) -> tuple[Plan, commands.DistrustRoot | DropLinks | PruneRoots]:
    """Return the plan for a root that is not active, and the command that carries it out."""
    root = _inactive(state, request.root_id)
    gone = _leaving_with(state, root, now, is_compromised=isinstance(request, DistrustRoot))
    index = state.configuration_index
    if isinstance(request, DistrustRoot):
        plan = Plan(Effect.STORE, index, steps=distrust_steps(state, root), warnings=distrust_warnings(state, root))
        return plan, commands.DistrustRoot(request_id, now, root.id)
    if isinstance(request, ShortenChains):
        return _shortening(state, gone, request_id, now)
    steps = tuple(removal_step(each.id) for each in gone)
    is_compromised = any(each.distrusted_at is not None for each in gone)
    warnings = [
        Note(
            NoteCode.EXTERNAL_ROOT_GIVEN_UP,
            f"this gives up the external root {each.id}: {way_to_return(state, each.pem)}",
            root=each.id,
        )
        for each in gone
        if each.below
    ]
    warnings += key_warnings(state, gone)
    warnings += [*withdrawal_warnings(state), *([_backup_advice(state)] if is_compromised else [])]
    plan = Plan(Effect.STORE, index, steps=steps, warnings=tuple(warnings))
    return plan, PruneRoots(now, state.ca_epoch, tuple(each.id for each in gone), request_id)


def removal_step(root_id: str) -> Note:
    """Describe the withdrawal of a root."""
    return Note(NoteCode.REMOVE_ROOT, f"Remove the root {root_id} from the trust bundle.", root=root_id)


def _shortening(state: CAState, gone: Sequence[CARoot], request_id: str, now: int) -> tuple[Plan, DropLinks]:
    """Plan the first step of a withdrawal. A verifier of whole chains must not lose a root while chains end at it."""
    after = replace(state, roots=tuple(root for root in state.roots if root not in gone))
    links = tuple(
        (root.id, pem) for root in state.roots for pem in offered(state, root) if pem not in offered(after, root)
    )
    in_use = dict.fromkeys(pem for root_id, pem in links if after.root(root_id) and describe(pem).not_after >= now)
    steps = tuple(
        Note(
            NoteCode.DROP_LINK,
            f"Take the {named(load_certificate(pem))} out of all chains.",
            subject=describe(pem).subject,
        )
        for pem in in_use
    )
    plan = Plan(Effect.STORE if steps else Effect.NOTHING, state.configuration_index, steps=steps)
    names = tuple((root_id, link_name(state, pem)) for root_id, pem in links)
    return plan, DropLinks(request_id, now, state.roots_index, names)


def _leaving_with(state: CAState, root: CARoot, now: int, *, is_compromised: bool) -> list[CARoot]:
    """Return ``root`` and the roots that must leave with it; InvalidConfig if the active one is among them.

    These are its cross-signers, and the other certificates of a compromised key.
    """
    gone = [root]
    for each in gone:
        vouchers = vouching(state, each, now)
        if active := next((other for other in vouchers if other.active), None):
            raise InvalidConfig(
                f"the active root {active.id} has cross-signed the root {each.id}, so proxies would still accept its leaves"
            ).with_remedy(run("rotate").first())
        twins = _with_key_of(state, each) if each.distrusted_at is not None or (is_compromised and each is root) else []
        if active := next((other for other in twins if other.active), None):
            remedy = run("roots distrust", active.id).first()
            raise InvalidConfig(f"the active root {active.id} has the same key").with_remedy(remedy)
        gone += [other for other in state.roots if other in (*vouchers, *twins) and other not in gone]
    return gone


def distrust_steps(state: CAState, root: CARoot | None) -> tuple[Note, ...]:
    """List what the leader does about a distrusted root, if there is one."""
    if root is None:
        return ()
    owner = "the intermediate below the root" if root.custody.signs_here and lineage(root).given else "the root"
    others = (
        [Note(NoteCode.DISCARD_CSR, "Discard the CSR, because its key was stored in the same place.")]
        if state.pending_key
        else []
    )
    others += (
        [Note(NoteCode.REPLACE_JWT_KEYS, "Replace the keys of JWT-SVIDs, which ends all their tokens.")]
        if state.jwt and state.jwt.keys
        else []
    )
    if name := root.key_name:
        return (
            Note(
                NoteCode.END_DEVICE_KEY,
                f"{'Destroy' if destroys(state, name) else 'Stop using'} the key {name.label} of {owner} {root.id}.",
                root=root.id,
                label=name.label,
                destroys=destroys(state, name),
            ),
            *others,
        )
    return (Note(NoteCode.ERASE_ROOT_KEY, f"Erase the key of {owner} {root.id} on all servers.", root=root.id), *others)


def distrust_warnings(state: CAState, root: CARoot | None) -> tuple[Note, ...]:
    """Say what remains to be done about a distrusted root, if there is one."""
    if root is None:
        return ()
    found = [
        Note(
            NoteCode.WITHDRAWAL_NEEDED,
            "proxies still accept leaves that the compromised key signs",
            root=root.id,
        ).with_remedy(run("roots withdraw", root.id, to="end that"))
    ]
    if chain := lineage(root).given:
        found.append(
            Note(
                NoteCode.INTERMEDIATE_STAYS_VALID,
                f"{named(load_certificate(chain[0]))} stays valid for every program that trusts this root itself: ask the owner of "
                f"the root to revoke it. This cluster gives up the root: {way_to_return(state, root.pem)}",
                root=root.id,
            )
        )
    if state.jwt and state.jwt.keys:
        found.append(
            Note(
                NoteCode.JWTS_END,
                "all JWT-SVIDs end with their keys; make verifiers outside the mesh fetch the new keys, as by writing "
                "auth/jwt/config in OpenBao",
            )
        )
    if root.custody.is_at_provider:
        found.append(
            Note(
                NoteCode.KEY_STAYS_AT_PROVIDER,
                f"the key of the root is not in this cluster: delete it at the provider {root.provider}",
                provider=root.provider,
            )
        )
    if root.key_name and not root.key_name.made:
        found.append(
            Note(
                NoteCode.GIVEN_KEY_STAYS,
                f"caserver has not made the key {root.key_name.label}, and leaves it: destroy it in the device",
                label=root.key_name.label,
            )
        )
    found += [
        Note(
            NoteCode.ROOT_HAS_SAME_KEY,
            f"the root {each.id} has the same key",
            root=each.id,
        ).with_remedy(run("roots distrust", each.id, to="distrust it, too"))
        for each in _with_key_of(state, root)
        if each.distrusted_at is None
    ]
    return (*found, *key_warnings(state, [root]), _backup_advice(state))


def _backup_advice(state: CAState) -> Note:
    risk = "a new cluster that is restored from an older backup trusts the compromised root again"
    if state.level < REMOVALS_LEVEL:
        risk = (
            f"at cluster level {state.level}, an older backup or a configuration with that key "
            "brings the compromised root back"
        )
    return Note(NoteCode.BACK_UP_AFTERWARDS, risk).with_remedy(run("backup").given("after the withdrawal"))


def _with_key_of(state: CAState, root: CARoot) -> list[CARoot]:
    """Return the other roots with the same key: an operator can give another certificate for it."""
    return [each for each in state.roots if each.id != root.id and _keys(each) & _keys(root)]


def _keys(root: CARoot) -> set[bytes]:
    return {public_key_der(load_certificate(pem)) for pem in (root.pem, *(root.below or ()))}


def _inactive(state: CAState, root_id: str) -> CARoot:
    root = state.root(root_id)
    if root is None:
        known = ", ".join(each.id for each in state.roots if not each.active)
        hint = f"former roots: {known}" if known else "there is no former root"
        if root_id and any(each.startswith(root_id) for each in withdrawn_ids(state)):
            hint = "it is withdrawn already"
        elif state.restored_index:
            hint += "; if a restore removed it, distrust and withdraw the restored root, which may have cross-signed it"
        raise InvalidConfig(f'there is no root "{root_id[:64]}"; {hint}')
    if root.active:
        raise InvalidConfig(f"the root {root.id} is active").with_remedy(run("roots distrust", root.id).first())
    return root


def ending_with(
    state: CAState, held: Mapping[str, Mapping[str, LeafBatch]], gone: Sequence[str]
) -> list[tuple[str, str]]:
    """Return service and holder of the leaves in ``held`` that stop working when the roots with these IDs go."""
    unaffected = _unaffected(state, gone)
    return sorted(
        (service, holder)
        for service, leaves in held.items()
        for holder, leaf in leaves.items()
        if leaf.root_id not in unaffected
    )


def pods_ending_with(state: CAState, leaves: Sequence[PodReceipt], gone: Sequence[str], now: int) -> PodWait:
    """Return the pods whose leaves stop working when the roots with these IDs go."""
    unaffected = _unaffected(state, gone)
    return PodWait.of([each for each in leaves if each.root_id not in unaffected], now)


def _unaffected(state: CAState, gone: Sequence[str]) -> Collection[str]:
    # A root that a restore lost is in neither list. Its leaves work only through a cross-signature of an earlier root.
    return {each.id for each in state.roots}.union(withdrawn_ids(state)).difference(gone)


def _breaking(state: CAState, census: Census, gone: Sequence[str], now: int) -> list[Note]:
    """Name the services and holders that break, by the side that refuses the connection."""
    behind = [
        (service, holder) for service, holder in ending_with(state, census.behind, gone) if holder != UNKNOWN.text
    ]
    unknown = {service for service, leaves in census.unknown.items() if leaves.keys() & gone}
    unknown.update(each.service for each in census.holdings if each.holder == UNKNOWN and each.leaf.root_id in gone)
    renewed = {name for batch in unexpired(state.ledger, now) if batch.root_id not in gone for name in batch.services}
    by_lag = {lag: [each for each in behind if census.lag_of(*each) is lag] for lag in Lag}
    holders = {lag: [*map(" on ".join, found)] for lag, found in by_lag.items()}
    broken = {service for service, _ in by_lag[Lag.LEAF]} | (unknown - renewed)
    orphans = sorted(map(" on ".join, ending_with(state, census.deleted, gone)))
    lists = (
        (NoteCode.SERVICES_BREAK, "services that break until they have a new leaf", sorted(broken)),
        (NoteCode.LEAVES_REJECTED, "holders whose leaf proxies will reject", holders[Lag.LEAF]),
        (NoteCode.PEERS_REJECTED, "holders that lack the active root, and will reject their peers", holders[Lag.ROOTS]),
        (
            NoteCode.PEERS_MAY_BE_REJECTED,
            "holders that may lack the active root, and would then reject their peers",
            holders[Lag.UNKNOWN_ROOTS],
        ),
        (NoteCode.SERVICES_MAY_BREAK, "services that may break", sorted(unknown - broken)),
        (NoteCode.LEAVES_END, "leaves that end with it, and get no successor", orphans),
    )
    return [
        Note(code, f"{title}: {_some(names)}", names=names, count=len(names)) for code, title, names in lists if names
    ]


def _losses(state: CAState, census: Census, gone: Sequence[str], now: int) -> list[Note]:
    """Say which services and holders break when the roots with these IDs go."""
    behind, warnings = ending_with(state, census.behind, gone), _breaking(state, census, gone, now)
    warnings += [*_reported(state, census, gone, now), *departure_warnings(state)]
    warnings += pods_ending_with(state, census.pods, gone, now).lines()
    warnings += _chains_of_pods(state, census.pods, gone, now)
    warnings += [_SECRETS_LOAD_LATE] if any(holding.holder.keeps_secrets for holding in census.holdings) else []
    if behind and any(each.distrusted_at is not None for each in state.roots if each.id in gone):
        warnings.append(
            Note(
                NoteCode.HOLDERS_ACCEPT_COMPROMISED_KEY,
                "these holders may still accept the compromised key, until they fetch the roots again",
            ).with_remedy(run("services -root=former", to="follow them"))
        )
    if doubt := census.doubt(gone):
        warnings.append(
            Note(NoteCode.HOLDERS_UNKNOWN, f"it is unknown who else needs these roots: {doubt}", reason=doubt)
        )
    if census.lost_hosts or not doubt:
        warnings += census.after_restore(gone)
    return warnings


def _reported(state: CAState, census: Census, gone: Sequence[str], now: int) -> list[Note]:
    """Say why holders are behind or fail, and what to do. Those that cannot report have nothing to add."""
    timing = Timing.of(state, now, RENEW_WINDOW_MIN)
    evidence = weigh(state, census, Goal.without(state, gone), timing, going=gone)
    names = defaultdict[tuple[str, str, str], list[str]](list)
    remedies = dict[tuple[str, str, str], Remedy]()
    for each in (
        each for each in evidence.findings if each.reason not in {Reason.MOVING, Reason.NO_NEW_LEAF, Reason.POD}
    ):
        contact = f" (last contact: {format_time(each.last_contact)})" if each.reason == Reason.SILENT else ""
        problem, remedy = words_of(each)
        key = each.reason, problem, str(remedy).removesuffix(remedy.ending)
        names[key].append(f"{each.service} on {each.holder}{contact}")
        if remedies.setdefault(key, remedy) != remedy:  # each holder has a command of its own
            remedies[key] = run("holders").given("for the remedy of each one")
    found = [
        Note(
            NoteCode.HOLDERS_BEHIND,
            f"{_some(holders)}: {key[1]}",
            reason=str(key[0]),
            holders=holders,
            count=len(holders),
        ).with_remedy(remedies[key])
        for key, holders in names.items()
    ]
    return found + ([READERS] if census.is_bundle_read or evidence.serves_bundle else [])


def _chains_of_pods(state: CAState, leaves: Sequence[PodReceipt], gone: Sequence[str], now: int) -> tuple[Note, ...]:
    """Warn of pods that keep a chain to these roots. Their next leaves have one, too, until a root is known to go."""
    chained = [each for each in leaves if each.anchor in gone and each.root_id not in gone]
    going = {each.id for each in compromised_roots(state, now)}
    if any(each.anchor not in going for each in chained):
        return (
            Note(
                NoteCode.POD_CHAINS_NEED_DISTRUST,
                _CHAINED,
                root=gone[0],
            ).with_remedy(run("roots distrust", gone[0], to="give them other chains").first()),
        )
    return PodWait.of(chained, now).lines(NoteCode.POD_CHAINS_END_AT_ROOT, f"{_CHAINED}. They get other chains")


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return ", ".join(names[:_NAMED_MAX]) + more
