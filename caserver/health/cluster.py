"""Turn the answers of the HTTP API about the health of a CA into checks, each with a remedy. Pure functions."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from math import inf
from typing import TYPE_CHECKING

from caserver.common.former_sentences.health import read_details
from caserver.common.host_times import SILENT_AFTER
from caserver.common.joining_again import end_shared_key
from caserver.common.text.fields import go_duration
from caserver.common.text.quoting import first_few
from caserver.health.codes import finding, usual_remedy
from caserver.health.facts import Condition, EmptyStart, LoginRisk, ManagementToken
from caserver.health.fault_checks import DATA_LOST
from caserver.health.links import LinkFault, listed, repair_links
from caserver.health.ready_codes import READY_CODES
from caserver.pki.checks import Check, Severity, check_service_names
from caserver.remedies import Remedy, outside, run, runbook

if TYPE_CHECKING:
    from caserver.common.answers.ca import Cleanup, Forecast
    from caserver.common.answers.hosts import HostAnswer, HostsStatus
    from caserver.common.answers.servers import Degradation, Health, Keyring, ServerHealth
    from caserver.common.answers.upgrade import UpgradeStatus

_HANGS_AFTER = 5.0  # seconds of silence after which `ready` of the leader advises a restart, too
_UNSTABLE = "LinkUnstable"
_ALL_READY = "when all servers are ready"  # otherwise the rollout would stop a second one
_NO_CHART = "without the chart"
_SERVERS_MIN = 3
_HOSTS_NAMED = 3
_WITH_COMMAND = {
    "NotListed": "add it with `{}`, or stop it",
    "RevocationUnfinished": "run `{}`, unless it is still running",
    "RootDistrusted": "run `{}` with -dry-run to see which services break, then without",
    "CANotYetValid": "check the clocks of the servers; then run `{}`",
    "RotatedInFuture": "check the clocks of the servers; then run `{}`",
}

EXPIRY_CODES = {1: "ExpiresNow", 7: "ExpiresSoon", 30: "ExpiresLater"}  # by the days within which a person must act
WARNINGS = {name for name, code in READY_CODES.items() if code.severity is Severity.WARNING}
NAMED_FOR_OPERATORS = {"CallerAtLimit", "PartnerBundleStale", "PartnerBehind"}  # `ready` leaves out their details
REMEDIES = {name: str(usual_remedy(name)) for name in READY_CODES}


def tolerance(health: Health, checks: Iterable[Check], *, may_fail: str = "may fail") -> str:
    """Say how many servers may fail. A server with lost data or an unstable link still votes, but can fail at any time."""
    voting = {each["Name"] for each in health["Servers"] if each["Healthy"] and each["Voter"]}
    lost = len({check.subject for check in checks if check.code in {DATA_LOST, _UNSTABLE}} & voting)
    if (spare := health["FailureTolerance"] - lost) > 0:
        return f"{spare} {may_fail}"
    if spare < 0:
        return "the CA can stop at any time"
    return "no other server may fail" if lost else "the next failure stops the CA"


def check_servers(
    health: Health,
    now: datetime | None = None,
    for_leader: Remedy | None = None,
    link_faults: Mapping[str, LinkFault] | None = None,
    reported: Sequence[Check] = (),
) -> list[Check]:
    """Check the servers: the answer of ``/v1/operator/autopilot/health``. Without ``now``, no fault is pending.

    ``for_leader`` is what a cluster without a leader needs. It replaces the remedies of single servers.
    ``link_faults`` is as in ``Facts``. ``reported`` has the faults that the servers report.
    """
    leader = next((each["Name"] for each in health["Servers"] if each["Leader"]), None)
    margin = tolerance(health, reported, may_fail="more may fail")
    if leader is None:
        margin = "without a leader, this server signs nothing"
    unstable = {check.subject for check in reported if check.code == _UNSTABLE}
    found = []
    for server in health["Servers"]:
        if fault := _fault_of(server, has_leader=leader is not None):
            code, text = fault
            name = server["Name"]
            link = (link_faults or {}).get(name) if server["SerfStatus"] != "alive" else None
            lasted = inf if now is None else max(_lasted(server, now), link.lasted if link else 0.0)
            remedy = for_leader or usual_remedy(code, name)
            if link:
                text = link.text
                remedy = for_leader or repair_links([link], has_majority=leader is not None)
            elif name in unstable and server["SerfStatus"] != "alive" and not for_leader:
                remedy = usual_remedy(_UNSTABLE, name).given("if it runs").otherwise(remedy, "if it does not")
            found.append(finding(code, "servers", f"{name} {text}; {margin}", remedy, lasted=lasted, subject=name))
    led = f", leader {leader}; {margin}" if leader else ""  # NoLeader is a finding of its own
    return found or [Check("servers", f"{len(health['Servers'])} connected{led}")]


def check_links(conditions: Sequence[Condition]) -> list[Check]:
    """Warn of servers whose links keep breaking. Both ends see a break, so name the server that most such links share."""
    links = {frozenset((each.server, peer)) for each in conditions for peer in each.unstable}
    leaders, found = {each.server for each in conditions if each.is_leader}, []
    while links:
        counts = Counter(name for link in links for name in link)
        name = min(counts, key=lambda each: (-counts[each], each in leaders, each))
        peers = sorted(peer for link in links if name in link for peer in link - {name})
        links = {link for link in links if name not in link}
        text = f"{name} keeps losing its connection to {listed(peers)}, so the cluster cannot count on it"
        suspects = name if len(peers) > 1 else f"{name} and {peers[0]}"
        found.append(finding(_UNSTABLE, "servers", text, usual_remedy(_UNSTABLE, suspects), subject=name))
    return found


def _fault_of(server: ServerHealth, *, has_leader: bool) -> tuple[str, str] | None:
    """Return code and text for a server that is no healthy voter."""
    if server["SerfStatus"] != "alive":
        return "ServerUnreachable", "is down or cut off"
    if not server["Healthy"]:
        contact = server["LastContact"]
        rounded = re.sub(r"(?<=\.\d)\d+", "", contact)
        if contact != "never" and go_duration(contact) > _HANGS_AFTER:
            return "ServerUnreachable", f"does not answer and may hang (last contact: {rounded})"
        if has_leader:
            return "ServerBehind", f"falls behind (last contact: {rounded})"
    if not server["Voter"]:
        return "NotAVoter", "is catching up and has no vote" if has_leader else "has no vote"
    return None


def _lasted(server: ServerHealth, now: datetime) -> float:
    """Return the least age of a server's fault in seconds: its silence, or the time that it has had to catch up."""
    steady_for = (now - datetime.fromisoformat(server["StableSince"])).total_seconds()
    if server["LastContact"] == "never":
        return steady_for
    silence = go_duration(server["LastContact"])
    is_catching_up = server["SerfStatus"] == "alive" and not server["Voter"]
    return max(silence, steady_for) if is_catching_up else silence


def check_releases(upgrade: UpgradeStatus) -> Check:
    """Describe the answer of ``/v1/operator/upgrade``. An unfinished upgrade is no fault."""
    names: dict[str, list[str]] = {}
    for each in upgrade["Servers"]:
        names.setdefault(each["Release"] or "unknown", []).append(each["Name"])
    facts = [f"{release} on {', '.join(servers)}" for release, servers in names.items()]
    return Check("releases", "; ".join(filter(None, [*facts, f"cluster level {upgrade['Level']}", upgrade["Hint"]])))


def check_problems(name: str, degraded: Iterable[Degradation]) -> list[Check]:
    """Check the ``Degraded`` of an answer."""
    return [check_problem(name, problem) for problem in degraded] or [Check(name, "healthy")]


def check_problem(name: str, problem: Degradation, lasted: float = inf) -> Check:
    """Return one problem as a finding. ``lasted`` is its age in seconds."""
    found = finding(problem["Code"], name, f"{problem['Code']}: {problem['Reason']}", lasted=lasted)
    return with_its_command(found._replace(command=read_details(problem).command))


def with_its_command(check: Check) -> Check:
    """Put the command into the remedy, if an older server has it only in the reason."""
    is_missing = check.command not in check.remedy and check.code in _WITH_COMMAND
    return check._replace(remedy=_WITH_COMMAND[check.code].format(check.command)) if is_missing else check


def subjects_of(code: str, degraded: Iterable[Degradation]) -> set[str]:
    """Return the subjects of the problems with this code."""
    return {read_details(problem).subject for problem in degraded if problem["Code"] == code}


def check_cleanups(cleanups: Iterable[Cleanup], degraded: Iterable[Degradation]) -> list[Check]:
    """Warn of each cleanup that is held back: the answer of ``/v1/connect/ca/cleanup``. A failed one is in ``degraded``."""
    failed = subjects_of("CleanupOwed", degraded)
    return [
        finding(
            "CleanupHeld",
            "cleanups",
            f"{next(iter(each['Left']), 'a leftover')} may remain at the provider {each['Provider']}: {each['Reason']}",
            outside("remove it yourself, or decide to keep it").then(run("cleanups forget", each["ID"])),
        )
        for each in cleanups
        if each["Reason"] and each["ID"] not in failed
    ]


def check_expiry(forecast: Forecast, notices: Mapping[str, int] | None = None) -> list[Check]:
    """Check that nothing expires unless a person acts soon: the answer of ``/v1/connect/ca/forecast``."""
    found, events = list[Check](), forecast["Events"]
    for each in events:
        by_notice = EXPIRY_CODES.get((notices or {}).get(each["Subject"], 0))  # older servers tell only Urgent
        if by_notice or each["Urgent"] or each["Problem"]:
            why = f", and its renewal fails: {each['Problem']}" if each["Problem"] else ""
            expires = datetime.fromisoformat(each["ExpiresAt"])
            code = "RenewalFails" if each["Problem"] and not each["Urgent"] else by_notice or "ExpiresSoon"
            remedy = None if each["Automatic"] else outside(each["Action"])  # otherwise it is an action of caserver
            subject = each["Subject"]
            found.append(finding(code, "expiry", f"{subject} expires{why}", remedy, fails_at=expires, subject=subject))
    later = (f"nothing to replace by hand until {each['ActAt']}" for each in events if not each["Automatic"])
    unchecked = ", ".join(forecast["UncheckedServers"])
    unknown = f"; not checked: HTTPS certificates of {unchecked}" if unchecked else ""
    return found or [Check("expiry", next(later, "nothing to replace by hand") + unknown)]


def check_secret(keyring: Keyring) -> list[Check]:
    """Warn of an unfinished change of the cluster secret: the answer of ``/v1/operator/keyring``."""
    problem = "a change of the cluster secret is unfinished, so two secrets admit a server"
    if not (step := keyring.get("NextStep")):
        return []
    return [
        finding(
            "SecretChangeUnfinished", "secret", problem, outside(step.rstrip(".")).otherwise(runbook("change-secret"))
        )
    ]


def check_names(services: Iterable[str]) -> list[Check]:
    """Warn if SPIFFE does not allow some of these names."""
    return [finding("NamesNotPortable", check.name, check.result) for check in check_service_names(services)]


def check_logins(risks: Iterable[LoginRisk]) -> list[Check]:
    """Warn of each binding rule and auth method that is unsafe with its issuer."""
    unnamed = "a binding rule or an auth method is unsafe; `caserver doctor` with acl:read names it"
    return [
        finding(
            risk.code,
            "logins",
            risk.problem or unnamed,
            outside(risk.remedy) if risk.remedy else None,
            subject=risk.subject,
        )
        for risk in risks
    ]


def check_inherited_tokens(tokens: Sequence[ManagementToken], conditions: Sequence[Condition]) -> list[Check]:
    """Warn if a new cluster has a management token of its own, and still accepts those of its backup.

    Pods get no token of their own, so their warning lasts while they have the flag -restore.
    """
    old = [token.accessor_id for token in tokens if token.is_restored]
    is_restoring = any(condition.empty_start is EmptyStart.BACKUP for condition in conditions)
    if not (old and (is_restoring or any(token.is_initial and not token.is_restored for token in tokens))):
        return []
    problem = f"management tokens from before the restore still work: {first_few(old)}"
    return [finding("TokensInherited", "tokens", problem)]


def check_production(
    health: Health,
    settings: Mapping[str, object],
    conditions: Sequence[Condition] = (),
    *,
    signs_for_anybody: bool = False,
) -> list[Check]:
    """Warn of everything that a production cluster lacks; ``settings`` are those of one server, or empty.

    The ``conditions`` add the other servers. For each lack, only the first server is named.
    """
    if settings.get("DevMode"):
        return [Check("production", "not checked, because a development server keeps everything in memory")]
    name = settings.get("NodeName", "this server")
    found = []
    if settings.get("ACLsEnabled") is False:
        found.append(("ACLs are off, so every client may do everything", runbook("access-control", to="turn ACLs on")))
    elif settings.get("ACLDefaultPolicy") == "allow":
        problem = "the default policy of ACLs is allow, so a client without a token gets every identity"
        found.append((problem, outside("give the services tokens").then(run("acl enable -default-policy=deny"))))
    elif signs_for_anybody:
        problem = "the anonymous token has service:write, so a client without a token gets leaves"
        read = run("tokens read 00000000-0000-0000-0000-000000000002", to="see its policies and services")
        found.append(
            (
                problem,
                read.then(
                    outside(
                        "give the services tokens, and take that permission from the anonymous token: change or delete its policy"
                    )
                ),
            )
        )
    found += _lacks_of_servers(settings, conditions) if settings else ()
    if len(health["Servers"]) < _SERVERS_MIN:
        found.append(
            (
                f"the cluster has fewer than {_SERVERS_MIN} servers, so one failure stops the CA",
                runbook("servers", to="add servers"),
            )
        )
    topics = {"ACLsEnabled": "ACLs", "HTTPSAddrs": "HTTPS", "Backups": "backups"}
    if unknown := ", ".join(topic for key, topic in topics.items() if settings.get(key) is None):
        remedy = outside(
            f"upgrade {name}, or read its configuration" if settings else "use a token that has agent:read"
        )
        cause = f"{name} does not report it" if settings else "the token lacks agent:read"
        found.append((f"unknown, because {cause}: {unknown}", remedy))
    return [finding("NotForProduction", "production", problem, remedy) for problem, remedy in found] or [
        Check("production", f"ACLs deny by default; {name} has HTTPS and automatic backups")
    ]


def _lacks_of_servers(settings: Mapping[str, object], conditions: Sequence[Condition]) -> Iterator[tuple[str, Remedy]]:
    name = settings.get("NodeName", "this server")
    plain = [name] if settings.get("HTTPSAddrs") == [] else []
    plain += [condition.server for condition in conditions if not condition.serves_https]
    if plain:
        yield (
            f"{plain[0]} does not serve HTTPS",
            outside("set tls { auto = true } on every server, and restart one server at a time"),
        )
    unsaved = [name] if settings.get("Backups") == "off" else []
    unsaved += [condition.server for condition in conditions if not condition.writes_backups]
    if unsaved:
        yield f"{unsaved[0]} writes no automatic backups", outside("set snapshot.dir on every server, and reload them")
    starts = {condition.empty_start for condition in conditions}
    if EmptyStart.BACKUP in starts:
        yield (
            "pods still have the flag -restore, so empty volumes could bring an old backup back",
            outside(
                "remove servers.restoreFrom from the values of the chart, keep servers.joinExisting true, and upgrade all pods"
            )
            .given(_ALL_READY)
            .otherwise(outside("remove the flag -restore, and roll the change out"), _NO_CHART),
        )
    elif EmptyStart.NEW_CA in starts:
        yield (
            "a pod with an empty volume could not join, and pods that all have empty volumes would begin a new CA",
            outside("set servers.joinExisting to true in the values of the chart, and upgrade all pods")
            .given(_ALL_READY)
            .otherwise(outside("set join_existing = true in servers.hcl, and roll the change out"), _NO_CHART),
        )


def check_hosts(status: HostsStatus, *, has_presence: bool = False) -> list[Check]:
    """Warn of copied keys, and of hosts that are out of contact; nothing if no host has joined.

    Vanished machines are only counted, because the check of the holders has their warning.
    """
    if not (total := status.get("Joined")):
        return []
    checks = []
    if shared := status["Shared"]:
        hosts = [host for host in status["Hosts"] if len(host.get("Machines", ())) > 1]
        names = _host_names(hosts, shared)
        text = f"the key of {shared} of {total}{names} was copied, as by a clone or a restore of the machine"
        checks.append(finding("HostKeyShared", "hosts", text, _end_shared_key(hosts[0]) if hosts else None))
    if missing := status["MissingSinceRestore"]:
        checks.append(finding("HostsMissing", "hosts", f"{missing} of {total} have not logged in since the restore"))
    checks += _hosts_out_of_contact(status, has_presence=has_presence)
    return checks or [Check("hosts", _host_counts(status))]


def _end_shared_key(host: HostAnswer) -> Remedy:
    names = host.get("DNSNames", ()), host.get("IPAddresses", ())
    return end_shared_key(host.get("Name") or host["ID"], host["Services"], *names, has_jwt="Principal" in host)


def _hosts_out_of_contact(status: HostsStatus, *, has_presence: bool) -> Iterator[Check]:
    total = status["Joined"]
    if away := status.get("Away"):
        absent = (host for host in status["Hosts"] if host.get("Presence") == "away")
        hosts = [host for host in absent if not host.get("Ephemeral") and not _is_between_runs(host)]
        text = f"{away} of {total} {'is' if away == 1 else 'are'} offline{_host_names(hosts, away)}"
        yield finding("HostsAway", "hosts", text, _return_or_delete(hosts, away))
    if status["Silent"] and status.get("Unknown", total):  # without presence, only the logins tell
        silent = status["Silent"]
        hosts = [host for host in status["Hosts"] if _is_silent(host, status)]
        remedy = _return_or_delete(hosts, silent)
        yield finding("HostsSilent", "hosts", f"{silent} of {total} have not logged in for an hour", remedy)
    elif has_presence and (unknown := status.get("Unknown")) and not status["MissingSinceRestore"]:
        text = f"{unknown} of {total} may be offline, or may still reconnect; look again in a minute"
        yield finding("HostsAway", "hosts", text)


def _is_between_runs(host: HostAnswer) -> bool:
    """Return whether the status counts a host under ``RunOnce``, and not as away."""
    return host.get("RunsOnce", False) and not host.get("IsOverdue") and len(host.get("Machines", ())) <= 1


def _is_silent(host: HostAnswer, status: HostsStatus) -> bool:
    if not (last := host.get("LastProofTime")) or "Time" not in status:
        return False
    return (datetime.fromisoformat(status["Time"]) - datetime.fromisoformat(last)).total_seconds() > SILENT_AFTER


def _return_or_delete(hosts: list[HostAnswer], count: int) -> Remedy | None:
    """Return the remedy with the name of the host, if it is only one and the status lists it."""
    if not count == len(hosts) == 1:
        return None
    if len(hosts[0].get("Machines", ())) > 1:  # its agent may run as another host
        return _end_shared_key(hosts[0])
    name = hosts[0].get("Name") or hosts[0]["ID"]
    remedy = outside(f"check that the agent of {name} runs and reaches the servers").otherwise(runbook("host-problem"))
    if hosts[0].get("RunsOnce"):
        remedy = outside(
            f"run the agent of {name} with -once again, because its leaf is about to expire, and check its timer"
        )
    return remedy.otherwise(run("hosts delete", name), "only if the host no longer exists or has no service to run")


def _host_counts(status: HostsStatus) -> str:
    offline = status.get("Vanished", 0) + status.get("Gone", 0) + status.get("RunOnce", 0)
    absent = {"offline": offline, "unknown": status.get("Unknown")}
    counts = [f"{count} {word}" for word, count in absent.items() if count]
    return f"{status['Joined']} joined, {', '.join(counts) or 'none is offline'}"


def _host_names(hosts: list[HostAnswer], total: int) -> str:
    """Return the first names after a colon. The status lists only a few hosts, so there may be none."""
    names = [host.get("Name", host["ID"]) for host in hosts[:_HOSTS_NAMED]]
    return f": {', '.join(names)}{', ...' if total > len(names) else ''}" if names else ""
