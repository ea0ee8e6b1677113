"""Turn the answers of the HTTP API about the health of a CA into checks, each with a remedy. Pure functions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any

from caserver.client.health_codes import CODES
from caserver.common.text.fields import go_duration
from caserver.pki.checks import Check

_HANGS_AFTER = 5.0  # seconds of silence after which `ready` of the leader advises a restart, too
_SERVERS_MIN = 3
_HOSTS_NAMED = 3
_READ_MANUAL = "follow the reason; `caserver help health` explains the codes"

WARNINGS = {"CallerAtLimit", "SecretNotSealed"}  # codes with which the CA serves all other callers as usual
NAMED_FOR_OPERATORS = {"CallerAtLimit", "PartnerBundleStale", "PartnerBehind"}  # `ready` leaves out their details
REMEDIES = {name: code.remedy for name, code in CODES.items()}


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
            rounded = re.sub(r"(?<=\.\d)\d+", "", contact)
            found.append(Check("servers", f"{name} {fault} (last contact: {rounded}); {margin}", remedy))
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


def check_problems(name: str, degraded: Iterable[Any]) -> list[Check]:
    """Check the ``Degraded`` of an answer."""
    found = [
        Check(
            name,
            f"{code}: {reason}",
            REMEDIES.get(code, _READ_MANUAL),
            is_warning=code in WARNINGS,
        )
        for code, reason in ((each["Code"], each["Reason"]) for each in degraded)
    ]
    return found or [Check(name, "healthy")]


def check_cleanups(cleanups: Iterable[Any], degraded: Iterable[Any]) -> list[Check]:
    """Warn of each cleanup that is held back: the answer of ``/v1/connect/ca/cleanup``. A failed one is in ``degraded``."""
    failed = " ".join(each["Reason"] for each in degraded if each["Code"] == "CleanupOwed")
    return [
        Check(
            "cleanups",
            f"{next(iter(each['Left']), 'a leftover')} may remain at the provider {each['Provider']}: {each['Reason']}",
            f"to keep it, or after you have removed it yourself, run: caserver connect ca cleanup forget {each['ID']}",
            is_warning=True,
        )
        for each in cleanups
        if each["Reason"] and f"cleanup {each['ID']} " not in failed
    ]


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


def check_secret(keyring: Any) -> list[Check]:
    """Warn of an unfinished change of the cluster secret: the answer of ``/v1/operator/keyring``."""
    problem = "a change of the cluster secret is unfinished, so two secrets admit a server"
    step = keyring.get("NextStep")
    return [Check("secret", problem, f"{step} See caserver help change-secret", is_warning=True)] if step else []


def check_production(health: Any, settings: Any) -> list[Check]:
    """Warn of everything that a production cluster lacks; ``settings`` are those of one server, or empty."""
    name = settings.get("NodeName", "this server")
    found = []
    if settings.get("ACLsEnabled") is False:
        found.append(("ACLs are off, so every client may do everything", "turn them on, with the default policy deny"))
    elif settings.get("ACLDefaultPolicy") == "allow":
        problem = "the default policy of ACLs is allow, so a client without a token gets every identity"
        found.append((problem, "give the services tokens, then run caserver acl enable -default-policy=deny"))
    if settings.get("HTTPSAddrs") == []:
        found.append((f"{name} does not serve HTTPS", "set tls { auto = true } on every server"))
    if settings.get("Backups") == "off":
        found.append((f"{name} writes no automatic backups", 'set snapshot { dir = "..." } on every server'))
    if len(health["Servers"]) < _SERVERS_MIN:
        found.append((f"the cluster has fewer than {_SERVERS_MIN} servers, so one failure stops the CA", "add servers"))
    topics = {"ACLsEnabled": "ACLs", "HTTPSAddrs": "HTTPS", "Backups": "backups"}
    if unknown := ", ".join(topic for key, topic in topics.items() if settings.get(key) is None):
        remedy = "upgrade it, or read its configuration" if settings else "use a token that has agent:read"
        found.append((f"unknown, because {name} does not report it: {unknown}", remedy))
    return [
        Check("production", problem, f"{remedy}; see caserver help production", is_warning=True)
        for problem, remedy in found
    ] or [Check("production", f"ACLs deny by default; {name} has HTTPS and automatic backups")]


def check_hosts(status: Any) -> list[Check]:
    """Warn of copied keys, and of hosts that are out of contact; nothing if no host has joined.

    Vanished machines are only counted, because the check of the holders has their warning.
    """
    if not (total := status.get("Joined")):
        return []
    found = []
    if shared := status["Shared"]:
        names = _host_names([host for host in status["Hosts"] if len(host.get("Machines", ())) > 1], shared)
        remedy = "see caserver acl host list; give each machine its own join string, or revoke a stolen host"
        found.append((f"several machines use the key of {shared} of {total}{names}", remedy))
    if status["MissingSinceRestore"]:
        remedy = "running hosts return by themselves; if the servers have new addresses, tell the hosts: caserver help restore"
        found.append((f"{status['MissingSinceRestore']} of {total} have not logged in since the restore", remedy))
    found += _hosts_out_of_contact(status)
    return [Check("hosts", result, remedy, is_warning=True) for result, remedy in found] or [
        Check("hosts", _host_counts(status))
    ]


def _hosts_out_of_contact(status: Any) -> Iterator[tuple[str, str]]:
    total = status["Joined"]
    if away := status.get("Away"):
        hosts = [host for host in status["Hosts"] if host.get("Presence") == "away" and not host.get("Ephemeral")]
        remedy = "start their workload agents, or delete the hosts that no longer exist; see caserver help host-problem"
        yield f"{away} of {total} {'is' if away == 1 else 'are'} away{_host_names(hosts, away)}", remedy
    if status["Silent"] and status.get("Unknown", total):  # without presence, only the logins tell
        remedy = "check that they run and reach the servers; delete those that are gone: caserver acl host prune -h"
        yield f"{status['Silent']} of {total} have not logged in for an hour", remedy


def _host_counts(status: Any) -> str:
    counts = [f"{status[member]} {member.lower()}" for member in ("Vanished", "Gone", "Unknown") if status.get(member)]
    return f"{status['Joined']} joined, {', '.join(counts) or 'none is silent'}"


def _host_names(hosts: list[Any], total: int) -> str:
    """Return the first names after a colon. The status lists only a few hosts, so there may be none."""
    names = [host.get("Name", host["ID"]) for host in hosts[:_HOSTS_NAMED]]
    return f": {', '.join(names)}{', ...' if total > len(names) else ''}" if names else ""
