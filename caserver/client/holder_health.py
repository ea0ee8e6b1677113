"""Turn the answer of ``/v1/connect/ca/holders`` into checks. Pure functions."""

from __future__ import annotations

from datetime import datetime, timedelta
from math import ceil
from typing import Any

from caserver.common.text.quoting import first_few
from caserver.pki.checks import Check

URGENT = timedelta(days=1)  # a holder that breaks later gets a warning, as in the alerts
AGENT_PAUSE = 5.0  # seconds that a workload agent waits between two reloads; its own module loads slowly
_UNREPORTED_NAMED = 10  # holders that cannot report; each leaf that somebody has fetched by hand makes one
_PARTNERS_NAMED = 10
_IN_SECONDS = 180  # longer durations are shown in minutes
_SEE = "see: caserver connect ca leaves -root=former"


def check_holders(found: Any, now: datetime) -> list[Check]:
    """Name each holder that fails or would break. If there is none, count the others."""
    reported = [each for each in found["Holders"] if each["IsFailing"] or each["IsAtRisk"]]
    others = [each for each in found["Holders"] if each["Risk"] and each not in reported]
    checks = [_check_holder(each, now) for each in (*reported, *others[:_UNREPORTED_NAMED])]
    if more := found["Failing"] - sum(each["IsFailing"] for each in reported):
        remedy = "see: caserver acl host list, or caserver connect ca leaves -search=SERVICE"
        checks.append(Check("holders", f"{more} more report a failure", remedy))
    if more := found["HoldersBehind"] - sum(each["IsBehind"] for each in (*reported, *others[:_UNREPORTED_NAMED])):
        is_stuck = len(others) > _UNREPORTED_NAMED or found["AtRisk"] > sum(each["IsAtRisk"] for each in reported)
        checks += [Check("holders", f"{more} more are behind", _SEE, is_warning=True)] if is_stuck else []
    checks += check_unattended(found)
    if found["Unknown"]:
        remedy = f"check those services with doctor -tls; {_SEE}"
        checks.append(
            Check("holders", f"it is unknown who needs an old root: {found['Unknown']}", remedy, is_warning=True)
        )
    return checks or [Check("holders", holder_counts(found) + (f", {more} still moving" if more else ""))]


def holder_counts(found: Any) -> str:
    """Count the holders that are not behind."""
    counts = f"{found['Confirmed']} confirmed, {found['Written']} only written, {found['Unable']} unable to report"
    return counts + partners_among_unable(found)


def partners_among_unable(found: Any) -> str:
    """Name the partners that cannot report, in parentheses, because no list of hosts or services has them."""
    if not (partners := [f"partner {each}" for each in found.get("UnablePartners", ())[:_PARTNERS_NAMED]]):
        return ""
    unnamed = found["Unable"] - len(partners)
    return f" ({', '.join(partners)}{f' and {unnamed} more' if unnamed else ''})"


def is_anyone_behind(found: Any) -> bool:
    """Return whether a holder lacks the active root, or may lack it although it is not counted as behind."""
    return any(found[each] for each in ("HoldersBehind", "Moving", "Unattended", "Unknown"))


def check_unattended(found: Any) -> list[Check]:
    """Warn of silent agents that do not count as behind. Only the operator knows whether their programs still run."""
    if not found["Unattended"]:
        return []
    text = (
        f"{first_few(found['Unattended'])}: an agent has not confirmed the present roots; it counts as replaced by a later "
        "one that has another machine or state path"
    )
    remedy = "if its program still runs, start that agent again; otherwise this warning ends when its leaf expires"
    return [Check("holders", text, remedy, is_warning=True)]


def _check_holder(holder: Any, now: datetime) -> Check:
    text = f"{holder['Service']} on {holder['Holder']}: {holder['Problem']}"
    text += f" (last contact: {holder['LastContact']})" if holder["LastContact"] and not holder["IsFailing"] else ""
    text += f"; {holder['Risk']}" if holder["Risk"] else ""
    breaks_at = datetime.fromisoformat(holder["BreaksAt"]) if holder["BreaksAt"] else None
    is_urgent = holder["IsAtRisk"] and breaks_at is not None and breaks_at - now < URGENT
    return Check("holders", text, holder["Remedy"], breaks_at, is_warning=not (holder["IsFailing"] or is_urgent))


def revocation_seconds(found: Any, *, settle: float, pause: float) -> int:
    """Return how long ``revoke`` would take. Before each of its last two steps, programs load their files.

    A command waits up to ``pause`` seconds after its last run. Holders that confirm nothing get ``settle`` seconds.
    """
    waits = found["Revocation"]
    step = (pause if found["Confirmed"] or found["Moving"] else 0) + (0 if waits["IsConfirmed"] else settle)
    seconds: int = ceil(waits["FirstStepSeconds"] + 2 * step + waits["PartnerSeconds"])
    return seconds


def check_revocation(found: Any, *, settle: float, pause: float) -> Check:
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
    text += f"; it also waits for your new files at {', '.join(waits['FilePartners'])}" if waits["FilePartners"] else ""
    text += "; it also waits for the holders above" if found["Failing"] or found["AtRisk"] else ""
    if found["Unable"] > len(found.get("UnablePartners", ())):
        text += "; it also waits until you renew any leaf that was fetched by hand"
    if not waits["BetterLimit"]:
        return Check("revocation", text)
    remedy = f"raise the signing limit: caserver connect ca update CSRMaxPerSecond={waits['BetterLimit']}"
    return Check("revocation", text, remedy, is_warning=True)


def _duration(seconds: int) -> str:
    return f"{seconds} s" if seconds < _IN_SECONDS else f"{ceil(seconds / 60)} min"
