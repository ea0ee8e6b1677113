"""Plans a revocation: what a name means, which roots can go, and what the revocation cannot end. Pure functions."""

from __future__ import annotations

from collections.abc import Sequence

from caserver.common.note_codes import NoteCode
from caserver.common.notes import OPEN_CONNECTIONS, Note
from caserver.common.text.fields import short_duration
from caserver.common.text.quoting import first_few, printable
from caserver.common.text.times import format_time
from caserver.errors import Conflict, InvalidRequest, NotFound
from caserver.pki.granted_names import is_address
from caserver.remedies import outside, run
from caserver.server.authority.machines.revoking import login_warnings, new_bar, with_login
from caserver.server.authority.rotation.cross_signers import leaving
from caserver.server.authority.rotation.revocation_progress import StepStatus
from caserver.server.holders.census import Census
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.identity import Kind
from caserver.server.holders.reasons import Reason
from caserver.server.holders.reported import RevocationStep
from caserver.server.operations.ca import DistrustRoot, RotateRoot
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.join_groups import open_join_tokens, same_group
from caserver.server.state.machine.name_bars import ways_back
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.machine.revocation import is_unfinished, job_of, latest_deletions, revoked_roots
from caserver.server.state.stored.acl import WRITE, ACLMode, Grant
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.level_numbers import NAME_BARS_LEVEL
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CARoot, CAState, RootID, Stolen
from caserver.server.state.views.contacts import successors
from caserver.server.state.views.hosts import find_host, host_title, is_host_name
from caserver.server.state.views.key_fates import key_warnings
from caserver.server.state.views.lifecycle import is_replaceable
from caserver.server.state.views.partner_views import may_trust, reader_warnings, revocation_warnings

_SHOWN_MAX = 64  # characters of an unknown name
_BY_SERVICE = "an ID must be complete. If it was deleted, end its leaves with `caserver revoke -service`, for each of its services"
_BAR_NAME = "\nIf a restore has removed it, also keep playbooks from inviting it by its name; "
_AFTER_RESTORE = "Leaves from after the restored backup are unknown; to end them, create a join token for that service, and repeat this"
REPEATED = Note(
    NoteCode.REVOCATION_CONTINUED,
    "this continues an earlier revocation, and does not end leaves under the new root; if the same name was stolen "
    'again, run the command once more after a run has printed "Revoked"',
)
_UNSEEN = Note(
    NoteCode.HOLDERS_UNSEEN,
    "holders that send no reports may keep the old roots unnoticed; restart their programs with the new roots",
)
_UNAWAITED = {
    Reason.REPLACED: (
        "an agent that has not confirmed counts as replaced, because a later one has its holder and its state path; if "
        "its program still runs, restart it with a holder of its own"
    ),
    Reason.REMOVED: "no agent serves these services any more; if a program still runs, stop it",
    Reason.PORT_CLOSED: "the port in check is closed, so nobody has seen the roots of these programs",
    Reason.OTHER_PROTOCOL: "check cannot speak the protocol of these programs, so nobody has seen their roots",
    Reason.OTHER_CAS: "these programs ask only for certificates of other CAs, so nobody has seen our roots there",
    Reason.PODS_UNSEEN: "the signer may not list the pods of these Secrets; restart the pods that keep a copy",
}


def newly_stolen(state: CAState, wanted: Stolen, now: int) -> Stolen | None:
    """Return the identity that a request names; None if it repeats the latest revocation. InvalidRequest if it is unknown.

    An unfinished revocation keeps its name, although a new host may have taken it. A finished one begins again after a
    further deletion: the name may mean that host, whose name the state has forgotten.
    """
    former = repeated(state, wanted)
    if wanted.bars_login:
        # A new bar needs a new root, because the thief may have logged in since an earlier revocation.
        barring = new_bar(state, former or _known(state, wanted, now))
        return barring or newly_stolen(state, Stolen("token", wanted.id), now)
    if former and is_unfinished(state):
        return None
    covers_all = state.revocation and state.revocation.deletions == latest_deletions(state)
    try:
        found = _known(state, wanted, now)
    except InvalidRequest:
        if former is None:
            raise
        return None if covers_all else former
    _refuse_namesake(state, former, found)
    is_gone = found.kind in {"host", "token"} and not (state.acl.host(found.id) or found.id in state.acl.tokens)
    return None if former and is_gone and covers_all else found


def _refuse_namesake(state: CAState, former: Stolen | None, found: Stolen) -> None:
    """Raise Conflict if a repeated command would delete the honest host that has replaced the stolen one.

    The leader may finish while nobody watches, so the caller cannot know that the name has a new meaning.
    """
    job = job_of(state)
    host = state.acl.host(found.id) if former and found.kind == "host" else None
    if job and host and host.create_index < job.ended_index:
        remedy = run("revoke -continue", to="see the result")
        raise Conflict(
            f"the revocation of the {former} has finished, and another host has taken its name meanwhile; nothing has changed"
        ).with_remedy(remedy.otherwise(run("revoke", f"-host={host.id}"), "only if the new host was stolen, too"))


def repeated(state: CAState, wanted: Stolen) -> Stolen | None:
    """Return the identity in the latest revocation that a request names."""
    latest = state.revocation.stolen if state.revocation else ()
    return next((each for each in latest if _is_named(each, wanted)), None)


def _is_named(stolen: Stolen, wanted: Stolen) -> bool:
    names = {stolen.id, stolen.name.lower() or stolen.id}
    return stolen.kind == wanted.kind and (wanted.id.lower() if wanted.kind == "host" else wanted.id) in names


def _known(state: CAState, wanted: Stolen, now: int) -> Stolen:
    name, removals = wanted.id, removals_of(state)
    if wanted.kind == "host" and not (name in removals.hosts and state.acl.host(name) is None):
        return _joined_host(state, name)
    if wanted.kind == "host" and any(each.joined_with == name for each in state.acl.hosts.values()):
        raise InvalidRequest("this was a join token; revoke each of its stolen hosts: see `caserver hosts`")
    if wanted.kind == "token" and name not in state.acl.tokens and name not in (removals.tokens or ()):
        raise InvalidRequest(f"no token has this accessor ID; see `caserver tokens`; {_BY_SERVICE}")
    if wanted.kind == "service" and not _is_service(state, name, now):
        fault = f'the service "{name[:_SHOWN_MAX]}" has no live leaf, host or token; see `caserver services`'
        raise InvalidRequest(f"{fault}. {_AFTER_RESTORE}" if state.restored_index else fault)
    return with_login(state, wanted)


def _joined_host(state: CAState, name: str) -> Stolen:
    try:
        host = find_host(state.acl, name)
    except NotFound as exc:
        may_be_lost = state.restored_index and state.level >= NAME_BARS_LEVEL
        bar = (
            run("barred add", f"-host-name={name}")
            if is_host_name(name)
            else "`caserver barred add -host-name` does that"
        )
        raise InvalidRequest(f"{exc.detail}; {_BY_SERVICE}" + (f"{_BAR_NAME}{bar}" if may_be_lost else "")) from exc
    if host.expires_at is not None:
        remedy = run("hosts delete", f"-id={host.id}")
        raise InvalidRequest("this is a join token, which has no leaves").with_remedy(remedy)
    return Stolen("host", host.id, host.name or "")


def _is_service(state: CAState, name: str, now: int) -> bool:
    """Return whether anything names a service. The ledger alone lacks leaves when it is full, or after a restore."""
    return (
        any(name in batch.services for batch in unexpired(state.ledger, now))
        or any(name in host.services for host in state.acl.hosts.values())
        or any(each.service == name for token in state.acl.tokens.values() for each in token.service_identities)
    )


def roots_to_revoke(state: CAState, stolen: Stolen, now: int, *, leave_root: bool) -> tuple[RootID, ...]:
    """Return the roots that can leave the trust bundle. A stolen leaf may be under any root."""
    kept = [root for root in state.roots if _must_stay(state, root)]
    if stolen.kind != "all":
        return tuple(root.id for root in state.roots if not any(each in kept for each in leaving(state, [root], now)))
    if kept and not leave_root:
        raise InvalidRequest(
            f"this would give up the root {kept[0].id}, which caserver has not generated; nothing has changed. "
            "To go on, add -leave-root; see `caserver help stolen-root`"
        )
    return tuple(root.id for root in state.roots)


def _must_stay(state: CAState, root: CARoot) -> bool:
    """Return whether only an operator may give up a root: others may trust it, and a withdrawal would bar it."""
    if root.distrusted_at is not None or (state.revocation and root.id in state.revocation.compromised):
        return False
    return root.is_given or (root.active and not is_replaceable(state))


def roots_to_go(state: CAState, now: int) -> list[CARoot]:
    """Return the roots that must go before the unfinished revocation ends, latest first."""
    return sorted(leaving(state, revoked_roots(state), now), key=lambda root: -root.epoch)


def obstacle(state: CAState, going: list[CARoot]) -> Conflict | None:
    """Return why no step may be taken: it would bar a root that only an operator may give up."""
    for root in (each for each in going if _must_stay(state, each)):
        remedy = run("roots withdraw", root.id)
        if any(each.active for each in going):
            remedy = run("rotate").then(remedy)
        return Conflict(
            f"the root {root.id} has cross-signed a revoked root since the revocation began, and caserver has not generated "
            f"it. The revocation stays unfinished until caserver removes that root"
        ).with_remedy(remedy.given("to give it up now"))
    return None


def roots_to_remove(state: CAState, now: int) -> list[CARoot]:
    """Return ``roots_to_go`` for a step or a plan; Conflict if there is an ``obstacle``."""
    going = roots_to_go(state, now)
    if conflict := obstacle(state, going):
        raise conflict
    return going


def root_changes(state: CAState, gone: list[CARoot]) -> list[RotateRoot | DistrustRoot]:
    """Return the changes that must precede the withdrawal; the first one replaces the active root, if that must go."""
    compromised = state.revocation.compromised if state.revocation else ()
    found = list[RotateRoot | DistrustRoot]()
    for root in sorted(gone, key=lambda each: not each.active):
        if root.id in compromised and root.distrusted_at is None:
            found.append(DistrustRoot(root_id=root.id))
        elif root.active:
            found.append(RotateRoot())
    return found


def limits(state: CAState, mode: ACLMode) -> list[Note]:
    """Say what the latest revocation cannot end."""
    revocation, found = state.revocation, []
    if not mode.enabled or mode.default_allow:
        found.append(
            Note(
                NoteCode.ACLS_ALLOW_THIEF,
                "ACLs do not deny by default, so an attacker who reaches a server gets new leaves without a token; "
                "see `caserver help production`",
            )
        )
    if revocation and revocation.valid_until:
        found.append(
            Note(
                NoteCode.STOLEN_LEAVES_STAY_VALID,
                f"stolen leaves may work until {format_time(revocation.valid_until)}, because they can lead to a root that "
                "caserver has not generated; to end them earlier, see `caserver help stolen-host`",
                until=format_time(revocation.valid_until),
            )
        )
    if revocation and state.jwt and state.jwt.settings and not revocation.compromised:
        found.append(
            Note(
                NoteCode.STOLEN_JWTS_STAY_VALID,
                f"JWT-SVIDs that the thief already has stay valid for up to {short_duration(state.jwt.settings.ttl)}",
                seconds=state.jwt.settings.ttl,
            )
        )
    found += key_warnings(state, (root for root in state.roots if revocation and root.id in revocation.root_ids))
    return [*found, OPEN_CONNECTIONS, *revocation_warnings(state)] if revocation and revocation.root_ids else found


def blind_spots(
    state: CAState, status: StepStatus, census: Census, going: Sequence[RootID], *, has_details: bool
) -> list[Note]:
    """Say what the holders cannot confirm. ``has_details``: the caller shows the lists of unverified holders itself."""
    # With details, the lists name each holder without reports. Only partners and unknown holders are in no list.
    is_unlisted = census.has_gaps or any(map(may_trust, partners_of(state))) or not has_details
    found = [_UNSEEN] if status.evidence.has_unseen and is_unlisted else []
    found += census.after_restore(going)
    found += reader_warnings(state) if status.has_readers else []
    deleted = census.deleted_under(going)
    if barred := sorted(printable(owner.account) for owner in deleted if owner.kind is Kind.LOGIN):
        found.append(
            Note(
                NoteCode.BARRED_HOLDERS_NOT_AWAITED,
                "nothing waits for the holders of these barred logins. An honest one may accept the stolen leaves until you "
                f"stop it, or give it another identity: {first_few(barred)}",
                logins=barred,
            )
        )
    return found if has_details else found + _unawaited(status)


def later_deletions(state: CAState, census: Census) -> list[Note]:
    """Warn of hosts and tokens that got a leaf under the new root before their deletion. The revocation does not end it."""
    if not state.revocation or state.revocation.valid_until:
        return []
    owners = census.deleted_under(root.id for root in state.roots if root.id not in state.revocation.root_ids)
    flags = {Kind.HOST: "host", Kind.TOKEN: "accessor-id"}
    if not (names := sorted(f"-{flags[owner.kind]}={owner.account}" for owner in owners if owner.kind in flags)):
        return []
    return [
        Note(
            NoteCode.LATER_DELETIONS,
            f"hosts or tokens that were deleted after this revocation began keep valid leaves: {len(names)}",
            count=len(names),
            flags=names,
        ).with_remedy(run(f"revoke {names[0]}", to="end them all").given("if any of them was stolen"))
    ]


def _unawaited(status: StepStatus) -> list[Note]:
    """Name the holders that nothing waits for, in the words that commands of release 0.4.0 show."""
    evidence = status.evidence
    found = []
    for reason, text in _UNAWAITED.items() if status.step is RevocationStep.WITHDRAW else ():
        if holders := _names([finding for finding in evidence.unverified if finding.reason == reason]):
            found.append(
                Note(NoteCode.HOLDERS_UNVERIFIED, f"{text}: {first_few(holders)}", reason=reason.value, holders=holders)
            )
    if cut_off := _names(evidence.cut_off):
        found.append(
            Note(
                NoteCode.HOLDERS_CUT_OFF_BEFORE,
                f"these holders were cut off before, and may accept these stolen leaves, too: {first_few(cut_off)}",
                holders=cut_off,
            )
        )
    return found


def _names(findings: Sequence[FullFinding]) -> list[str]:
    return [f"{finding.service} on {finding.holder}" for finding in findings]


def other_ways(state: CAState, stolen: Stolen) -> list[Note]:
    """Say how the thief may still get new leaves. ``state`` is that before the request."""
    ending = open_join_tokens(state.acl, [stolen.id]) if stolen.kind == "host" else []
    left = [each for each in open_join_tokens(state.acl, removals_of(state).hosts) if each not in ending]
    return (
        login_warnings(state, stolen)
        + _own_ways(state, stolen)
        + _ended_ways(state, stolen)
        + [
            Note(
                NoteCode.JOIN_TOKEN_STAYS,
                f"a deleted host had the join token {host_title(each)}",
                id=each.id,
            ).with_remedy(
                run("hosts delete", f"-id={each.id}")
                .given("if that host was stolen, too")
                .then(outside("revoke the hosts of that group that you do not know"))
            )
            for each in left
        ]
    )


def _ended_ways(state: CAState, stolen: Stolen) -> list[Note]:
    return [
        Note(
            NoteCode.JOIN_TOKEN_ENDS,
            f"the unused join token {host_title(join_token)} ends, too, because the stolen machine may have got it",
            id=join_token.id,
        )
        for join_token in (ways_back(state, stolen.id) if stolen.kind == "host" else ())
    ]


def _own_ways(state: CAState, stolen: Stolen) -> list[Note]:
    token = state.acl.tokens.get(stolen.id) if stolen.kind == "token" else None
    if stolen.kind == "service":
        return _unknown_keys(state, stolen.id)
    if stolen.kind == "host":
        found = _group_warnings(same_group(state.acl, stolen.id)) + _lost_names(state.acl.host(stolen.id))
        # A machine can lie about its past, so the operator decides.
        return found + [
            Note(
                NoteCode.FORMER_HOST_KEY_WORKS,
                "this machine has joined before, and its former key still works",
                host=old,
            ).with_remedy(run("revoke", f"-host={old}", to="revoke that key, too"))
            for old, new in sorted(successors(state.acl).items())
            if new == stolen.id
        ]
    grants = _grants(state, token.policies) if token and not token.auth_method else []
    if any(grant.resource in {"acl", "operator"} and grant.access == WRITE for grant in grants):
        return [
            Note(
                NoteCode.STOLEN_TOKEN_COULD_MANAGE,
                "with this token, the thief may have made others or changed the CA; see `caserver help stolen-token`",
                accessor_id=stolen.id,
            )
        ]
    return []


def _unknown_keys(state: CAState, service: str) -> list[Note]:
    """Warn if the servers cannot refuse a copied key. They know keys only by the serial numbers that they have chosen."""
    at_provider = {root.id for root in state.roots if root.custody.leaf_key is Keeper.PROVIDER}
    hours = state.ledger.hours.values()
    if any(batch.root_id in at_provider and service in batch.services for h in hours for batch in h.batches.values()):
        cause = "Vault has signed its leaves"
    elif any(hour.first for hour in hours):
        cause = "their list of leaves is full"
    else:
        return []
    text = (
        f"the servers cannot refuse the copied key of {service}, because {cause}; "
        "give a new key to each program of that service that sends its own CSR"
    )
    return [Note(NoteCode.OWN_CSR_NEEDS_NEW_KEY, text)]


def _lost_names(host: Host | None) -> list[Note]:
    if host is None or not host.claims:
        return []
    flags = sorted(f"-{'ip' if is_address(each.name) else 'dns'}={each.service}={each.name}" for each in host.claims)
    return [
        Note(
            NoteCode.HOST_NAMES_END,
            f"the names of the host end, too; give the join token of its replacement: {' '.join(flags)}",
            flags=flags,
        )
    ]


def _group_warnings(group: list[Host]) -> list[Note]:
    found = [
        Note(
            NoteCode.JOIN_TOKEN_ENDS,
            f"the join token {host_title(each)} ends, too, because the thief may have it; create a new one for the group",
            id=each.id,
        )
        for each in group
        if each.uses
    ]
    if others := len(group) - len(found):
        found.append(
            Note(
                NoteCode.HOSTS_SHARE_JOIN_TOKEN,
                f"other hosts with the same join token: {others}. The thief may have joined some of them; "
                "look for them with `caserver hosts`, and revoke them, too",
                count=others,
            )
        )
    return found


def _grants(state: CAState, policies: tuple[str, ...]) -> list[Grant]:
    return [grant for each in policies if each in state.acl.policies for grant in state.acl.policies[each].grants]
