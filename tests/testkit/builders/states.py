"""States and commands for tests: small builders, Hypothesis strategies, and the invariants of every state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from hypothesis import strategies as st
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.machine.restore_apply import EMPTY_DIGEST, next_digest
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    BeginChange,
    BeginReturn,
    BeginRevocation,
    Command,
    DistrustRoot,
    DropLinks,
    EndCleanup,
    EndRevocation,
    ExpireLeaves,
    Initialize,
    InitializeWithDomain,
    IssueHeldLeaves,
    IssueLeaves,
    PruneRoots,
    RaiseLevel,
    RecordSerials,
    RenewService,
    Reseal,
    RestoreAbort,
    RestoreChunk,
    RestoreCommit,
    SetConfiguration,
    SetCSR,
    SetDenied,
    SetIntermediate,
    SetKeyGrant,
    SetOwnIntermediate,
    SetPendingKey,
    SetServiceGrant,
    SetTrial,
)
from caserver.server.state.stored.holders import Exemption, JobUpdate, LastFailure, StrandedLeaf
from caserver.server.state.stored.level_numbers import FIRST_LEVEL, HIGHEST_LEVEL
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import (
    HOUR,
    CARoot,
    CAState,
    Effective,
    Index,
    KeyName,
    LeafBatch,
    Ledger,
    PendingKey,
    RootID,
    ServiceGrant,
    Stolen,
    StoredConfiguration,
)
from caserver.server.state.stored.revocation_commands import (
    BeginSteeredRevocation,
    DismissProcesses,
    EndExcusals,
    ExpectRepetition,
    KeepFailures,
    KeepStranded,
    SteerRevocation,
)
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.builders import acl_states, partner_states

NOW = 1_800_000_000  # an instant on the hour
CLUSTER_ID = "4a2b8c1e-7c65-4a39-a1b2-0123456789ab"
DAY = 24 * HOUR
YEARS = 10 * 365 * DAY
ROOT_IDS = ("0a:0a", "1b:1b", "2c:2c")
HMAC_KEY = Sealed(b"sealed-hmac-key")


def stored(*, leaf_ttl: int = 72 * HOUR, secret: bytes | None = None, given: str = "{}") -> StoredConfiguration:
    return StoredConfiguration(
        provider="consul",
        given=given,
        secrets=() if secret is None else (("PrivateKey", Sealed(secret)),),
        effective=Effective(leaf_ttl=leaf_ttl),
    )


def new_root(root_id: str = ROOT_IDS[0], *, sealed_key: bytes | None = b"sealed-root-key") -> CARoot:
    return CARoot(
        id=RootID(root_id),
        name="Consul CA Root Cert",
        pem=f"-----BEGIN CERTIFICATE-----\n{root_id}\n-----END CERTIFICATE-----\n",
        serial=2**150 + 5,
        not_before=NOW - 300,
        not_after=NOW + YEARS,
        key_type="ec",
        key_bits=256,
        signing_key_id="aa:bb",
        provider="consul",
        intermediates=(),
        sealed_key=None if sealed_key is None else Sealed(sealed_key),
    )


def device_root(root_id: str, name: KeyName) -> CARoot:
    """Return a root whose key is in a device."""
    return replace(new_root(root_id, sealed_key=None), provider=name.provider, key_name=name, own=not name.made)


def applied(state: CAState, *commands: Command) -> CAState:
    """Return the state after ``commands``; each of them must be applied."""
    for command in commands:
        before = state
        state, result = apply(state, command)
        assert state is not before, result
    return state


def bootstrapped(configuration: StoredConfiguration | None = None) -> CAState:
    return applied(CAState(), Initialize(NOW, CLUSTER_ID, configuration or stored(), HMAC_KEY))


def rotated(
    state: CAState,
    root_id: str,
    *,
    at: int = NOW,
    configuration: StoredConfiguration | None = None,
    cleanup_not_before: int | None = None,
    sealed_key: bytes | None = b"sealed-root-key",
) -> CAState:
    """Return the state after a complete rotation to ``root_id``."""
    assert state.configuration is not None
    request_id = f"to-{root_id}-{state.index}"
    wanted = configuration or state.configuration.stored
    begun = applied(state, BeginChange(request_id, at, state.configuration.modify_index, state.ca_epoch, wanted))
    new = new_root(root_id, sealed_key=sealed_key)
    return applied(begun, ActivateRoot(request_id, at, begun.ca_epoch, new, cleanup_not_before))


def initialized(*, leaf_ttl: int = 72 * HOUR, leaves_max: int = 100_000) -> CAState:
    """Return an initialized cluster: its first root is active."""
    state = rotated(bootstrapped(stored(leaf_ttl=leaf_ttl)), ROOT_IDS[0])
    return replace(state, ledger=replace(state.ledger, leaves_max=leaves_max))


def issue(
    state: CAState,
    *services: str,
    not_after: int = NOW + 72 * HOUR,
    serial: int | None = 7,
    at: int = NOW,
) -> IssueLeaves:
    """Return a batch of leaves under the active root; the first one has the serial number."""
    assert state.active_root is not None
    serials = tuple(None if serial is None else serial + number for number in range(len(services)))
    return IssueLeaves(at, state.ca_epoch, LeafBatch(state.active_root.id, NOW - 60, not_after, services, serials))


def held(command: IssueLeaves, *holders: str) -> IssueHeldLeaves:
    """Return the same leaves with their holders."""
    return IssueHeldLeaves(command.at, command.ca_epoch, command.batch, holders)


# Strategies: values that often mean something (few ids, instants that cross hours and prune dates) and often nothing.

request_ids = st.sampled_from(["", "r1", "r2", "r3", "r4", "r5", "r6"])
root_ids = st.sampled_from([*map(RootID, ROOT_IDS), RootID(""), RootID("ff:ff")])
instants = st.one_of(
    st.integers(NOW - HOUR, NOW + 3 * HOUR), st.integers(NOW, NOW + 30 * DAY), st.sampled_from([0, -1, 2**70])
)
texts = st.sampled_from(["", "web", "db", "a b", "é", 'quo"te', "x" * 70])
seals = st.binary(max_size=8).map(Sealed)
indexes = st.integers(-1, 12).map(Index)
epochs = st.integers(-1, 5)
serials = st.one_of(st.none(), st.integers(-1, 3), st.just(2**159 + 1))
key_names = st.builds(KeyName, st.just("pkcs11"), st.sampled_from(["k1", "k2", "k3"]), st.booleans())
configurations = st.builds(
    StoredConfiguration,
    provider=st.sampled_from(["consul", "vault"]),
    given=st.sampled_from(["{}", '{"LeafCertTTL":"72h"}']),
    secrets=st.sampled_from([(), (("PrivateKey", Sealed(b"s1")),), (("Token", Sealed(b"s2")), ("X", Sealed(b"")))]),
    effective=st.builds(
        Effective,
        leaf_ttl=st.sampled_from([HOUR, 72 * HOUR, -5]),
        csr_max_per_second=st.floats(allow_nan=False, allow_infinity=False),
    ),
    root_cert=st.sampled_from([None, "PEM\n"]),
    force_without_cross_signing=st.booleans(),
    key_name=st.just(UNSET) | key_names,
)
backends = st.sampled_from([(), (("issuer", "i1"), ("mount", "pki"))])
new_roots = st.builds(
    lambda root_id, serial, key, life, intermediates, backend: replace(
        device_root(root_id, key) if isinstance(key, KeyName) else new_root(root_id, sealed_key=key),
        serial=serial,
        not_after=NOW + life,
        intermediates=intermediates,
        backend=backend,
    ),
    root_ids,
    serials.filter(lambda serial: serial is not None),
    st.one_of(st.none(), st.binary(max_size=8), key_names),
    st.sampled_from([YEARS, HOUR, -HOUR]),
    st.lists(texts, max_size=2).map(tuple),
    backends,
)


def tuples[T](of: st.SearchStrategy[T], most: int = 3) -> st.SearchStrategy[tuple[T, ...]]:
    return st.lists(of, max_size=most).map(tuple)


batches = st.builds(LeafBatch, root_ids, instants, instants, tuples(texts), tuples(serials))
claims = tuples(st.builds(Claim, st.sampled_from(["web", "db"]), st.sampled_from(["a.example", "::1"]), st.booleans()))
pending_keys = st.builds(PendingKey, seals, st.binary(max_size=2), texts) | st.builds(
    PendingKey, st.just(Sealed(b"")), st.binary(max_size=2), texts, key_names
)
grants = st.builds(ServiceGrant, claims, st.sampled_from([0, 900]))


last_failures = st.builds(LastFailure, texts, texts, texts, texts, st.booleans(), instants.map(float), instants)
exemptions = st.builds(Exemption, tuples(texts), instants.map(float))
job_updates = st.builds(JobUpdate, st.booleans(), st.sampled_from([None, 0.0, 1.5]), exemptions, tuples(texts))
COMMANDS: tuple[st.SearchStrategy[Command], ...] = (  # one for each type
    st.builds(Initialize, instants, st.sampled_from(["", CLUSTER_ID]), configurations, seals),
    st.builds(InitializeWithDomain, instants, st.just(CLUSTER_ID), configurations, seals, st.just("example.org")),
    st.builds(
        BeginChange,
        request_ids,
        instants,
        indexes,
        epochs,
        configurations,
        st.booleans(),
        st.booleans(),
        root_ids,
        root_ids,
    ),
    st.builds(BeginReturn, request_ids, instants, indexes, epochs, configurations, readmits=tuples(root_ids)),
    st.builds(ActivateRoot, request_ids, instants, epochs, new_roots, st.one_of(st.none(), instants)),
    st.builds(SetConfiguration, request_ids, instants, indexes, epochs, configurations),
    st.builds(SetIntermediate, request_ids, instants, epochs, root_ids, tuples(texts), texts, instants, backends),
    st.builds(
        SetOwnIntermediate,
        request_ids,
        instants,
        epochs,
        root_ids,
        tuples(texts),
        texts,
        instants,
        chain=tuples(texts),
        sealed_key=st.none() | seals,
    ),
    st.builds(SetPendingKey, request_ids, instants, st.none() | pending_keys),
    st.builds(AbortChange, request_ids, instants, texts, texts, st.one_of(st.none(), instants)),
    st.builds(EndCleanup, instants, root_ids, epochs, st.sampled_from(["", "r1", "r2"])),
    st.builds(SetCSR, request_ids, instants, st.binary(max_size=2), texts),
    st.builds(DropLinks, request_ids, instants, indexes, tuples(st.tuples(root_ids, texts))),
    st.builds(
        BeginRevocation,
        request_ids,
        instants,
        indexes,
        st.builds(Stolen, st.sampled_from(["host", "token", "service", "all"]), texts, texts),
        tuples(root_ids),
    ),
    st.builds(PruneRoots, instants, epochs, tuples(root_ids)),
    st.builds(EndRevocation, instants),
    st.builds(
        BeginSteeredRevocation, request_ids, instants, indexes, st.just(Stolen("all")), tuples(root_ids), job_updates
    ),
    st.builds(KeepFailures, instants, tuples(st.tuples(texts, st.none() | last_failures))),
    st.builds(ExpectRepetition, request_ids, instants, st.booleans()),
    st.builds(EndExcusals, instants, exemptions),
    st.builds(SteerRevocation, request_ids, instants, job_updates),
    st.builds(DismissProcesses, request_ids, instants, texts, exemptions, instants),
    st.builds(
        KeepStranded, instants, tuples(st.builds(StrandedLeaf, texts, texts, root_ids, indexes, instants, instants))
    ),
    st.builds(IssueLeaves, instants, epochs, batches),
    st.builds(IssueHeldLeaves, instants, epochs, batches, tuples(texts)),
    st.builds(
        RecordSerials,
        instants,
        tuples(
            st.tuples(st.tuples(st.integers(-1, NOW // HOUR + 3), st.integers(-1, 3), st.just(0)), st.integers(-1, 9))
        ),
        indexes,
    ),
    st.builds(DistrustRoot, request_ids, instants, root_ids),
    st.builds(SetDenied, request_ids, instants, texts, st.booleans()),
    st.builds(SetServiceGrant, request_ids, instants, texts, st.just(ServiceGrant()) | grants, grants),
    st.builds(
        SetKeyGrant,
        request_ids,
        instants,
        texts,
        st.just(ServiceGrant()),
        grants,
        st.sampled_from(("", "ec", "mldsa-65")),
    ),
    st.builds(SetTrial, instants, st.sampled_from(("a" * 16, "b" * 16)), st.booleans()),
    st.builds(RenewService, request_ids, instants, texts),
    st.builds(RaiseLevel, instants, st.integers(FIRST_LEVEL, HIGHEST_LEVEL)),
    st.builds(ExpireLeaves, instants),
    st.builds(Reseal, instants, indexes, tuples(st.tuples(texts, seals))),
    *acl_states.COMMANDS,
    *partner_states.COMMANDS,
    st.builds(RestoreChunk, request_ids, instants, st.integers(-1, 3), texts, tuples(texts)),
    st.builds(RestoreCommit, request_ids, instants, st.integers(-1, 3), texts),
    st.builds(RestoreAbort, request_ids, instants),
)
commands = st.one_of(*COMMANDS)
RESTORE_PIECES = 4


def archived() -> CAState:
    """Return the state of a snapshot, with a leaf and a rotated-out root."""
    state = rotated(initialized(leaf_ttl=24 * HOUR), ROOT_IDS[1])
    return applied(state, issue(state, "db", not_after=NOW + 24 * HOUR))


def pieces_of(state: CAState, count: int = RESTORE_PIECES) -> list[str]:
    """Return the encoded state in ``count`` pieces, one character for each byte."""
    text = b"".join(encode_state(state)).decode("latin-1")
    size = len(text) // count + 1
    return [text[start : start + size] for start in range(0, len(text), size)]


def restores(state: CAState, *, request_id: str = "restore", at: int = NOW) -> list[Command]:
    """Return the commands that restore ``state``."""
    digest, found = EMPTY_DIGEST, list[Command]()
    for number, piece in enumerate(pieces_of(state)):
        found.append(RestoreChunk(request_id, at, number, piece, ("aa",)))
        digest = next_digest(digest, piece)
    return [*found, RestoreCommit(request_id, at, len(found), digest)]


def _next_restore_command(state: CAState, at: int) -> Command:
    """Return the next command of a restore of ``archived``."""
    restoring = state.restoring
    number, request_id = (
        (0, f"restore {state.index}") if restoring is None else (restoring.pieces, restoring.request_id)
    )
    wanted = restores(archived(), request_id=request_id, at=at)
    return wanted[min(number, len(wanted) - 1)]


@st.composite
def fitting(draw: st.DrawFn, state: CAState) -> Command:
    """Draw a command that ``state`` probably accepts."""
    at = draw(st.integers(NOW, NOW + 12 * DAY))
    index = state.configuration_index
    request_id = draw(st.sampled_from(["r1", f"at {state.index}"]))
    change_id = state.change.request_id if state.change else request_id
    listed = [root.id for root in state.roots]
    active = state.active_root.id if state.active_root else RootID("")
    places = sorted(sealed_values(state))
    hours = sorted(state.ledger.hours) or [0]
    epoch, cleanups = state.ca_epoch, [(each.root_id, each.epoch) for each in state.cleanups]
    commands: list[Callable[[], Command]] = [
        lambda: Initialize(at, CLUSTER_ID, draw(configurations), draw(seals)),
        lambda: BeginChange(
            request_id, at, index, epoch, draw(configurations), draw(st.booleans()), draw(st.booleans())
        ),
        lambda: ActivateRoot(
            change_id, at, epoch, new_root(draw(st.sampled_from(ROOT_IDS))), draw(st.sampled_from([None, at + 10]))
        ),
        lambda: SetConfiguration(request_id, at, index, epoch, draw(configurations)),
        lambda: SetIntermediate(
            change_id, at, epoch, active, draw(tuples(texts)), draw(texts), at + 10, draw(backends)
        ),
        lambda: AbortChange(change_id, at, draw(texts), draw(texts), draw(st.sampled_from([None, at]))),
        lambda: EndCleanup(at, *draw(st.sampled_from([*cleanups, (active, epoch)]))),
        lambda: PruneRoots(
            at, epoch, draw(tuples(st.sampled_from([*listed, active]), 2)), draw(st.sampled_from(["", request_id]))
        ),
        lambda: (
            issue(
                state,
                *draw(st.lists(st.sampled_from(["web", "db", "api"]), max_size=5)),
                not_after=NOW + draw(st.integers(1, 5 * HOUR)),
                serial=draw(st.sampled_from([None, 7])),
                at=at,
            )
            if state.active_root
            else ExpireLeaves(at)
        ),
        lambda: RecordSerials(
            at,
            draw(
                tuples(
                    st.tuples(
                        st.tuples(st.sampled_from(hours), st.integers(0, 6), st.integers(0, 4)), st.integers(1, 9)
                    )
                )
            ),
            state.restored_index,
        ),
        lambda: DistrustRoot(request_id, at, draw(st.sampled_from([*listed, active]))),
        lambda: SetDenied(request_id, at, draw(st.sampled_from(["web", "db"])), draw(st.booleans())),
        lambda: ExpireLeaves(at),
        lambda: _next_restore_command(state, at),
        lambda: Reseal(at, state.roots_index, draw(tuples(st.tuples(st.sampled_from([*places, "hmac"]), seals)))),
        lambda: draw(acl_states.fitting(state.acl, at, request_id)),
    ]
    return draw(st.sampled_from(commands))()


def check_invariants(state: CAState) -> None:
    """Check the invariants of every state."""
    ledger = state.ledger
    assert sum(root.active for root in state.roots) == (1 if state.roots else 0)
    assert [root.id for root in state.roots] == sorted({root.id for root in state.roots})
    assert (state.configuration is None) == (state.cluster_id is None)
    assert max(state.roots_index, state.leaves_index) <= state.index
    assert state.restored_index <= state.index
    assert state.cluster_id is None or state.first_cluster_id is not None
    assert state.change is None or state.ca_epoch < state.change.epoch == state.epoch_given
    cleanups = [(each.root_id, each.epoch) for each in state.cleanups]
    assert len(cleanups) == len(set(cleanups))
    assert all((root.rotated_out_at is None) == root.active for root in state.roots)
    assert ledger.leaf_count == sum(1 for _ in leaves(ledger)) <= ledger.leaves_max
    for hour, within in ledger.hours.items():
        assert all(within.first <= number < within.next for number in within.batches)
        assert all(batch.not_after // HOUR == hour for batch in within.batches.values())
    for root in state.roots:
        check_bookkeeping(state, root)
    places = sealed_values(state)
    assert len(places) == _count_secrets(state)
    acl_states.check_invariants(state.acl, state.index)


def check_bookkeeping(state: CAState, root: CARoot) -> None:
    """Check that the live leaves of a root are those in the ledger, except for evicted ones."""
    own = [each.batch for each in leaves(state.ledger) if each.batch.root_id == root.id]
    listed = Counter(batch.not_after // HOUR for batch in own)
    assert all(batch.not_after <= root.leaf_not_after_max for batch in own)
    assert listed <= Counter(dict(root.live_by_hour))
    assert set(root.live_by_hour) <= set(state.ledger.hours)
    if state.ledger.leaves_max == Ledger().leaves_max:  # so many that none is evicted
        assert listed == Counter(dict(root.live_by_hour))


def _count_secrets(state: CAState) -> int:
    holders = [each.configuration for each in state.cleanups]
    holders += [state.configuration.stored] if state.configuration else []
    holders += [state.change.configuration] if state.change else []
    own = sum(root.sealed_key is not None for root in state.roots) + (state.sealed_hmac_key is not None)
    own += bool(state.pending_key and state.pending_key.sealed_key)
    return own + sum(len(holder.secrets) for holder in holders)
