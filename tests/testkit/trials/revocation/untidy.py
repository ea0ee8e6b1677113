"""The stage in which a revocation meets an untidy fleet, and loses its terminal and its leader."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from tests.testkit.processes.cluster import dies_with_us
from tests.testkit.programs.examples import run_nginx
from tests.testkit.traffic.callers import HTTP, Callers, shake, wait_until_accepted
from tests.testkit.trials.revocation.trial import REVOCATION, Trial
from tests.testkit.trials.revocation.untidy_fleet import CHANGES, ENDS, Host, UntidyFleet
from tests.testkit.trials.revocation.vanished import join_and_vanish

SHOWN_WITHIN = 60  # seconds until `hosts` shows a change of presence
UNNAMED_MAX = 30  # seconds from the repair to the end in which the revocation names no wait
REPAIRED_AFTER = 120  # seconds in the long form, so that the agents' pauses between two attempts have grown
THIEF_PAUSES = 5  # pauses of an honest client between two attempts of the thief at all programs
BLOCKERS = "the revocation waits for"
STATES = {"connected": "(current|updating)", "away": "offline", "gone": "offline"}
HOLDERS = "/v1/connect/ca/holders"

Holder = tuple[str, str]  # service, and the name of the host or "token"
Rows = list[tuple[Holder, str]]  # with the reason

FAULTS = ("failing-reload", "lost-grant")
FAILING = {("web", "web"): "CommandFailed", ("web", "api"): "NoGrant"}
# These faults show only when the roots change, so no dry run can name them.
HIDDEN_FAULTS = ("full-disk", "rejected-secret", "empty-reload")
FAILING_LATER = {("shop", "shop"): "WriteFailed", ("orders", "orders"): "SecretRejected", ("db", "db"): "NotLoaded"}
SHORT_HOSTS = ("crashed", "moved")
SHORT_AWAY = {("web", "crashed"), ("web", "moved"), ("shop", "job"), ("debug", "token")}
SHORT_UNVERIFIED = {("web", "web"): "Delivered", ("web", "api"): "Delivered", ("shop", "shop"): "Delivered"}
AWAY = SHORT_AWAY | {("web", "scrapped"), ("web", "token")}
UNVERIFIED = SHORT_UNVERIFIED | {("web", "stopped"): "PortClosed", ("metrics", "trimmed"): "Removed"}


class Untidy:
    """The stage leaves its holders behind, so no other stage can follow it."""

    def __init__(self, trial: Trial, *, vanished: int, is_short: bool = False) -> None:
        """The short form has fewer hosts, no restarts or restores of servers, and an early repair."""
        self._trial = trial
        self._site = trial.site
        self._us = trial.site.us
        self._vanished = vanished
        self._is_short = is_short
        self._away = SHORT_AWAY if is_short else AWAY
        self._unverified = SHORT_UNVERIFIED if is_short else UNVERIFIED
        if not is_short:
            trial.back_up()
            self._us.rebuild("backup.snap")
        self._fleet = UntidyFleet(trial.site, trial.stack, SHORT_HOSTS if is_short else CHANGES | ENDS)
        self._thief = trial.steal()
        self._revoke = f"caserver revoke -host={self._thief.name}"

    def run(self) -> None:
        trial = self._trial
        self._neglect_fleet()
        if not self._is_short:
            self._restart_and_restore()
        attempts = {"thief": lambda: ", ".join(self._site.accepting(self._thief.leaves[0]))}
        with Callers(attempts, pause=THIEF_PAUSES * trial.pause) as thief:
            with trial.caused(FAULTS):
                self._us.type("caserver connect ca renew web")
                self._site.restart_agent("web")  # it renews at once, so its reload fails before the dry run
                self._check_dry_runs()
                with trial.caused(HIDDEN_FAULTS):
                    self._begin_and_kill()
                    self._check_blocked()
            unnamed = trial.await_end(self._thief)
        assert not thief.errors["thief"], thief.errors
        self._check_result()
        self._check_return()
        trial.await_partner(self._thief)
        assert unnamed <= UNNAMED_MAX, f"after the repair, the revocation has named no wait for {unnamed:.0f} s"

    def _neglect_fleet(self) -> None:
        join_and_vanish(self._us, self._vanished)
        self._fleet.neglect()
        self._serve(self._fleet.among("moved", "replaced", "trimmed"))
        began = time.monotonic()
        self._fleet.switch_off()
        self._await_presence(began, off="gone", crashed="away", scrapped="away", moved="connected")

    def _restart_and_restore(self) -> None:
        self._trial.back_up()
        for node in self._us:
            assert self._us.stop(node) == 0
            self._us.start(node)
            self._us.wait_ready()
        self._trial.say("each server has restarted")
        self._us.type("caserver restore backup.snap")

    def _check_dry_runs(self) -> None:
        def is_settled() -> bool:
            blockers = self._us.read(HOLDERS)["Blockers"]
            return not blockers["Unsure"] and FAILING.items() <= set(_named(blockers))

        self._trial.wait("the presence of all holders, and the failures", is_settled)
        printed = self._trial.type(f"{self._revoke} -dry-run")
        rows, vanished = _table(printed, BLOCKERS)
        assert dict(rows[: len(FAILING)]) == dict.fromkeys(FAILING, "failing"), printed
        assert sorted(rows[len(FAILING) :]) == [(holder, "offline") for holder in sorted(self._away)], printed
        assert vanished == self._vanished, printed
        assert f"  {self._revoke} -skip-away\n" in printed, printed
        assert "It is unknown" not in printed, printed

        printed = self._trial.type(f"{self._revoke} -skip-away -dry-run")
        _require_only_failing(printed)
        self._require_skipped(printed, "It goes on without these holders")

    def _begin_and_kill(self) -> None:
        """Kill the command after its first lines, and then the leader, which stays down."""
        leader = self._us.leader()
        file = self._us.shell.home / "revoke.out"
        line = f"{self._revoke} -skip-away"
        command = dies_with_us(["bash", "-c", f". cluster/admin.env; exec {line}"])
        environ = {"PATH": f"{self._us.programs}:/usr/bin:/bin"}
        with (
            file.open("w") as out,
            subprocess.Popen(command, cwd=file.parent, env=environ, stdout=out, stderr=out) as run,
        ):
            try:
                self._trial.wait("the first lines", lambda: run.poll() is not None or "Waiting" in file.read_text())
                assert run.poll() is None, file.read_text()
            finally:
                run.kill()
        self._us.kill(leader)
        self._trial.say(f"`{line}` and the leader {leader.name} are killed after:")
        self._trial.show(file.read_text())
        _require_only_failing(file.read_text(), may_fail=FAILING_LATER)

    def _check_blocked(self) -> None:
        """The new leader must wait for the failing hosts alone. The short form goes on while its timers still run."""
        failing = FAILING | FAILING_LATER
        until = time.monotonic() + REPAIRED_AFTER

        def is_blocked() -> bool:
            report = self._us.read(REVOCATION)
            assert (report["Step"], report["Finishes"], report["OnHold"]) == ("rotate", True, False), report
            if self._is_short:
                connected = [holder for holder in report["Blockers"]["Named"] if holder["Presence"] == "connected"]
                return dict(_rows(connected)) == failing
            return not (report["Waits"] or report["Moving"]) and time.monotonic() >= until

        self._trial.wait("the blockers of the new leader", is_blocked, poll=1.0)
        report = self._us.read(REVOCATION)
        blockers = report["Blockers"]
        assert (dict(_named(blockers)), blockers["Total"], blockers["Unknown"]) == (failing, len(failing), ""), blockers
        assert {holder["Presence"] for holder in blockers["Named"]} == {"connected"}, blockers
        assert self._is_short or report["HoldersBehind"] - report["Skipped"]["Total"] == len(failing), report
        assert dict(_rows(report["Behind"][: len(failing)])) == failing, report["Behind"]
        assert self._site.accepting(self._thief.leaves[0]) == [*self._site.servers], "nothing was left to do"
        self._trial.say("it waits only for " + ", ".join(f"{host} ({why})" for (_, host), why in _named(blockers)))

    def _check_result(self) -> None:
        printed = self._trial.type("caserver revoke -continue")
        assert f"Revoked: host {self._thief.name}. But the skipped holders" in printed, printed
        assert f"{len(self._away) + self._vanished} skipped" in printed, printed
        assert ("1 dismissed or shut down" in printed) != self._is_short, printed
        unchecked = {holder for holder, reason in self._unverified.items() if reason == "Delivered"}
        self._require_skipped(printed, "may still trust the old root", self._unverified.keys() - unchecked)
        assert all(
            f"{service} on host {host}" in printed.partition("No check has seen")[2] for service, host in unchecked
        ), printed
        assert dict(_named(self._us.read(REVOCATION)["Unverified"])) == self._unverified

    def _check_return(self) -> None:
        fleet = self._fleet
        began = time.monotonic()
        for host in fleet.among("off", "crashed"):
            host.boot()
        booted_at = time.monotonic()
        for host in fleet.among("stopped"):
            run_nginx(host.machine)
        self._serve(fleet.among("off", "crashed", "stopped"))
        self._trial.require_refusals(self._thief)
        self._trial.say(f"the hosts that were off have caught up within {time.monotonic() - began:.0f} s")
        self._await_presence(booted_at, off="connected", crashed="connected", scrapped="away")

    def _require_skipped(self, printed: str, title: str, others: Iterable[Holder] = ()) -> None:
        rows, vanished = _table(printed, title)
        assert (sorted(holder for holder, _ in rows), vanished) == (sorted({*self._away, *others}), self._vanished), (
            printed
        )

    def _serve(self, hosts: Iterable[Host]) -> None:
        """Let honest clients and the thieves call further hosts, as soon as these have answered once."""
        for host in hosts:
            exchange = partial(shake, host.port, self._site.hosts["shop"].files("shop"))
            wait_until_accepted(exchange)
            host.await_end_of_reload()
            self._site.servers[host.name] = host.port, HTTP
            self._trial.call({f"to {host.name}": exchange})

    def _await_presence(self, changed_at: float, **presence: str) -> None:
        expected = {host.name: presence[host.name] for host in self._fleet.among(*presence)}

        def has_changed() -> bool:
            return expected.items() <= {(host["Name"], host["Presence"]) for host in self._us.read("/v1/acl/hosts")}

        self._trial.wait(f"the presence {expected}", has_changed, poll=1.0)
        printed = self._trial.type("caserver hosts")
        seconds = time.monotonic() - changed_at
        assert all(re.search(rf"(?m)^{name} .*  {STATES[word]}\b", printed) for name, word in expected.items()), printed
        assert seconds <= SHOWN_WITHIN, f"`hosts` has shown {expected} only after {seconds:.0f} s"
        self._trial.say(f"`hosts` shows the presence within {seconds:.0f} s")


def _require_only_failing(printed: str, may_fail: Iterable[Holder] = ()) -> None:
    rows, vanished = _table(printed, BLOCKERS)
    assert (sorted(row for row in rows if row[0] not in may_fail), vanished) == (
        [(each, "failing") for each in sorted(FAILING)],
        0,
    ), printed


def _holder(service: str, title: str) -> Holder:
    kind, name, *_ = title.split()
    return service, name if kind == "host" else kind


def _rows(holders: Iterable[Mapping[str, str]]) -> Rows:
    return [(_holder(holder["Service"], holder["Holder"]), holder["Reason"]) for holder in holders]


def _named(group: Mapping[str, Any]) -> Rows:
    return _rows(group["Named"])


def _table(printed: str, title: str) -> tuple[Rows, int]:
    """Return holder and state of the rows below a title, and the number in their line for vanished machines."""
    found = re.search(rf"(?m){title}:\n\nID +Service +Holder .*\n((?:.+\n)+)", printed)
    assert found, printed
    cells = [re.split("  +", line)[1:4] for line in found[1].splitlines() if "vanished machine" not in line]
    vanished = re.search(r"(\d+) holders? on (?:a )?vanished machine", found[1])
    return [(_holder(service, holder), state) for service, holder, state in cells], int(vanished[1]) if vanished else 0
