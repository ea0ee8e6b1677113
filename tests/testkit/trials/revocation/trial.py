"""The course of the trial. ``scripts/revocation`` runs it, and ``tests/e2e/revocation_test.py`` its short form."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from cryptography.x509.oid import NameOID

from caserver.pki.certificates import load_certificate
from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import POLL, SLOW_POLL, wait_for
from tests.testkit.traffic.callers import Callers
from tests.testkit.trials.federation.trial import ARRIVES_WITHIN, ROOTS
from tests.testkit.trials.fortnight.peers import Files
from tests.testkit.trials.quiet import wait_until_quiet
from tests.testkit.trials.revocation.site import Site
from tests.testkit.trials.theft_drills import AGENT
from tests.testkit.waiting import HANG_LIMIT

RESTORE = "guides/restore.md"
ROTATE = "caserver connect ca rotate -wait"
HOLDERS = "Holders: 5 confirmed, 0 only written, {} unable to report."  # the partner cannot report
REVOCATION = "/v1/connect/ca/revocation"
_ROW = re.compile(r"^\S+ +host (\S+) .*?  (\w+)  +(?:\d{4}-|unknown)", re.MULTILINE)  # host and reason


@dataclass(frozen=True)
class Thief:
    """A stolen host of the service ``shop``, with each leaf that it has got."""

    name: str
    leaves: list[Files]

    @property
    def revoke(self) -> str:
        return f"caserver connect ca revoke -host={self.name}"


class Trial:
    """Honest clients call all programs all the time. Each stage here leaves a healthy site."""

    def __init__(self, site: Site, stack: ExitStack, *, pause: float, tell: Callable[[str], None]) -> None:
        self.site, self._us, self._tell = site, site.us, tell
        self._began, self._stage, self._thieves = time.monotonic(), "start", list[Thief]()
        self._pool = ThreadPoolExecutor(1)
        stack.callback(self._pool.shutdown, wait=False)
        self.stack = stack
        self.pause = pause
        self._callers = list[Callers]()
        self._traffic = ExitStack()

    def run(self, stages: Mapping[str, Stage]) -> None:
        """AssertionError if anything fails."""
        with self._traffic:
            self.call(self.site.exchanges)
            for self._stage, stage in stages.items():
                self.wait_until_quiet()
                stage(self)
                self._flow()
                for thief in self._thieves:
                    self.require_refusals(thief)
                self.say(f"done, after {sum(self._counts().values())} handshakes")
        counts = self._counts()
        self._tell(f"none of {sum(counts.values())} handshakes failed: {counts}")

    def call(self, exchanges: Mapping[str, Callable[[], str]]) -> None:
        """Start honest clients."""
        self._callers.append(self._traffic.enter_context(Callers(exchanges, pause=self.pause)))

    def healthy(self) -> None:
        self._finish(self.steal())

    def broken(self, faults: Sequence[str], *, kills: bool = False) -> None:
        """The revocation must name exactly the broken hosts, and finish by itself after their repair.

        With ``kills``, all servers die before the repair, and lose the reports in their memory.
        """
        thief = self.steal()
        with self.caused(faults) as expected:
            printed = self._stalled(self._begin(thief.revoke), expected)
            assert "Revoked" not in printed, printed
            assert self.site.accepting(thief.leaves[0]), "no program accepts the thief, so nothing was left to do"
            if kills:
                self._kill_servers()
        self.await_end(thief)
        self._finish(thief)

    def rotation(self) -> None:
        """``rotate -wait`` names the broken hosts, too. After the repair, it ends when all programs have the new root."""
        with self.caused(("failing-reload", "rejected-secret")) as expected:
            self._stalled(self._begin(ROTATE), expected)
        assert HOLDERS.format(int(self.site.has_partner)) in self.type(ROTATE)
        served = {name: self.site.exchanges[f"to {name}"]() for name in self.site.servers}
        (root,) = (load_certificate(each["RootCert"]) for each in self._us.read(ROOTS)["Roots"] if each["Active"])
        (name,) = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        assert {*served.values()} == {name.value}, served

    def killed_before(self) -> None:
        thief = self.steal()
        self._kill_servers()
        self._finish(thief)

    def killed_midway(self) -> None:
        """All servers die after the rotation, and again after the withdrawal. The first command must finish."""
        thief, before = self.steal(), self._root_ids()
        command = self._begin(thief.revoke, thief)
        self._kill_servers_after("rotation", command, before.__ne__)
        self._kill_servers_after("withdrawal", command, before.isdisjoint)
        self._finish(thief, command)

    def restore(self) -> None:
        """The backup lacks the root of the present leaves. The thief has a leaf of each root."""
        thief = self.steal()
        self.back_up()
        before, rotation = self._root_ids(), self._begin(ROTATE)
        self.wait("the rotation", lambda: self._root_ids() != before)
        self._renew(thief)
        self._result(rotation)
        self._us.type(*blocks(f"{RESTORE}#restore-into-the-running-cluster")[0])
        self._finish(thief)

    def new_cluster(self) -> None:
        """All servers are lost. The backup is older than the last leaf of the thief."""
        thief = self.steal()
        self.back_up()
        self._renew(thief)
        self._us.rebuild("backup.snap")
        self._finish(thief)

    def back_up(self) -> None:
        self._us.type("rm -f backup.snap; caserver snapshot save backup.snap")

    def await_end(self, thief: Thief) -> float:
        """Wait until the leader has finished. Return the seconds outside the waits that it has named.

        A wait counts only for as long as the leader has said at first.
        """
        began = time.monotonic()
        looked_at = began
        unnamed = 0.0
        ends = dict[tuple[str, str], float]()  # by step and cause

        def has_ended() -> bool:
            nonlocal looked_at, unnamed
            report = self._us.read(REVOCATION)
            now = time.monotonic()
            waits = {(report["Step"], wait["Cause"]): wait for wait in report["Waits"]}
            for key in waits.keys() - ends.keys():
                ends[key] = now + waits[key]["Seconds"]
                self.say(f"the leader waits {waits[key]['Seconds']} s: {waits[key]['Text']}")
            if all(now > ends[key] for key in waits):
                unnamed += now - looked_at
            looked_at = now
            return not report["RootIDs"]

        self.wait("the end of the revocation", has_ended)
        self.require_refusals(thief)
        self.say(
            f"the leader has finished {looked_at - began:.0f} s after the repair, {unnamed:.0f} s beyond its waits"
        )
        return unnamed

    def type(self, command: str) -> str:
        """Type a command that must succeed; show and return its output."""
        return self._result(self._begin(command))

    def show(self, printed: str) -> None:
        self._tell("".join(f"      {line}\n" for line in printed.splitlines()).rstrip())

    def steal(self) -> Thief:
        """Let a further host join, whose leaf all programs accept."""
        thief = Thief(f"thief-{len(self._thieves) + 1}", [])
        name = thief.name
        self._us.type(f"mkdir {name}; caserver acl join-token create -service=shop -host-name={name} -out={name}/join")
        self._renew(thief)
        self._thieves.append(thief)
        return thief

    def _renew(self, thief: Thief) -> None:
        self._us.shell.run(f"cd {thief.name}; {AGENT}")
        leaf = Files.of(self._us.shell.home / thief.name / "out")
        assert leaf.leaf not in (each.leaf for each in thief.leaves)
        thief.leaves.append(leaf)
        assert self.site.accepting(leaf) == [*self.site.servers], "the leaf is refused already, so this proves nothing"
        assert self.site.partner_accepts(leaf) == self.site.has_partner

    @contextmanager
    def caused(self, names: Sequence[str]) -> Iterator[dict[str, str]]:
        """Break hosts until the block ends; yield the reason for each one."""
        faults = [self.site.faults[each] for each in names]
        with ExitStack() as repairs:
            for each in faults:
                repairs.enter_context(each.caused())
            yield {each.host: each.reason for each in faults}
        self.say(f"repaired: {', '.join(names)}")

    def _stalled(self, command: Future[tuple[int, str]], expected: dict[str, str]) -> str:
        printed = self._result(command, code=1)
        assert "Not finished" in printed, printed
        assert sorted(_ROW.findall(printed.partition("Holder that is behind")[2])) == sorted(expected.items()), printed
        return printed

    def _finish(self, thief: Thief, command: Future[tuple[int, str]] | None = None) -> None:
        printed = self._result(command or self._begin(thief.revoke, thief))
        assert f"Revoked: host {thief.name}" in printed, printed
        assert HOLDERS.format(int(self.site.has_partner)) in printed, printed
        assert not re.search("Holder that (is|was) cut off|holders are cut off", printed), printed
        self.say("all programs refuse the thief at once")
        self.await_partner(thief)

    def await_partner(self, thief: Thief) -> None:
        if not self.site.has_partner:
            return
        ended = time.monotonic()
        self.wait(
            "the partner's refusal", lambda: not any(map(self.site.partner_accepts, thief.leaves)), ARRIVES_WITHIN
        )
        self.say(f"the partner refuses the thief within {time.monotonic() - ended:.1f} s")

    def _begin(self, command: str, refused: Thief | None = None) -> Future[tuple[int, str]]:
        """Type a command, for its exit code and output. If it succeeds, the thief must be refused without any delay."""

        def run() -> tuple[int, str]:
            began = time.monotonic()
            code, printed = self._us.attempt(command)
            seconds = time.monotonic() - began
            try:
                if refused and not code:
                    self.require_refusals(refused)
            finally:
                self.show(printed)
                self.say(f"exit code {code} after {seconds:.0f} s")
            return code, printed

        return self._pool.submit(run)

    def _result(self, command: Future[tuple[int, str]], *, code: int = 0) -> str:
        self.wait("the end of the command", command.done)
        ended_with, printed = command.result()
        assert ended_with == code, f"exit code {ended_with}\n{printed}"
        return printed

    def require_refusals(self, thief: Thief) -> None:
        accepting = [name for leaf in thief.leaves for name in self.site.accepting(leaf)]
        assert not accepting, f"{self._stage}: {thief.name} is still accepted by {accepting}"

    def _kill_servers_after(
        self, step: str, command: Future[tuple[int, str]], shows: Callable[[set[str]], bool]
    ) -> None:
        """``shows`` recognizes the step by the IDs of the roots."""
        self.wait(f"the {step}", lambda: command.done() or shows(self._root_ids()), poll=POLL)
        assert not command.done(), command.result()
        self._kill_servers()

    def _kill_servers(self) -> None:
        for node in self._us:
            self._us.kill(node)
        self.say("all servers are killed")
        self._us.start_ready()

    def _root_ids(self) -> set[str]:
        return {each["ID"] for each in self._us.nodes[0].get(ROOTS).json()["Roots"]}

    def _counts(self) -> dict[str, int]:
        return {name: count for callers in self._callers for name, count in callers.counts().items()}

    def _flow(self) -> None:
        """Wait for three more handshakes of each kind. The first one may have begun earlier."""
        before = self._counts()
        self.wait("calls", lambda: all(count >= before[name] + 3 for name, count in self._counts().items()))

    def wait(
        self, event: str, probe: Callable[[], object], within: float = HANG_LIMIT, poll: float = SLOW_POLL
    ) -> None:
        def has_happened() -> object:
            self._check_traffic()
            return probe() or None

        wait_for(f"{event} ({self._stage})", has_happened, within=within, poll=poll)

    def wait_until_quiet(self) -> None:
        wait_until_quiet(self._us, self._us.token, self._check_traffic)

    def _check_traffic(self) -> None:
        failures = [
            f"{name}: {errors[0]}" for callers in self._callers for name, errors in callers.errors.items() if errors
        ]
        assert not failures, "\n".join([f"{self._stage}: honest handshakes failed", *failures])

    def say(self, text: str) -> None:
        self._tell(f"{time.monotonic() - self._began:4.0f} s  {self._stage}: {text}")


Stage = Callable[[Trial], None]
