"""Runs the real ``revoke``, and compares what it says with what the programs have loaded.

* in effect: when it reports success, no program with a command accepts a stolen leaf or refuses an honest one. With
  ``-force``, this holds for each program that the result does not list. The same holds at the moment when the leader ends a
  revocation by itself, and for a skipped host after its return.
* skipped: ``-skip-away`` skips only hosts that were out of contact. "unharmed" and "in effect" hold for all other hosts.
* unharmed: without ``-force``, no handshake between honest programs fails because of a revocation.
* finishes: once the faults have ended, it finishes without ``-force``, also after a restart of all servers or a restore.
  If the operator has left it to the leader, it finishes without any command.
* listed: when it stops, it lists each program with a command that lacks the new root.
* bounded: with ``-force`` it ends in time, whatever the holders do.
* advice: it shows no text from a report, and gives no honest holder the obstacle that a liar has sent.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any

from caserver.cli.frame.flags import CommandFailed
from caserver.client.client import ClientError, new_idempotency_key
from caserver.common.holder_times import SETTLE
from caserver.health.holders import FINISHING_LEVEL
from caserver.server.holders.identity import UNKNOWN
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.revocation import is_unfinished, job_of
from caserver.server.state.stored.commands import EndRevocation, PruneRoots
from tests.sim.mesh.liars import MADE_UP_SERVICE, SLANDER, WORDS
from tests.sim.mesh.services import SPREAD, Service
from tests.sim.mesh.verifiers import Certificate, Certificates, by_both, by_search, from_pem
from tests.testkit.cli.narration import stepping, watching

if TYPE_CHECKING:
    from tests.sim.mesh.host import Host
    from tests.sim.mesh.world import World

Result = Mapping[str, Any]
Ask = Callable[[Mapping[str, str] | None], Result]  # sends a write; None only reads the revocation
PATIENCE = 150.0  # seconds after which the operator interrupts a command without -force during a fault
FORCED_WITHIN = 240.0  # seconds: a window of 30, and for each of three steps 45 for slow holders and 7 to settle
_ENDLESS = 3600.0  # seconds that were not skipped
_ATTEMPTS = 6  # failed requests after which the operator interrupts the command


class TerminalClosed(ClientError):
    """The command has ended at the step ``Revocations.closes_at``."""


class Revocations:
    """The revocations of one operator."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.pending: Mapping[str, str] | None = None  # flags of a command without -force that has not finished
        self.is_unattended = False  # the operator sends no further command while the leader goes on
        self.closes_at = ""  # the step at which the terminal closes
        self._is_patient = False  # a command without -force runs
        self._is_forced = False  # the latest command had -force
        self._is_overtaken = False  # the operator has withdrawn a root during the latest revocation
        self._has_ended = False  # the leader has ended a revocation in this episode, without -force
        self._absent: set[Host] = set()  # out of contact when the operator typed -skip-away
        self._stolen: set[Certificates] = set()
        self._roots: dict[Service, set[Certificate]] = {}  # that the revocation takes from each program
        self._links: set[Certificate] = set()  # that it may take out of chains
        self._pairs: list[tuple[Service, Service, int]] = []  # that worked at its beginning, with their ``starts``
        self._abrupt = 0  # number of abrupt changes by then

    @property
    def _programs(self) -> list[Service]:
        return [each for host in self._world.hosts for each in host.programs.values() if each.loaded]

    @property
    def _is_safe(self) -> bool:
        """Whether waiting protects the programs. Servers without reports know only what they have sent."""
        return self._world.cluster.takes_reports or not self._world.has_faults

    @property
    def leader_finishes(self) -> bool:
        """Whether the cluster has the level for that."""
        return self._world.cluster.machine.state.level >= FINISHING_LEVEL

    @property
    def leader_goes_on(self) -> bool:
        """Whether a revocation is unfinished, and needs no command."""
        state = self._world.cluster.machine.state
        job = job_of(state)
        return is_unfinished(state) and job is not None and not job.is_held

    @property
    def is_settling(self) -> bool:
        """Whether a skip of time would use up the seconds that the leader gives a program to notice its files."""
        return self.leader_goes_on and any(program.is_loading for program in self._programs)

    def is_patient(self, step: Any) -> bool:
        """Whether a command of the log is a step of a revocation without ``-force``."""
        return self._is_patient or step.request_id.startswith("revocation ")  # the leader's own

    def run(
        self,
        flags: Mapping[str, str],
        *,
        force: bool,
        pause: Callable[[float], None] | None = None,
        heard: Callable[[Result], None] = lambda _: None,
    ) -> Result:
        """Run the command; ClientError if it fails, or the operator interrupts it. ``heard`` gets each answer."""
        world, began, failures = self._world, self._world.loop.lived, 0
        settle = None if world.cluster.takes_reports else SPREAD + SETTLE  # as the manual says
        only_reads = (
            self.is_unattended and self.leader_goes_on and not (force or "skip-away" in flags)
        )  # as on the page
        key = new_idempotency_key()
        self._begin(flags, force=force)

        def ask(query: Mapping[str, str] | None) -> Result:
            nonlocal failures
            world.witness.is_abrupt |= world.has_faults and (force or not self._is_safe)
            try:
                answer = self._request(None if only_reads else query, key)
            except ClientError as exc:
                if (failures := failures + 1) == _ATTEMPTS:
                    raise
                raise CommandFailed(str(exc)) from exc
            heard(answer)
            self._check_answer(answer)
            return answer

        def wait(seconds: float) -> None:
            spent = world.loop.lived - began
            if force:
                world.check("bounded", spent > FORCED_WITHIN and not failures and f"-force has waited {spent:.0f} s")
            elif spent > (PATIENCE if world.has_faults else _ENDLESS):
                world.event("the operator interrupts revoke")
                raise ClientError("Ctrl-C")
            (pause or world.pass_time)(seconds)
            with suppress(ClientError):
                world.programs.follow()

        send = world.parts.revoke(ask)
        command = partial(watching, send, partial(send, None)) if self.leader_finishes else partial(stepping, send)
        try:
            self._is_patient = not force
            result = command(wait, self._told, force=force, settle=settle).finish(flags)
        except CommandFailed as exc:
            raise ClientError(str(exc)) from exc
        finally:
            self._is_patient = False
        self._judge(result, force=force)
        return result

    def _request(self, query: Mapping[str, str] | None, key: str) -> Result:
        call = self._world.operator.call
        if query is None:
            return call("GET", "/v1/connect/ca/revocation").json()
        self._world.counts["revoke gives up" if "blocked" in query else "revoke sends a write"] += 1
        return call("PUT", "/v1/connect/ca/revoke", key=key if "finish" in query else "", **query).json()

    def leave_to_the_leader(self) -> None:
        """Send no request for a while. Afterwards, the operator only reads how far the leader is."""
        world = self._world
        end = world.loop.lived + PATIENCE
        self.is_unattended = True
        while self.leader_goes_on and world.loop.lived < end:
            world.pass_time(1)
            with suppress(ClientError):
                world.programs.follow()

    def committed(self, command: Any) -> None:
        """Judge the end of a revocation at once. A command sees it only later, and none may run."""
        world = self._world
        state = world.cluster.machine.state
        if isinstance(command, PruneRoots) and command.request_id and not self.is_patient(command):
            self._is_overtaken |= is_unfinished(state) and not self._is_forced
        if not isinstance(command, EndRevocation) or is_unfinished(state) or not job_of(state) or self._is_forced:
            return
        world.event(f"the leader ends a revocation {'during' if self._is_patient else 'without'} a command")
        self._has_ended = True
        if self.is_unattended:
            self.pending = None
        if self._can_judge():
            self._check_effect([program for program in self._holders() if program.host not in self._absent])

    def _begin(self, flags: Mapping[str, str], *, force: bool) -> None:
        world, now = self._world, self._world.loop.wall
        if flags and self.pending is None and not is_unfinished(world.cluster.machine.state):
            # A revocation ends all leaves of the present roots, so each of them can stand for the stolen one.
            copies = (host.in_files(service) for host in world.copies for service in host.services)
            self._stolen = {each.chain for each in (*(each.loaded for each in self._programs), *copies) if each}
            self._roots = {each: {*world.witness.roots} & {*each.loaded.roots} for each in self._programs}
            self._abrupt, self._is_overtaken = len(world.witness.abrupt), False
            self._pairs = [
                (client, server, client.starts + server.starts)
                for client, server in product(self._holders(), repeat=2)
                if not by_both(client.loaded.chain, server.loaded.roots, now)
            ]
        self.pending = None if force else flags
        self._is_forced = force
        if "skip-away" in flags:
            self._absent.update(host for host in world.hosts if not world.presence.can_call(host))
            self._pairs = [pair for pair in self._pairs if self._absent.isdisjoint((pair[0].host, pair[1].host))]
        if force or not self._is_safe:
            self._pairs = []

    def _told(self, line: str) -> None:
        self._world.note(f"== revoke: {line}")

    def _judge(self, result: Result, *, force: bool) -> None:
        world, is_unfinished = self._world, bool(result["RootIDs"])
        listed = [each for each in self._programs if _entries(result, each)]
        world.event(f"revoke {'with' if force else 'without'} -force {'stops' if is_unfinished else 'succeeds'}")
        world.note(f"== revoke lists {_behind(result)}")
        world.counts.update(f"revoke names {entry['Reason']}" for each in listed for entry in _entries(result, each))
        if not is_unfinished:
            self.pending = None
        if not self._can_judge():
            return
        if is_unfinished:
            self._check_listed(listed, has_unknown=bool(result["Unknown"] or unknown_readers(result)))
        else:
            passed = [program for program in listed if force or _is_skipped(result, program)]
            passed += [program for program in self._programs if self._was_cut_off(result, program)]
            unknown = {each["Service"] for each in unknown_readers(result)}
            passed += [each for each in self._programs if each.name in unknown and self._is_unrecorded(each)]
            self._check_effect([program for program in self._holders() if program not in passed])

    def _was_cut_off(self, result: Result, program: Service) -> bool:
        """Whether a program had no listed root when the revocation began, and the result says so."""
        named = {"Behind": result.get("CutOff", {}).get("Named", ())}
        return self._roots.get(program) == set() and bool(_entries(named, program))

    def _can_judge(self) -> bool:
        world = self._world
        if not world.cluster.takes_reports:
            world.counts["exempt: the servers of a revocation take no reports"] += 1
            return False
        if world.has_wrong_servers():
            world.counts["exempt: a wrong clock of a server decides who holds a valid leaf"] += 1
            return False
        return True

    def _check_answer(self, answer: Result) -> None:
        self._check_advice(answer)
        for program in filter(partial(_is_skipped, answer), self._programs):
            self._world.check("skipped", program.host not in self._absent and f"{program} was in contact")
        if answer["RootIDs"] and answer.get("Step") == self.closes_at:
            self._world.event(f"the terminal closes at the step {self.closes_at}")
            raise TerminalClosed("SIGHUP")

    def _check_advice(self, answer: Result) -> None:
        check, cluster = self._world.check, self._world.cluster
        may_lack_leaves = cluster.machine.state.restored_index or cluster.losses.has_any
        text = MADE_UP_SERVICE.sub("", str(answer)) if may_lack_leaves else str(answer)
        check("advice", WORDS in text and f"an answer has the words of a liar: {answer}")
        for each in self._programs if answer["Behind"] else ():
            is_accused = any(entry["Reason"] == SLANDER for entry in _entries(answer, each))
            check("advice", is_accused and f"{each} is listed with the obstacle that a liar has sent")

    def _holders(self) -> list[Service]:
        """Return the programs that the servers can know."""
        found = [each for each in self._programs if not (self._is_lost(each) or self._has_lapsed(each))]
        self._world.counts["exempt: the servers have lost a holder"] += len(self._programs) - len(found)
        return found

    def _has_lapsed(self, program: Service) -> bool:
        """Whether its leaves have expired while its agent is out of contact. It is no holder then, and all peers refuse it."""
        world, host = self._world, program.host
        if program.loaded.chain[0].ends >= world.loop.wall or world.presence.can_call(host):
            return False
        written = host.in_files(program.name)
        return written is None or written.chain[0].ends < world.loop.wall

    def _is_lost(self, program: Service) -> bool:
        """Whether its host is deleted; or a restore has lost its leaf, and its agent has not reported since."""
        world, host, state = self._world, program.host, self._world.cluster.machine.state
        if host.id and not state.acl.host(host.id):
            return True
        ends = {
            each.not_after for each in unexpired(state.ledger, int(world.loop.wall)) if program.name in each.services
        }
        return host in world.witness.unheard and program.loaded.chain[0].ends not in ends

    def _check_effect(self, programs: list[Service]) -> None:
        world, now = self._world, self._world.loop.wall
        for server in (each for each in programs if each.way):
            for chain in self._stolen:
                is_accepted = not by_search((*chain, *self._links), server.loaded.roots, now)
                world.check("in effect", is_accepted and f"revoke has succeeded, but {server} accepts a stolen leaf")
            for client in programs:
                fault = by_both(client.loaded.chain, server.loaded.roots, now)
                if fault and self._is_overtaken:
                    world.counts["exempt: `withdraw` has overtaken a revocation, and waits for no holder"] += 1
                else:
                    world.check("in effect", fault and f"revoke has succeeded, but {server} refuses {client}: {fault}")

    def _check_listed(self, listed: list[Service], *, has_unknown: bool) -> None:
        world = self._world
        (active,) = from_pem(world.cluster.machine.state.active_root.pem)
        for each in self._holders():
            is_hidden = each.way and active not in each.loaded.roots and each not in listed
            if is_hidden and has_unknown and self._is_unrecorded(each):
                world.event("exempt: a silent holder without a record is among the unknown ones")
            else:
                world.check("listed", is_hidden and f"{each} lacks the new root, and revoke does not list it")

    def _is_unrecorded(self, program: Service) -> bool:
        """Whether its agent is silent, and no server can know who has its leaf."""
        world, begins = self._world, program.loaded.chain[0].begins
        return not world.presence.can_call(program.host) and world.cluster.losses.has_unrecorded(program.name, begins)

    def look(self) -> None:
        """Let the programs call each other."""
        world, now = self._world, self._world.loop.wall
        if self._abrupt != len(world.witness.abrupt):
            self._pairs = []
        if self._pairs or self.pending is not None:
            self._links.update(link for each in self._programs for link in each.loaded.chain[1:])
        for client, server, starts in self._pairs:
            if client.starts + server.starts == starts and not self._has_lapsed(server):
                chain, roots = client.loaded.chain, server.loaded.roots
                fault = by_both(chain, roots, now)
                # Otherwise it would also fail with all that the revocation has removed, as after an expiry.
                is_harm = fault and not by_search((*chain, *self._links), (*roots, *self._roots[server]), now)
                world.check("unharmed", is_harm and f"{server} refuses {client}: {fault}")

    def check_finished(self, result: Result) -> None:
        """Judge a command without ``-force`` that has met no fault."""
        if result["RootIDs"] and (excuse := self._world.operator.excuse(result)):
            self._world.event(f"exempt: {excuse}")
        else:
            self._world.check("finishes", result["RootIDs"] and f"revoke stops without a fault: {_behind(result)}")

    def end_episode(self) -> None:
        if self._absent and self._has_ended:
            self._world.event("skipped hosts have returned")
            self._check_effect(self._holders())
        self._pairs = []
        self._links = set()
        self._absent = set()
        self._has_ended = False
        self.is_unattended = False


def _behind(result: Result) -> str:
    found = [f"{each['Service']} on {each['Holder']} ({each['Reason']})" for each in result["Behind"]]
    return f"{found}; unknown: {result['Unknown'] or 'none'}"


def unknown_readers(result: Result) -> list[Mapping[str, Any]]:
    """Return the entries that stand for the holders of unrecorded leaves."""
    return [each for each in result["Behind"] if each["Holder"] == UNKNOWN.text]


def _is_skipped(result: Result, program: Service) -> bool:
    return any(entry.get("IsSkipped") for entry in _entries(result, program))


def _entries(result: Result, program: Service) -> list[Mapping[str, str]]:
    host = program.host
    return [
        each
        for each in result["Behind"]
        if each["Service"] == program.name and (host.id or host.accessor) in each["Holder"]
    ]
