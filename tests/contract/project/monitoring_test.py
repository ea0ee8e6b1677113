"""The files of ``deploy/monitoring``, checked by promtool. ``tests/fault/drill_test.py`` runs them against real servers."""

import posixpath
import re
import shutil
import subprocess

import pytest
import yaml

from caserver.common.telemetry.metrics import METRICS
from caserver.health.cluster import EXPIRY_CODES
from caserver.health.codes import CODES, alert_of, has_grace
from caserver.health.holders import URGENT
from caserver.health.ready_codes import READY_CODES
from tests.testkit.manual import section
from tests.testkit.programs.prometheus import ALERT_RULES, ALERTS, MONITORING, PANELS, RULES

pytestmark = pytest.mark.slow

needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool")
DAY = 86400
GONE = "_"  # no sample


def server(metric, number=1, **labels):
    more = "".join(f', {name}="{value}"' for name, value in labels.items())
    return f'{metric}{{job="caserver", instance="ca{number}"{more}}}'


def host(metric, labels=', service="web"'):
    return f'{metric}{{job="caserver-workload", instance="host1"{labels}}}'


def code(name, number=1):
    return server("caserver_degraded", number, code=name)


def finding(name, number=1, severity=None):
    return server(
        "caserver_findings", number, code=name, severity=severity or CODES[name].severity, alert=alert_of(name)
    )


def findings(*names):
    """Return lasting findings, which two servers report."""
    return {finding(name, number): 2 for name in names for number in (1, 2)}


UP1, UP2, UP3 = (server("up", number) for number in (1, 2, 3))
LEADS, AUTOPILOT = server("consul_server_isLeader"), server("consul_autopilot_healthy")
EXPIRING = server("caserver_expiring_seconds", subject="Root")
AGENT, COMMANDS = host("up", ""), host("caserver_workload_commands", "")
EXPIRY, PROBLEM = host("caserver_workload_expiry_seconds"), host("caserver_workload_problem")
LIFETIME, SHORT = host("caserver_workload_lifetime_seconds"), "540-60x4 540-60x4 540"
SIGNER, OTHER_SIGNER = (f'up{{job="caserver-signer", instance="pod{number}"}}' for number in (1, 2))
WAITED = 'caserver_signer_waited_seconds{job="caserver-signer"}'
HOLDER = {"service": "web", "holder": "host web-1", "reason": "CommandFailed"}
FAILS, FAILS_TOO = (server("caserver_holder_fails", number, **HOLDER) for number in (1, 2))
BREAKS = server("caserver_holder_breaks_in_seconds", **HOLDER)
HEALTHY = {UP1: 1, UP2: 1, UP3: 1, LEADS: 1, AUTOPILOT: 1, AGENT: 1, COMMANDS: 0, EXPIRY: 2 * DAY, PROBLEM: 0}
LEADERLESS = {LEADS: 0, AUTOPILOT: GONE, code("NoLeader"): 1}
# What differs from HEALTHY, as a constant or a value for each minute; and all alerts that fire within ten minutes.
SITUATIONS = {
    "healthy": ({}, ""),
    "all servers gone": ({UP1: 0, UP2: 0, UP3: 0, LEADS: GONE, AUTOPILOT: GONE}, "AllServersDown"),
    "no targets": (dict.fromkeys((UP1, UP2, UP3, LEADS, AUTOPILOT), GONE), "AllServersDown"),
    "majority gone": ({UP2: 0, UP3: 0, **LEADERLESS}, "NoLeader ServerDown"),
    "all cut off": (LEADERLESS, "NoLeader"),
    "one cut off": ({code("NoLeader", 2): 1, AUTOPILOT: 0}, "Degraded ServerBehind"),
    "one gone": ({UP2: 0, AUTOPILOT: 0}, "ServerDown"),
    "restart": ({UP2: "1 0 1x8", LEADS: "1 0 1x8", code("NoLeader"): "_ 1 stale"}, ""),
    "distrusted": ({code("RootDistrusted"): 1}, "RootDistrusted"),
    "no backup": ({code("BackupOverdue"): 1}, "BackupOverdue"),
    "vault sealed": ({code("VaultUnavailable"): 1}, "SigningAtRisk"),
    "root from the future": ({code("CANotYetValid"): 1}, "SigningAtRisk"),
    "leader without its HSM": ({code("KeyUnreachable"): 1}, "SigningAtRisk"),
    "follower without its HSM": ({code("KeyUnreachable", 2): 1}, "Degraded"),
    "chain expired": ({code("CAChainExpired"): 1}, "SigningAtRisk"),
    "trouble follows the leader": (
        {code("CATrouble"): "1 stale " * 5, code("CATrouble", 2): "stale 1 " * 5},
        "SigningAtRisk",
    ),
    "two codes": ({code("ClockSkew"): 1, code("AuditFailed"): 1}, "SigningAtRisk Degraded"),
    "partner down": ({code("PartnerBundleStale"): 1}, "PartnerOutOfStep"),
    "partner behind": ({code("PartnerBehind"): 1}, "PartnerOutOfStep"),
    "unknown code": ({code("SomethingNew"): 1}, "Degraded"),
    "too early for a finding": ({EXPIRING: max(EXPIRY_CODES) * DAY + 1}, ""),
    "a week left": ({EXPIRING: 7 * DAY}, "ReplaceSoon"),
    "too late": ({EXPIRING: -60}, "ReplaceNow"),
    "a holder fails": ({FAILS: 1, FAILS_TOO: 1}, "HolderFails"),
    "a holder fails once": ({FAILS: "_ 1 stale"}, ""),
    "a holder lacks the root": ({BREAKS: 6 * DAY}, "HolderAtRisk"),
    "its last day": ({BREAKS: DAY // 2, FAILS: 1}, "HolderBreaks HolderFails"),
    "it trusts a withdrawn root": ({BREAKS: 0}, "HolderBreaks"),
    "it drops that root in a moment": ({BREAKS: "_ 0 stale"}, ""),
    "agent gone": ({AGENT: 0, EXPIRY: GONE, PROBLEM: GONE, COMMANDS: GONE}, "WorkloadAgentDown"),
    "problem": ({PROBLEM: 1}, "WorkloadProblem"),
    "long problem": ({PROBLEM: 1, EXPIRY: DAY // 2}, "WorkloadProblem WorkloadLeafExpires"),
    "leaf of one hour": ({EXPIRY: 26 * 60}, ""),
    "leaf of ten minutes": ({EXPIRY: SHORT, LIFETIME: 600}, ""),
    "the same with an older agent": ({EXPIRY: SHORT}, ""),
    "a grant shortens the leaf": ({EXPIRY: f"{DAY} {SHORT}", LIFETIME: f"{3 * DAY} 600x9"}, ""),
    "a short leaf has a minute left": ({EXPIRY: "330 270 540-60x8", LIFETIME: 600}, "WorkloadLeafExpires"),
    "an older agent does not renew": ({EXPIRY: "330 270 540-60x8"}, "WorkloadLeafExpires"),
    "a long leaf is not renewed": ({EXPIRY: "1500-60x10", LIFETIME: 3 * DAY}, "WorkloadLeafExpires"),
    "short leaf, agent gone for 3 minutes": ({AGENT: "1x6 0x3", EXPIRY: "400x6 stale"}, "WorkloadLeafExpires"),
    "short leaf, no reload for 3 minutes": ({COMMANDS: "0x6 1x3", EXPIRY: SHORT}, "WorkloadLeafExpires"),
    "no leaf": ({EXPIRY: 0}, "WorkloadLeafExpires"),
    "reload": ({COMMANDS: "0 1 0x8"}, ""),
    "failing reload": ({COMMANDS: 1}, "WorkloadCommandFails"),
    "one signer gone": ({SIGNER: 1, OTHER_SIGNER: 0, WAITED: 30}, ""),
    "a signer is replaced": ({SIGNER: "1 stale", OTHER_SIGNER: "_ _ 1x8"}, ""),
    "all signers gone": ({SIGNER: "1 stale", OTHER_SIGNER: "1 stale"}, "SignerDown"),
    "broken watch": ({SIGNER: 1, 'caserver_signer_problem{job="caserver-signer", part="watch"}': 1}, "SignerProblem"),
    "pod without a rule": ({SIGNER: 1, WAITED: "0+60x10"}, "PodWaits"),
}
RESTARTS = "1 stale _ " * 7
# The same for 30 minutes, with the code of each alert.
FINDINGS = {
    "vault sealed": (
        {code("VaultUnavailable"): 1, **findings("VaultUnavailable", "SigningFails", "CannotSignAsLeader")},
        "SigningAtRisk:VaultUnavailable",
    ),
    "vault refuses all": (findings("SigningFails", "CannotSignAsLeader"), "SigningAtRisk:SigningFails"),
    "a cause that flaps hides nothing": (
        {code("VaultUnavailable"): "1 stale " * 15, **findings("SigningFails")},
        "SigningAtRisk:SigningFails",
    ),
    "two causes": (
        findings("SigningFails", "KeySetUnavailable"),
        "SigningAtRisk:SigningFails CheckFails:KeySetUnavailable",
    ),
    "follower without its HSM": (
        {code("KeyUnreachable", 2): 1, **findings("KeyUnreachable")},
        "Degraded:KeyUnreachable",
    ),
    "a new default in Vault": (
        {code("VaultRootChanged"): 1, **findings("VaultRotationUnfinished")},
        "Degraded:VaultRootChanged",
    ),
    "leader without its HSM": (
        {code("KeyUnreachable"): 1, **findings("KeyUnreachable")},
        "SigningAtRisk:KeyUnreachable",
    ),
    "no backup on a server that is not scraped": (findings("BackupOverdue"), "BackupOverdue:BackupOverdue"),
    "no renewal": (findings("IntermediateExpiring", "RenewalFails"), "Degraded:IntermediateExpiring"),
    "one gone": ({UP3: 0, AUTOPILOT: 0, **findings("ServerUnreachable", "NotChecked")}, "ServerDown"),
    "all cut off": (LEADERLESS | findings("NoLeader", "NotChecked", "ServerUnreachable"), "NoLeader"),
    "a holder fails": ({FAILS: 1, **findings("HolderFails", "RevocationBlocked")}, "HolderFails"),
    "a host is away": (findings("HostsAway", "RevocationBlocked"), "CheckWarns:HostsAway"),
    "its agent is scraped": ({AGENT: 0, **findings("HostsAway", "RevocationBlocked")}, "WorkloadAgentDown"),
    "rolling restart of seven servers": (
        {
            UP2: "0 1 1 " * 10,
            finding("ServerUnreachable", severity="pending"): RESTARTS,
            finding("NotAVoter", severity="pending"): f"_ {RESTARTS}",
            finding("NotChecked"): RESTARTS,
            code("ServerUnreachable"): RESTARTS,
        },
        "",
    ),
}
# The metric that comes with a finding, and names its server, holder or certificate. Older servers have only this metric.
URGENT_SECONDS = int(URGENT.total_seconds())
DETAILS = [
    *((name, {code(name, 2): 1}) for name in READY_CODES),
    *((name, {EXPIRING: days * DAY - 1}) for days, name in EXPIRY_CODES.items()),
    ("ExpiresSoon", {EXPIRING: min(EXPIRY_CODES) * DAY + 1}),
    ("HolderFails", {FAILS: 1}),
    ("HolderBreaks", {BREAKS: URGENT_SECONDS - 1}),
    ("HolderAtRisk", {BREAKS: URGENT_SECONDS}),
]
FIRING = 'count_over_time(ALERTS{alertstate="firing"}[1h])'
FIRED = f"group by (alertname) ({FIRING})"


def promtool(*arguments):
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def case(name, changes, query, expected, minutes=10):
    series = [
        {"series": series, "values": values if isinstance(values, str) else f"{values}x{minutes}"}
        for series, values in (HEALTHY | changes).items()
    ]
    samples = [{"labels": labels, "value": 1} for labels in expected]
    check = {"expr": f"{query} # {name}", "eval_time": f"{minutes}m", "exp_samples": samples}
    return {"interval": "1m", "input_series": series, "promql_expr_test": [check]}


def run_cases(directory, cases):
    file = directory / "cases.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": cases}))
    promtool("test", "rules", file)


@needs_promtool
def test_prometheus_accepts_the_configuration(tmp_path):
    shutil.copytree(MONITORING, tmp_path, dirs_exist_ok=True)
    (tmp_path / "caserver.token").touch()

    promtool("check", "config", "--lint-fatal", tmp_path / "prometheus.yml")


@needs_promtool
def test_each_situation_raises_its_alerts_and_no_other(tmp_path):
    cases = [
        case(name, changes, FIRED, [f'{{alertname="Caserver{alert}"}}' for alert in alerts.split()])
        for name, (changes, alerts) in SITUATIONS.items()
    ]
    raised = {f"Caserver{alert}" for _, alerts in SITUATIONS.values() for alert in alerts.split()}

    run_cases(tmp_path, cases)
    assert raised | {f"Caserver{alert_of(name)}" for name in CODES} == {rule["alert"] for rule in ALERT_RULES}


def raises_its_alert_once(name, changes, minutes):
    return case(
        name, changes, f"count by (alertname) ({FIRING})", [f'{{alertname="Caserver{alert_of(name)}"}}'], minutes
    )


@needs_promtool
def test_every_code_raises_the_alert_that_the_table_names(tmp_path):
    run_cases(tmp_path, [raises_its_alert_once(name, findings(name), 16) for name in CODES])


@needs_promtool
def test_servers_without_findings_raise_the_same_alerts(tmp_path):
    run_cases(tmp_path, [raises_its_alert_once(name, detail, 6) for name, detail in DETAILS])


@needs_promtool
def test_a_finding_raises_no_second_alert_if_it_is_scraped_before_and_after_its_details(tmp_path):
    def with_finding(name, detail):
        return {finding(name): "1x8 stale"} | {series: f"_ {value}x6 stale" for series, value in detail.items()}

    samples = {alert_of(name): (name, detail) for name, detail in DETAILS}.values()
    run_cases(tmp_path, [raises_its_alert_once(name, with_finding(name, detail), 12) for name, detail in samples])


@needs_promtool
@pytest.mark.parametrize("values", [1, "1 stale " * 15], ids=["stays", "returns"])
def test_a_fault_that_is_never_more_than_pending_raises_its_alert(tmp_path, values):
    def pending(name):
        return {finding(name, severity="pending"): values} | ({code(name): values} if name in READY_CODES else {})

    run_cases(tmp_path, [raises_its_alert_once(name, pending(name), 30) for name in filter(has_grace, CODES)])


@needs_promtool
def test_one_cause_raises_one_alert_and_a_rolling_restart_none(tmp_path):
    def labels(alert):
        name, _, cause = alert.partition(":")
        return f'{{alertname="Caserver{name}", code="{cause}"}}'.replace(', code=""', "")

    query = f"count by (alertname, code) ({FIRING})"
    run_cases(
        tmp_path,
        [case(name, changes, query, map(labels, alerts.split()), 30) for name, (changes, alerts) in FINDINGS.items()],
    )


def test_the_manual_lists_every_alert_with_its_remedy():
    listed = re.findall(
        r"^\| \[(\w+)\]\((.+?)\) \| (\w+) \| (\w+) ", section("reference/metrics.md#alerts"), re.MULTILINE
    )
    listed = [(name, posixpath.normpath(f"reference/{link}"), *rest) for name, link, *rest in listed]

    assert [(name, f"caserver/docs/{link}", *rest) for name, link, *rest in listed if section(link)] == [
        (rule["alert"], rule["annotations"]["runbook_url"], rule["labels"]["severity"], rule.get("for", "0m"))
        for rule in ALERT_RULES
    ]


def test_queries_name_only_metrics_and_codes_that_exist():
    text = " ".join(each["expr"] for each in (*RULES, *(target for panel in PANELS for target in panel["targets"])))
    metrics = re.findall(r"\b((?:caserver|consul)_\w+?)(?:_sum|_count)?\b", text)
    codes = "|".join(re.findall(r'code[=!~]+"(.+?)"', text)).split("|")

    assert set(metrics) <= {each.prometheus_name for each in METRICS}
    assert set(codes) <= set(CODES)
    assert set(re.findall(r'\balert="(.+?)"', text)) <= set(map(alert_of, CODES))
