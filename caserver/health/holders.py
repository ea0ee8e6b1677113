"""Turn the answer of ``/v1/connect/ca/holders`` into checks. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from math import ceil
from typing import TYPE_CHECKING, cast

from caserver.common.holder_names import UNKNOWN_HOLDERS, short_name
from caserver.common.text.quoting import first_few
from caserver.health.codes import finding
from caserver.health.holder_states import HolderState, state_of
from caserver.pki.checks import Check
from caserver.remedies import Remedy, outside, received, run, wait

if TYPE_CHECKING:
    from email.message import Message

    from caserver.common.answers.holders import Blockers, HolderGroup, Holders, RevocationWaits, Straggler
    from caserver.common.answers.revocation import RevocationStatus

FINISHING_LEVEL = 5  # from this cluster level on, the leader finishes a revocation, and stores skips and dismissals
URGENT = timedelta(days=1)  # a holder that breaks later gets a warning, as in the alerts
_SKEW = timedelta(minutes=1)  # by which the clock of a command may differ from that of the servers
_UNREPORTED_NAMED = 10  # holders that cannot report
_PARTNERS_NAMED = 10
_NAMED = 3  # holders in a line about many
_IN_SECONDS = 180  # longer durations are shown in minutes
_REMEDY, _START, _REPEAT = "apply the remedy above", "start the agent", "repeat the command that fetched the leaf"
_STEPS = {
    "rotate": "step 1 of 3, holders get new leaves",
    "shorten": "step 2 of 3, holders get shorter chains",
    "withdraw": "step 3 of 3, holders drop the old roots",
}


def level_of(headers: Message) -> int:
    """Return the cluster level in the headers of the roots; 0 if the server is too old to tell."""
    level = headers.get("X-Caserver-Level", "")
    return int(level) if level.isdecimal() else 0


def vanished_text(count: int) -> str:
    """Count the holders on ephemeral machines that are away."""
    return "1 holder on a vanished machine" if count == 1 else f"{count} holders on vanished machines"


def titles(holders: Sequence[Straggler], total: int = 0) -> str:
    """Name the first holders in one line, and count the others of ``total``."""
    return _first([_title(holder) for holder in holders], total)


def names_of(group: HolderGroup) -> str:
    """Like ``titles``, for a member with ``Total``, ``Vanished`` and ``Named``, and with the state of each holder."""
    named = _first(
        [f"{_title(each)} ({state_of(each)})" for each in group["Named"]], group["Total"] - group["Vanished"]
    )
    return ", ".join(filter(None, [named, vanished_text(group["Vanished"]) if group["Vanished"] else ""]))


def _title(holder: Straggler) -> str:
    return f"{holder['Service']} on {_name(holder)}"


def _name(holder: Straggler) -> str:
    return short_name(holder["Holder"]) if "ID" in holder else holder["Holder"]  # an older server needs the whole name


def _first(names: Sequence[str], total: int) -> str:
    more = max(total, len(names)) - len(names[:_NAMED])
    return ", ".join([*names[:_NAMED], *([f"{more} more"] if more else [])])


def _blocker_names(blockers: Blockers) -> str:
    return ", ".join(filter(None, [names_of(blockers), blockers["Unknown"] and "unknown holders"]))


def check_holders(found: Holders, now: datetime) -> list[Check]:
    """Name each holder that fails or would break. If there is none, count the others.

    A leaf that was fetched once causes no warning while it works.
    """
    reported = [each for each in found["Holders"] if each["IsFailing"] or each["IsAtRisk"]]
    unreported = [each for each in found["Holders"] if _may_break(each) and each not in reported]
    left_behind = [each for each in unreported if _is_left_behind(each, now)]
    others = [each for each in unreported if not (each in left_behind or each.get("IsFetchedOnce"))]
    checks = [_check_holder(each, now) for each in (*reported, *others[:_UNREPORTED_NAMED])]
    if more := found["Failing"] - sum(each["IsFailing"] for each in reported):
        checks.append(_with_grace(finding("HolderFails", "holders", f"{more} more report a failure"), found, now))
    if more := len(others[_UNREPORTED_NAMED:]) + found["AtRisk"] - sum(each["IsAtRisk"] for each in reported):
        checks.append(finding("HolderBehind", "holders", f"{more} more are behind"))
    checks += [
        *_check_left_behind(left_behind),
        *_check_reloads(found),
        *check_unattended(found),
        *_check_vanished(found),
        *_check_unseen(found, "PortClosed"),
        *_check_unseen(found, "OtherProtocol"),
        *_check_unseen(found, "OtherCAs"),
        *_check_unseen(found, "PodsUnseen", code="HolderBehind"),
        *_check_unserved(found),
        *_check_retired(found),
        *_check_dropped(found),
        *_check_unsure(found),
    ]
    if found["Unknown"]:
        checks.append(finding("HoldersUnknown", "holders", f"it is unknown who needs an old root: {found['Unknown']}"))
    return (checks or [Check("holders", holder_counts(found) or "none has a leaf")]) + _check_unverified(found)


def _is_left_behind(holder: Straggler, now: datetime) -> bool:
    """Return whether a change has gone on without a holder that is out of contact, as after a skip."""
    if holder.get("IsSecret"):  # no skip covers it, and it has a remedy of its own
        return False
    is_broken = holder["BreaksAt"] is not None and datetime.fromisoformat(holder["BreaksAt"]) <= now + _SKEW
    return is_broken and holder.get("Presence") in {"away", "unknown"}


def _check_left_behind(holders: Sequence[Straggler]) -> list[Check]:
    """Give all skipped holders one warning."""
    if not holders:
        return []
    text = f"offline, and without the present roots: {titles(holders)}"
    remedy = outside("start its agent, or fetch its leaf and the roots again with the same token")
    remedy = remedy.given("if such a program still runs").otherwise(outside("this warning ends when the leaves expire"))
    # The ID of the unknown holders also stands for leaves that may belong to pods.
    if first := next((each for each in holders if "ID" in each and each["Holder"] != UNKNOWN_HOLDERS), None):
        remedy = remedy.otherwise(
            run("holders dismiss", first["ID"]),
            f"only if every service on {_name(first)} no longer runs or is listed as current under another name",
        )
    return [finding("HolderBehind", "holders", text, remedy)]


def _check_reloads(found: Holders) -> list[Check]:
    """Warn of programs that may have missed a withdrawal, because their agent only writes files."""
    named = found.get("Unverified", {}).get("Named", ())
    if not (holders := [holder for holder in named if holder.get("LacksReload") and holder["Risk"]]):
        return []
    text = f"{titles(holders)}: {holders[0]['Problem']}; {holders[0]['Risk']}"
    return [finding("HolderBehind", "holders", text, _remedy_of(holders[0]))]


def unserved(found: Holders | RevocationStatus) -> list[Straggler]:
    """Return the holders whose agent no longer has their service."""
    return [holder for holder in found.get("Unverified", {}).get("Named", ()) if holder["Reason"] == "Removed"]


def _check_unserved(found: Holders) -> list[Check]:
    if not (behind := [holder for holder in unserved(found) if holder["IsBehind"] and not holder.get("IsSecret")]):
        return []
    text = f"an agent has stopped serving {titles(behind)}, and has left it without the present roots, so after a revocation it may accept the stolen leaves"
    remedy = (
        "unless another agent now writes the files of such a program, let an agent serve it again, or stop the program; "
        "in any case, this warning ends when the former leaf expires"
    )
    return [finding("HolderBehind", "holders", text, outside(remedy))]


def _check_retired(found: Holders) -> list[Check]:
    if not (behind := [holder for holder in unserved(found) if holder["IsBehind"] and holder.get("IsSecret")]):
        return []
    text = f"the signer no longer keeps {titles(behind)}, so a pod that still runs lacks the current roots, and may accept stolen leaves"
    return [finding("HolderBehind", "holders", text, _remedy_for(behind[0]))]


def _check_dropped(found: Holders) -> list[Check]:
    """Warn of programs that may run without an agent, before they miss a change or their leaves expire."""
    if not (holders := [holder for holder in unserved(found) if holder.get("LacksAgent")]):
        return []
    text = f"no agent renews the leaf of {titles(holders)} any more"
    return [finding("HolderBehind", "holders", text, _remedy_for(holders[0]))]


def _check_unsure(found: Holders) -> list[Check]:
    """After a restart of the servers, a holder that seems to move may have stopped long ago, with a withdrawn root."""
    unsure = [
        holder for holder in found["Holders"] if (holder["Reason"], holder.get("Presence")) == ("Moving", "unknown")
    ]
    if not unsure:
        return []
    text = f"it is not known yet whether these holders run: {titles(unsure)}"
    return [finding("HoldersUnknown", "holders", text, wait(60, until="their agents have had the time to connect"))]


def _may_break(holder: Straggler) -> bool:
    return bool(holder["Risk"]) and not holder.get("IsVanished")


def _check_vanished(found: Holders) -> list[Check]:
    if not (count := found.get("Away", {}).get("Vanished")):
        return []
    text = (
        f"{vanished_text(count)}: such a machine is ephemeral and out of contact, but has not said that it shuts down"
    )
    return [finding("HoldersVanished", "holders", text)]


def _check_unseen(found: Holders, reason: str, *, code: str = "") -> list[Check]:
    """Warn of programs that cannot be seen. They block no change, so a wrong address or a missing right would stay unnoticed."""
    unseen = [holder for holder in found.get("Unverified", {}).get("Named", ()) if holder["Reason"] == reason]
    if not unseen:
        return []
    return [finding(code or reason, "holders", f"{titles(unseen)}: {unseen[0]['Problem']}", _remedy_of(unseen[0]))]


def _check_unverified(found: Holders) -> list[Check]:
    """Name the holders whose programs may have other roots than their files. That is usual, and no warning."""
    if not (group := found.get("Unverified")) or not group["Total"]:
        return []
    names = titles(group["Named"], group["Total"])
    return [Check("unverified", f"no check has seen which roots these programs use: {names}")]


def holder_counts(found: Holders | RevocationStatus, skipped: int = 0) -> str:
    """Count the holders by their states. A revocation knows only who has followed it, and an older server who is not behind."""
    holders = cast("Holders", found)
    if states := holders.get("States"):
        current = f"current ({holders['Checked']['Total'] or 'none'} checked)"
        counts = {current: states["Current"], "updating": states["Updating"]}
        counts |= {"offline": states["Offline"], "failing": states["Failing"]}
    elif "RootIDs" in found and "Verified" in found:
        counts = {"checked": found["Verified"], "skipped": skipped}
    else:
        counts = {"current": found["Confirmed"] + found["Written"] + found["Unable"]}
    counts["dismissed or shut down"] = found.get("Gone", 0)
    parts = ", ".join(f"{count} {words}" for words, count in counts.items() if count)
    return "; ".join(filter(None, [parts, partners_among_unable(found)]))


def partners_among_unable(found: Holders | RevocationStatus) -> str:
    """Name the partners that cannot report, because no list of hosts or services has them."""
    if not (partners := [f"partner {each}" for each in found.get("UnablePartners", ())[:_PARTNERS_NAMED]]):
        return ""
    return f"no report comes from {', '.join(partners)}"


def is_anyone_behind(found: Holders) -> bool:
    """Return whether a holder lacks the active root, or may lack it although it is not counted as behind."""
    return any((found["HoldersBehind"], found["Moving"], found["Unattended"], found["Unknown"]))


def check_unattended(found: Holders) -> list[Check]:
    """Warn of silent agents that do not count as behind. Only the operator knows whether their programs still run."""
    if not found["Unattended"]:
        return []
    text = (
        f"{first_few(found['Unattended'])}: an agent has not confirmed the present roots; it counts as replaced by a later "
        "one that has another machine or state path"
    )
    remedy = "if its program still runs, start that agent again; otherwise this warning ends when its leaf expires"
    return [finding("HolderBehind", "holders", text, outside(remedy))]


def _check_holder(holder: Straggler, now: datetime) -> Check:
    subject = f"{holder['Service']} on {holder['Holder']}"
    text = f"{subject}: {holder['Problem']}"
    text += f" (last contact: {holder['LastContact']})" if holder["LastContact"] and not holder["IsFailing"] else ""
    text += f"; {holder['Risk']}" if holder["Risk"] else ""
    breaks_at = datetime.fromisoformat(holder["BreaksAt"]) if holder["BreaksAt"] else None
    code = "HolderBehind"
    if holder["IsFailing"]:
        code = "HolderFails"
    elif holder["IsAtRisk"]:
        code = "HolderBreaks" if breaks_at is not None and breaks_at - now < URGENT else "HolderAtRisk"
    check = finding(
        code,
        "holders",
        text,
        _remedy_of(holder) if holder["Remedy"] else None,
        fails_at=breaks_at,
        subject=subject,
    )
    return _with_grace(check, holder, now)


def _remedy_of(holder: Straggler) -> Remedy:
    return received(holder["Remedy"], holder.get("Commands", ()))


def _remedy_for(holder: Straggler) -> Remedy:
    """Like ``_remedy_of``, for a finding that may name several holders."""
    return received(f"for {_title(holder)}, {holder['Remedy']}", holder.get("Commands", ()))


def _with_grace(check: Check, source: Holders | Straggler, now: datetime) -> Check:
    """Make a failure pending until the end of its grace. Release 0.5.0 gives none."""
    until = source.get("PendingUntil")
    return check._replace(is_pending=until is not None and now < datetime.fromisoformat(until))


def revocation_seconds(found: Holders, *, settle: float, pause: float) -> int:
    """Return how long ``revoke`` would take. Before each of its last two steps, programs load their files.

    A command waits up to ``pause`` seconds after its last run. Holders that confirm nothing get ``settle`` seconds.
    """
    if (waits := found["Revocation"]) is None:  # the root would stay
        return 0
    step = (pause if found["Confirmed"] or found["Moving"] else 0) + (0 if waits["IsConfirmed"] else settle)
    last = settle if found.get("Unverified", {}).get("Total") else 0
    kubelets = len(_STEPS) * waits.get("SecretSeconds", 0)
    return ceil(waits["FirstStepSeconds"] + 2 * max(step, last) + last + kubelets + waits["PartnerSeconds"])


def check_revocation(found: Holders, *, settle: float, pause: float) -> Check:
    """Say how long a revocation would take, and warn if the signing limit makes it slow."""
    if (waits := found["Revocation"]) is None:
        return Check(
            "revocation", "revoke would stop new leaves but keep this root, so stolen leaves work until they expire"
        )
    seconds = revocation_seconds(found, settle=settle, pause=pause)
    parts = [f"{_duration(waits['ReissueSeconds'])} for new leaves ({waits['Leaves']})"]
    if waits["WaitsFor"]:
        parts = [f"{_duration(waits['FirstStepSeconds'])} for {waits['WaitsFor']}"]
    parts.append(f"up to {seconds - waits['FirstStepSeconds'] - waits['PartnerSeconds']} s for reloads")
    parts += [f"{waits['PartnerSeconds']} s until partners confirm"] if waits["PartnerSeconds"] else []
    text = f"revoke would take about {_duration(seconds)}: {', '.join(parts)}"
    text += "".join(f"; it also waits {cause}" for cause in _further_waits(found, waits))
    if not waits["BetterLimit"]:
        return Check("revocation", text)
    remedy = run("config set", f"CSRMaxPerSecond={waits['BetterLimit']}", to="raise the signing limit")
    return finding("RevocationSlow", "revocation", text, remedy)


def _further_waits(found: Holders, waits: RevocationWaits) -> Iterator[str]:
    if files := waits["FilePartners"]:
        yield f"for your new files at {', '.join(files)}"
    if blockers := found.get("Blockers"):
        if lasting_blockers(blockers)["Total"] or blockers["Unknown"]:
            yield "for the holders above"
        if any(holder.get("IsFetchedOnce") for holder in blockers["Named"]):
            yield "for your decision on the leaves that were fetched once"
        if blockers["Unsure"]:
            yield f"for any holder that turns out to be offline ({blockers['Unsure']} may still reconnect)"
        return
    if found["Failing"] or found["AtRisk"]:
        yield "for the holders above"
    if found["Unable"] > len(found.get("UnablePartners", ())):
        yield "until you renew any leaf that was fetched by hand"


def lasting_blockers(blockers: Blockers) -> Blockers:
    """Return the blockers without the leaves that were fetched once. Those come last, so unnamed holders are like them."""
    named = [holder for holder in blockers["Named"] if not holder.get("IsFetchedOnce")]
    if len(named) == len(blockers["Named"]):
        return blockers
    total = len(named) + blockers["Vanished"]
    return {**blockers, "Named": named, "Total": total, "Skippable": blockers["Skippable"] - blockers["Total"] + total}


def check_blockers(found: Holders) -> list[Check]:
    """Warn if a revocation that began now would not finish. Vanished machines alone have their own warning."""
    if not (found.get("Blockers") and found["Revocation"]):
        return []
    blockers = lasting_blockers(found["Blockers"])
    if blockers["Total"] == blockers["Vanished"] and not blockers["Unknown"]:
        return []
    text = f"revoke would not finish now, because it would wait for {_blocker_names(blockers)}"
    is_one = blockers["Total"] + bool(blockers["Unknown"]) == 1
    listed = {_title(each) for each in found["Holders"]}  # these have findings of their own
    for each in blockers["Named"][:_NAMED]:
        if state_of(each) == HolderState.FAILING and _title(each) not in listed:
            text += f": {each['Problem']}" if is_one else f"; for {_title(each)}, {each['Problem']}"
    return [finding("RevocationBlocked", "revocation", text, _first_remedy(blockers) if is_one else None)]


def _first_remedy(blockers: Blockers) -> Remedy:
    """Return the remedy of the first blocker."""
    if blockers["Named"]:
        return _remedy_for(blockers["Named"][0])
    if blockers["Vanished"]:
        dismissal = run("holders dismiss -vanished")
        return outside("start the vanished machines").otherwise(dismissal, "only if they no longer run")
    return outside(blockers["Unknown"])


def revocation_remedy(revocation: RevocationStatus) -> Remedy:
    """Return what an unfinished revocation needs that the leader finishes: the answer of ``/v1/connect/ca/revocation``."""
    blockers, fault = revocation["Blockers"], revocation["Fault"]
    if revocation["OnHold"]:
        going_on = run("revoke -continue", to="end the hold")
        return outside(fault).then(going_on) if fault else going_on
    if fault:
        return outside(f"the leader tries its step again by itself; repair the cause: {fault}")
    if files := revocation["Undelivered"]:
        delivery = outside("give these partners the output of `caserver partners export`")
        return delivery.then(run("revoke -continue", *(f"-delivered={name}" for name in files)))
    if not (blockers["Total"] or blockers["Unknown"]):
        return run("revoke -continue", to="wait until the leader has finished the revocation")
    if advised := [holder for holder in blockers["Named"] if has_own_remedy(holder)]:
        return _first_remedy({**blockers, "Named": advised})
    if blockers["Total"] > blockers["Skippable"] or blockers["Unknown"]:
        return _first_remedy(blockers)
    skip = run("revoke -continue -skip-away")
    return outside(f"for the offline holders, {return_of(blockers)}").otherwise(skip, "only if they cannot return now")


def has_own_remedy(holder: Straggler) -> bool:
    """Return whether a blocker needs something else than its return, which ``return_of`` words for all of them."""
    return not holder["IsSkippable"] or holder["Reason"] == "OtherToken"


def return_of(blockers: Blockers) -> str:
    """Say how the offline ones among these holders come back."""
    offline = [holder for holder in blockers["Named"] if holder["IsSkippable"]]
    found = {_REMEDY if has_own_remedy(each) else _REPEAT if each.get("IsFetchedOnce") else _START for each in offline}
    return " or ".join(step for step in (_REMEDY, _START, _REPEAT) if step in found) or _START


def revocation_facts(revocation: RevocationStatus) -> Iterator[tuple[str, str]]:
    """Yield a title and a text for the step, the timers and the blockers of an unfinished revocation."""
    driver = "the leader finishes it" if revocation["Finishes"] else "needs a running command"
    yield "Revocation", f"{_STEPS[revocation['Step']]}; {'on hold' if revocation['OnHold'] else driver}"
    if timers := [f"{_duration(timer['Seconds'])}: {timer['Text']}" for timer in revocation["Waits"]]:
        yield "Waits", "; ".join(timers)
    files = [f"the file for the partner {name}" for name in revocation["Undelivered"]]
    if names := ", ".join(filter(None, [_blocker_names(revocation["Blockers"]), *files])):
        total = revocation["Blockers"]["Total"] + len(files)
        yield "Blocked by", f"{total} holders: {names}" if total > 1 else names


def _duration(seconds: int) -> str:
    return f"{seconds} s" if seconds < _IN_SECONDS else f"{ceil(seconds / 60)} min"
