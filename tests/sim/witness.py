"""The invariants of a simulated cluster, checked after every step. The first violation ends the run.

Raft
    election safety       a term has at most one leader, elected by a majority
    one vote              a server votes for one candidate in a term, and counts each vote once
    log matching          entries with equal index and term are equal, and so are all entries before them
    leader completeness   a leader has every entry that was committed in earlier terms
    durability            a vote, an acknowledgement and a commit need data that survives a loss of power
    lease                 no server is elected while a former leader answers reads without asking
    lists                 majorities are those of the list in force (``lists.py`` has more)

State
    equal replicas        equal entries have equal results and lead to equal states
    no lost change        an acknowledged command is committed, and a rejected one never is
    no step back          the index of a server never decreases
    one active root       the state has exactly one active root
    one owner             no two services or hosts have the same granted name
    known level           the cluster level rises only after every server has left the former release

Leaves
    booked first          a received leaf was committed to the log with its serial number, which is unique
    names                 it has those of the configuration that was in force when it was booked
    in time               it arrives soon after its proposal
    trusted               it verifies under every bundle in use (``bundles.py``)

``hsm.py`` has the invariants of keys in an HSM.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from cryptography.x509 import DNSName, SubjectAlternativeName

from caserver.errors import Corrupt
from caserver.pki.certificates import extension, load_certificate
from caserver.pki.dns_names import dns_names
from caserver.server.operations.ca import IssuedLeaf, LeavesSigned
from caserver.server.raft.entries import COMMAND, LIST
from caserver.server.raft.messages import AppendReply, Message, Vote, VoteRequest
from caserver.server.raft.storage.data_dir import REMOVED
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.claims import all_claims
from caserver.server.state.machine.codec import decode_command, encode_state
from caserver.server.state.stored.commands import (
    ActivateRoot,
    Command,
    DropLinks,
    IssueLeaves,
    PruneRoots,
    RestoreCommit,
    SetConfiguration,
    SetIntermediate,
)
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied
from tests.sim.bundles import Bundles
from tests.sim.defects import DefectWatch
from tests.sim.lists import Lists
from tests.testkit.rigs.nodes import split_chain

if TYPE_CHECKING:
    from tests.sim.loop import Process, SimTask, VirtualLoop
    from tests.sim.node import Life, Node

DELIVERED_WITHIN = 5.0  # seconds from the proposal of a leaf to its receipt
COMPARE_EVERY = 16  # entries between two comparisons of encoded states


class Violation(AssertionError):
    """An invariant is violated."""

    def __init__(self, text: str, traceback: str) -> None:
        super().__init__(text)
        self.traceback = traceback  # of the exception that caused it, if any


@dataclass(slots=True)
class _Commitment:
    """A committed entry."""

    term: int
    command: bytes
    under: int  # term in which it was committed: leaders of later terms must have it
    result: object = None
    state: CAState | None = None  # after it
    digest: str | None = None


@dataclass(slots=True)
class _View:
    """The last observation of a process."""

    terms: dict[int, int] = field(default_factory=dict)  # of its log, by index
    span: tuple[int, int] = (0, 0)  # first and last index of its log
    seen: tuple[Any, ...] = ()
    applied: int = 0
    index: int = 0
    led: int = 0  # highest term that it led


class Witness:
    """Observes all processes, messages and clients."""

    def __init__(self, loop: VirtualLoop, nodes: dict[str, Node], *, note: Callable[[str], None]) -> None:
        """``nodes`` has the latest machine of every name, also of former servers."""
        self._loop, self._nodes, self._note = loop, nodes, note
        self.violation: Violation | None = None
        self.defects = DefectWatch(self.fail)
        self.counts: Counter[str] = Counter()
        self.observers: list[Callable[[CAState], None]] = []  # get the state after each committed command
        self._views: dict[Life, _View] = {}
        self._by_process: dict[Process, Life] = {}
        # The log
        self.lists = Lists(nodes, self.fail, self.count)
        self._entries: dict[tuple[int, int], tuple[bytes, int]] = {}  # (index, term) -> command, term before it
        self._committed: dict[int, _Commitment] = {}
        self.newest = 0  # highest committed index of the log
        self.began = 0  # index that the present generation began with
        self._leaders: dict[int, str] = {}
        self._votes: dict[tuple[int, str], str] = {}
        self._counted_votes: set[tuple[Process, int, str]] = set()
        # Commands
        self._open: Counter[bytes] = Counter()  # proposals of a command that were not rejected
        self._bodies: dict[bytes, set[int]] = {}  # committed command -> state indexes, 0 if refused
        self.effects: dict[str, list[int]] = {}  # request ID -> indexes at which it took effect
        self.replaced: dict[int, int] = {}  # index of a configuration -> index of the one before it
        self.restored: set[int] = set()  # indexes at which a restore took effect
        self.acknowledged_index = 0  # highest index that any client received
        # Leaves. An external provider chooses serial numbers itself: its leaves are identified by index and service.
        self._proposed_at: dict[int, float] = {}  # serial -> time
        self._booked: dict[int, str] = {}  # serial -> service
        self._domains: dict[int, tuple[str, ...]] = {}  # index -> domains of the DNS names of its leaves
        self._received_serials: set[int] = set()
        self._batch_proposed_at: dict[IssueLeaves, float] = {}  # for leaves without serial
        self._unnumbered: Counter[tuple[int, str]] = Counter()  # (index, service) -> leaves that may be received
        self._unnumbered_proposed_at: dict[tuple[int, str], float] = {}
        self._bundles = Bundles(self.fail)

    def fail(self, text: str, traceback: str = "") -> None:
        """Record a violation. The next step raises it, outside of the product's exception handling."""
        if self.violation is None:
            self.violation = Violation(text, traceback)
            self._note(f"VIOLATION {text}\n{traceback}")

    def count(self, event: str) -> None:
        self.counts[event] += 1

    # -- processes

    def born(self, life: Life) -> None:
        """Observe a new process and the data on its disk."""
        self._views[life] = _View()
        self._by_process[life.process] = life
        if life.node.platter.durable.removed:
            self.fail(f"{life.name} starts again after its removal")
        self._look(life)

    def died(self, life: Life) -> None:
        self._views.pop(life, None)
        self._by_process.pop(life.process, None)
        self.lists.check_removal(life)

    def stopped(self, life: Life, exc: BaseException) -> None:
        """A process may stop by itself only if its disk was lost or is full, or if it was removed."""
        if str(exc) == REMOVED and life.node.platter.durable.removed:
            return
        if isinstance(exc, Corrupt) and life.node.platter.lost and "start it with -rejoin" in str(exc):
            return
        if "space left on the simulated device" in str(exc):
            return
        self.fail(f"{life.name} stopped by itself: {type(exc).__name__}: {exc}")

    def after(self, owner: Process | None) -> None:
        """Check the process that ran the last step."""
        life = None if owner is None else self._by_process.get(owner)
        if life is not None:
            self._look(life)
        if self.violation is not None:
            raise self.violation

    def ended(self, task: SimTask) -> None:
        self.defects.ended(task)

    def _look(self, life: Life) -> None:
        if life.log.failed.done():
            return  # after a failure only the disk counts, not the memory
        view, core, entries = self._views[life], life.engine._core, life.journal._contents.entries
        last = entries[-1][1:] if entries else (0, 0)
        term, leads = core.term(), core.is_leader()
        matches = tuple(core.match_index(peer) for peer in life.engine.members.peers) if leads else ()
        seen = (last, term, leads, core.applied_index(), matches)
        if seen == view.seen:
            return
        view.seen = seen
        self._log_matching(life, view, entries)
        if leads:
            self._followers_have_what_the_leader_counts(life)
        if leads and term > view.led:
            view.led = term
            self.count("election")
            self._election_safety(life, term)
            self._no_lease(life, term)
            self._leader_completeness(life, term, view)
        self._no_step_back(life, view, core.applied_index())

    # -- elections and logs

    def _election_safety(self, life: Life, term: int) -> None:
        other = self._leaders.setdefault(term, life.name)
        if other != life.name:
            self.fail(f"{other} and {life.name} both lead term {term}")
        servers = self.lists.in_force(life)
        voters = [name for name in servers if self._votes.get((term, name)) == life.name or servers == (life.name,)]
        if life.name not in servers or 2 * len(voters) <= len(servers):
            self.fail(f"{life.name} leads term {term} with only the votes of {voters} among {servers}")

    def _no_lease(self, life: Life, term: int) -> None:
        for other in self._views:
            known = other.log.leadership
            if known.is_leader and known.term < term and self._loop.time() < known.fresh_until:
                self.fail(f"{life.name} leads term {term} while {other.name} relies on its lease of term {known.term}")

    def _leader_completeness(self, life: Life, term: int, view: _View) -> None:
        first = life.engine._core.first()[1]
        for index, commitment in self._committed.items():
            # The last vote for an old term may arrive late, when later terms have committed more.
            if commitment.under < term and index > first and view.terms.get(index) != commitment.term:
                self.fail(f"{life.name} leads term {term} without the committed entry {index}")
                return

    def _log_matching(self, life: Life, view: _View, entries: list[tuple[bytes, int, int]]) -> None:
        if not entries:
            return
        first, newest = entries[0][1], entries[-1][1]
        for position in range(len(entries) - 1, -1, -1):
            command, index, term = entries[position]
            if view.terms.get(index) == term:
                break
            view.terms[index] = term
            if position:
                if command.startswith(LIST) and (index, term) not in self._entries:
                    self.lists.appended(life, entries[position])
                known = self._entries.setdefault((index, term), (command, entries[position - 1][2]))
                if known != (command, entries[position - 1][2]):
                    self.fail(f"the log of {life.name} does not match at index {index} of term {term}")
        if newest < view.span[1] or first > view.span[0]:
            view.terms = {index: term for index, term in view.terms.items() if first <= index <= newest}
        view.span = (first, newest)

    def _followers_have_what_the_leader_counts(self, life: Life) -> None:
        core = life.engine._core
        for peer in life.engine.members.others:
            index = core.match_index(peer)
            entry = core.entry(index)
            platter = self._nodes[peer].platter
            if platter.lost or entry is None or index <= 1:
                continue
            if platter.durable.contents.term > core.term():
                continue  # it had the entries until it followed a later leader
            if not platter.durable.holds(index, entry[2]):
                self.fail(f"{life.name}, leader of term {core.term()}, counts entry {index} at {peer}, which lacks it")

    # -- messages

    def sent(self, sender: str, peer: str, message: Message) -> None:
        """Check a message before it leaves: votes and acknowledgements need durable data."""
        if isinstance(message, Vote):
            self._one_durable_vote(sender, message.term, peer)
        elif isinstance(message, VoteRequest):
            self._one_durable_vote(sender, message.term, sender)
        elif isinstance(message, AppendReply) and message.success:
            index, life = message.next_index - 1, self._nodes[sender].life
            entry = None if life is None else life.engine._core.entry(index)
            if index > 1 and entry is not None and not self._nodes[sender].platter.durable.holds(index, entry[2]):
                self.fail(f"{sender} acknowledges entry {index} to {peer} before it is durable")

    def _one_durable_vote(self, voter: str, term: int, candidate: str) -> None:
        known = self._votes.setdefault((term, voter), candidate)
        if known != candidate:
            self.fail(f"{voter} votes for {known} and for {candidate} in term {term}")
        durable = self._nodes[voter].platter.durable.contents
        if (durable.term, durable.vote) != (term, candidate) and durable.term <= term:
            self.fail(f"{voter} votes for {candidate} in term {term} before the vote is durable")

    def hears(self, life: Life, peer: str) -> tuple[int, int, int]:
        """Return term, progress of ``peer`` and number of votes before a message."""
        core = life.engine._core
        match = core.match_index(peer) if peer in life.engine.members.peers else 0
        return core.term(), match, core._SyncObj__votesCount

    def heard(self, life: Life, peer: str, message: Message, before: tuple[int, int, int]) -> None:
        """Check that old acknowledgements and repeated votes changed nothing."""
        term, match, votes = before
        _, match_now, votes_now = self.hears(life, peer)
        if isinstance(message, AppendReply) and message.term != term and match_now > match:
            self.fail(f"{life.name} counts in term {term} an acknowledgement of {peer} from term {message.term}")
        if isinstance(message, Vote):
            vote = (life.process, message.term, peer)
            if vote in self._counted_votes and votes_now > votes:
                self.fail(f"{life.name} counts the vote of {peer} in term {message.term} again")
            self._counted_votes.add(vote)

    # -- commits

    def commits(self, life: Life, index: int, command: bytes, term: int) -> None:
        """Check an entry before ``life`` applies it: all servers commit the same, and a majority has it on disk."""
        known = self._committed.get(index)
        if known is not None:
            if (known.command, known.term) != (command, term):
                self.fail(f"{life.name} applies another entry {index} than the one committed in term {known.term}")
            return
        if index != self.newest + 1 and self.newest:
            self.fail(f"{life.name} commits entry {index} after entry {self.newest}")
        self.newest = max(self.newest, index)
        self._committed[index] = _Commitment(term, command, life.engine._core.term())
        holders = {name for name in self._nodes if self._is_durable_at(name, index, term)}
        # A follower applies an entry first if the leader died just before. The list of that leader is unknown.
        lists = [self.lists.in_force(life)] if life.engine._core.is_leader() else self.lists.possible()
        if index > 1 and all(2 * len(holders & {*servers}) <= len(servers) for servers in lists):
            self.fail(f"{life.name} commits entry {index} of term {term}, which is durable only at {sorted(holders)}")
        self.lists.commit((command, index, term))

    def _is_durable_at(self, name: str, index: int, term: int) -> bool:
        """Return whether a voter has the entry. An acknowledgement before the loss of its disk counts."""
        platter = self._nodes[name].platter
        durable = platter.before_wipe if platter.lost else platter.durable
        return durable.voter and durable.holds(index, term)

    def applied(self, life: Life, index: int, result: object, state: CAState) -> None:
        """Check that every server gets the same result and state as the first one."""
        known = self._committed[index]
        if known.state is None:
            known.result, known.state = result, state
            if known.command[:1] == COMMAND:
                self._take_effect(life.name, index, known.command[1:], result, state)
            return
        if known.result != result:
            self.fail(f"entry {index} had another result on {life.name} than on the first server")
        self._equal_states(life, index, known, state, whole=index % COMPARE_EVERY == 0)

    def level_raised(self) -> None:
        """Check that no server runs the former release, or last ran it."""
        self.count("level raised")
        if former := [
            name for name, node in self._nodes.items() if 0 < node.lives <= node.former_lives and not node.is_scrapped
        ]:
            self.fail(f"the level was raised before {former} knew it")

    def _no_step_back(self, life: Life, view: _View, applied: int) -> None:
        state = life.state
        if applied < view.applied:
            self.fail(f"{life.name} applied entry {view.applied} and then {applied}")
        if state.index < view.index:
            self.fail(f"the index of {life.name} decreased from {view.index} to {state.index}")
        known = self._committed.get(applied)
        if known is not None and known.state is not state and applied != view.applied:
            self._equal_states(life, applied, known, state, whole=not view.applied or applied % COMPARE_EVERY == 0)
        view.applied, view.index = applied, state.index

    def _equal_states(self, life: Life, index: int, known: _Commitment, state: CAState, *, whole: bool) -> None:
        """Compare the state after an entry with that of the first server; ``whole`` compares all of it."""
        if known.state is None:
            return
        same = _essence(known.state) == _essence(state)
        if same and whole:
            known.digest = known.digest or _digest(known.state)
            same = known.digest == _digest(state)
            self.count("states compared")
        if not same:
            self.fail(f"after entry {index} the state of {life.name} differs from that of the first server")

    def imported(self, node: str, entries: list[tuple[bytes, int, int]], *, term: int, names: Collection[str]) -> None:
        """Begin a new generation of the servers ``names`` with the log of ``node``. It must contain everything that was committed."""
        if not entries or entries[-1][1] < self.newest:
            self.fail(f"the import from {node} ends before the committed entry {self.newest}")
            return
        # The new generation knows no vote of a later term, because no exported server cast one.
        self._votes = {place: whom for place, whom in self._votes.items() if place[0] <= term}
        for command, index, entry_term in entries:
            known = self._committed.get(index)
            # The former import may have replaced its last entry, a list of servers, by an empty one.
            if (
                known is not None
                and index > max(entries[0][1], self.began)
                and (known.command, known.term) != (command, entry_term)
            ):
                self.fail(f"the import from {node} has another entry {index} than the committed one")
            if index == self.newest + 1:
                self._adopt(node, command, index, entry_term, under=term)
        self.began = self.newest
        self.lists.begin(names)
        if entries[-1][0].startswith(LIST):  # the import has an empty entry in its place
            del self._entries[entries[-1][1:]]

    def _adopt(self, node: str, command: bytes, index: int, term: int, *, under: int) -> None:
        """Treat an imported entry as committed."""
        before = self._committed.get(index - 1)
        state = CAState() if before is None or before.state is None else before.state
        commitment = self._committed[index] = _Commitment(term, command, under, state=state)
        self.newest = index
        if command[:1] == COMMAND:
            commitment.state, commitment.result = apply(state, decode_command(command[1:]))
            self._take_effect(node, index, command[1:], commitment.result, commitment.state)

    # -- commands

    def offered(self, body: bytes) -> None:
        """Record a proposal. A retry may propose equal bytes."""
        self._open[body] += 1

    def rejected(self, life: Life, body: bytes) -> None:
        """Record that a proposer was told that its command never commits."""
        self._open[body] -= 1
        if not self._open[body] and body in self._bodies:
            self.fail(f"{life.name} rejected a committed command")

    def acknowledged(self, life: Life, body: bytes, result: object) -> None:
        """Record that a proposer was told that its command is committed."""
        took = self._bodies.get(body)  # several, if batches without serial numbers were equal
        if took is None:
            self.fail(f"{life.name} acknowledged a command that no server applied")
        elif isinstance(result, Applied):
            self.client_saw(result.index)
            if result.index not in took and isinstance(decode_command(body), IssueLeaves):
                self.fail(f"{life.name} acknowledged index {result.index} for a command of index {took}")

    def client_saw(self, index: int) -> None:
        """Record an index that a client received."""
        self.acknowledged_index = max(self.acknowledged_index, index)

    def reached(self, index: int) -> bool:
        """Return whether a committed command reached the state index."""
        return any(each.state is not None and each.state.index >= index for each in self._committed.values())

    def _take_effect(self, node: str, index: int, body: bytes, result: object, state: CAState) -> None:
        """Check a command when the first server applies it."""
        if not self._open[body]:
            self.fail(f"{node} applies entry {index}, which was rejected before")
        took = result.index if isinstance(result, Applied) else 0
        self._bodies.setdefault(body, set()).add(took)
        if state.roots and sum(root.active for root in state.roots) != 1:
            self.fail(f"after entry {index} there is not exactly one active root")
        if len(names := [claim.name for claim, _ in all_claims(state)]) != len(set(names)):
            self.fail(f"after entry {index} a name has two owners")
        command = decode_command(body)
        self.count(f"{type(command).__name__} {'applied' if took else 'refused'}")
        if isinstance(command, IssueLeaves) and took:
            self._domains[took] = (
                () if state.configuration is None else state.configuration.stored.effective.leaf_domains
            )
            for service, serial in zip(command.batch.services, command.batch.serials, strict=True):
                self._book(command, service, serial, took)
        elif isinstance(command, RestoreCommit) and took:
            self.restored.add(took)
        elif isinstance(command, ActivateRoot | SetConfiguration | SetIntermediate) and took:
            self.effects.setdefault(command.request_id, []).append(took)
            self.replaced[took] = self._configuration_after(index - 1)
        if took:
            self._follow_roots(command, state)

    def _follow_roots(self, command: Command, state: CAState) -> None:
        if isinstance(command, PruneRoots) and command.request_id:
            self._bundles.reset(state.index)
        elif isinstance(command, DropLinks) and command.links:
            self._bundles.drop_former()
        self._bundles.changed(state, at=command.at)
        for observer in self.observers:
            observer(state)

    def _configuration_after(self, index: int) -> int:
        """Return the index of the configuration in force after an entry; 0 for none."""
        known = self._committed.get(index)
        configuration = None if known is None or known.state is None else known.state.configuration
        return 0 if configuration is None else configuration.modify_index

    # -- leaves

    def proposed(self, command: IssueLeaves) -> None:
        """Record when leaves are proposed."""
        self._batch_proposed_at[command] = self._loop.time()
        for serial in command.batch.serials:
            if serial is not None:
                self._proposed_at[serial] = self._loop.time()

    def _book(self, command: IssueLeaves, service: str, serial: int | None, index: int) -> None:
        self.count("leaves booked")
        if serial is None:
            place, at = (index, service), self._batch_proposed_at[command]
            self._unnumbered[place] += 1
            self._unnumbered_proposed_at[place] = min(at, self._unnumbered_proposed_at.get(place, at))
            return
        if serial in self._booked:
            self.fail(f"serial {serial} is booked twice")
        self._booked[serial] = service

    def received(self, life: Life, answer: LeavesSigned) -> None:
        """Check leaves that a server received from the leader."""
        for leaf in answer.results:
            if isinstance(leaf, IssuedLeaf):
                self._received(life, leaf)

    def _received(self, life: Life, leaf: IssuedLeaf) -> None:
        self.count("leaves received")
        self.client_saw(leaf.index)
        place = leaf.index, leaf.service
        numbered = self._booked.get(leaf.serial) == leaf.service
        if not numbered and not self._unnumbered[place]:
            self.fail(f"{life.name} received a leaf for {leaf.service} that is not booked")
            return
        if leaf.serial in self._received_serials:
            self.fail(f"serial {leaf.serial} was issued twice")
        self._received_serials.add(leaf.serial)
        if not numbered:
            self._unnumbered[place] -= 1
            self.count("leaves received from the external server")
        took = self._loop.time() - (self._proposed_at[leaf.serial] if numbered else self._unnumbered_proposed_at[place])
        if took > DELIVERED_WITHIN:
            self.fail(f"{life.name} received a leaf {took:.1f} s after its proposal")
        if _dns_names(leaf) != dns_names(leaf.service, self._domains[leaf.index]):
            self.fail(f"{life.name} received a leaf for {leaf.service} with other names than the configuration has")
        self._bundles.issued(leaf)


def _dns_names(leaf: IssuedLeaf) -> tuple[str, ...]:
    own, *_ = split_chain(leaf.chain_pem)
    names = extension(load_certificate(own), SubjectAlternativeName)
    return () if names is None else tuple(names.get_values_for_type(DNSName))


def _essence(state: CAState) -> tuple[object, ...]:
    return state.index, state.ca_epoch, state.roots, state.ledger.leaf_count


def _digest(state: CAState) -> str:
    digest = hashlib.sha256()
    for piece in encode_state(state):
        digest.update(piece)
    return digest.hexdigest()
