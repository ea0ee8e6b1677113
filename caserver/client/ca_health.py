"""Turn the answers of the HTTP API about the health of a CA into checks, each with a remedy. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from caserver.fields import go_duration
from caserver.pki.diagnosis import Check

_HANGS_AFTER = 5.0  # seconds of silence after which `ready` of the leader advises a restart, too
_READ_MANUAL = "follow the reason; `caserver help operations` explains the codes"


def check_servers(health: Any) -> list[Check]:
    """Check the servers: the answer of ``/v1/operator/autopilot/health``."""
    leader = next((each["Name"] for each in health["Servers"] if each["Leader"]), None)
    spare = health["FailureTolerance"]
    margin = f"{spare} more may fail" if spare else "the next failure stops the CA"
    if leader is None:
        margin = "the CA has no leader and signs nothing"
    found = []
    for each in health["Servers"]:
        name, contact = each["Name"], each["LastContact"]
        if each["SerfStatus"] != "alive":
            found.append(Check("servers", f"{name} is down or cut off; {margin}", "start it, or read its log"))
        elif leader is not None and not each["Healthy"]:
            fault, remedy = "falls behind", "check its disk, its load and the network"
            if contact != "never" and go_duration(contact) > _HANGS_AFTER:
                fault, remedy = "does not answer and may hang", "restart it, or look for the reason in its log"
            found.append(Check("servers", f"{name} {fault} (last contact: {contact}); {margin}", remedy))
        elif not each["Voter"]:
            problem = f"{name} is catching up and has no vote; {margin}"
            found.append(Check("servers", problem, "wait, and stop no other server until then"))
    return found or [Check("servers", f"{len(health['Servers'])} connected, leader {leader}; {margin}")]


def check_releases(upgrade: Any) -> Check:
    """Describe the answer of ``/v1/operator/upgrade``. An unfinished upgrade is no fault."""
    names: dict[str, list[str]] = {}
    for each in upgrade["Servers"]:
        names.setdefault(each["Release"] or "unknown", []).append(each["Name"])
    facts = [f"{release} on {', '.join(servers)}" for release, servers in names.items()]
    return Check("releases", "; ".join(filter(None, [*facts, f"cluster level {upgrade['Level']}", upgrade["Hint"]])))


def check_problems(name: str, degraded: Iterable[Any], remedies: Mapping[str, str]) -> list[Check]:
    """Check the ``Degraded`` of an answer; ``remedies`` says for each code what to do."""
    found = [
        Check(name, f"{each['Code']}: {each['Reason']}", remedies.get(each["Code"], _READ_MANUAL)) for each in degraded
    ]
    return found or [Check(name, "healthy")]


def check_expiry(forecast: Any) -> list[Check]:
    """Check that nothing expires unless a person acts soon: the answer of ``/v1/connect/ca/forecast``."""
    found, events = list[Check](), forecast["Events"]
    for each in events:
        if each["Urgent"] or each["Problem"]:
            why = f", and its renewal fails: {each['Problem']}" if each["Problem"] else ""
            expires = datetime.fromisoformat(each["ExpiresAt"])
            remedy = _READ_MANUAL if each["Automatic"] else each["Action"]  # otherwise it is an action of caserver
            found.append(Check("expiry", f"{each['Subject']} expires{why}", remedy, expires))
    later = (f"nothing to replace by hand until {each['ActAt']}" for each in events if not each["Automatic"])
    unchecked = ", ".join(forecast["UncheckedServers"])
    unknown = f"; not checked: HTTPS certificates of {unchecked}" if unchecked else ""
    return found or [Check("expiry", next(later, "nothing to replace by hand") + unknown)]
