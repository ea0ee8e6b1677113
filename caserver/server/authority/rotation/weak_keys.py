"""Step 1 of a rotation: plan the change. This part warns if a weak key enters the chains, or stays although it is replaced.

A mesh whose chains have a weak key has no working program at security level 3. So it gets no warning about a further one.

A return to a root is cross-signed like any rotation, so that programs with only a copy of the weak root keep working. The
links then keep the weak key. Only the operator may give these programs up, so the remedies name that harm.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.times import format_time
from caserver.pki.carried_path import in_one_path, signed_by
from caserver.pki.certificates import describe
from caserver.pki.sizes import KeyType
from caserver.pki.strength import is_weak, key_name, key_type_of, with_weak_keys
from caserver.remedies import Remedy, outside, run, wait
from caserver.server.authority.rotation.bridge import Bridge
from caserver.server.authority.rotation.cross_signers import leaving
from caserver.server.authority.rotation.intent import Intent
from caserver.server.authority.rotation.root_change import earlier_links, new_links, root_key_type
from caserver.server.providers.ports import Inspection
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lineage import Lineage, lineage
from caserver.server.state.views.links import NewChains, carried_during, oldest_first

_PROGRAMS = "programs at security level 3 of OpenSSL"
_SETTINGS = "PrivateKeyType=ec PrivateKeyBits=256, or PrivateKeyType=rsa PrivateKeyBits=4096"
_FORCE = "-force-without-cross-signing"


def weak_key_warnings(
    state: CAState, intent: Intent, inspection: Inspection, way: Bridge, now: int, *, window: int
) -> Iterator[Note]:
    """Compare the chains of a new issuer with the current ones; ``window`` is the seconds for the reissue of all leaves."""
    active, new = state.active_root, inspection.lineage(intent.configuration)
    if active is None:
        return
    links = _carried_links(state, new, way, now)
    own = next(_own_weak_keys(intent, inspection), None)
    carried = next(iter(with_weak_keys(links)), None)
    if not with_weak_keys((active.pem, *NewChains(state, active).at(now))):
        if found := own or (carried and _in_certificate(carried)):
            yield _entering(*found, _repair(active, new, intent))
    elif carried and not own and with_weak_keys((active.pem, *lineage(active).chain)):
        key = key_name(key_type_of(carried))
        note = Note(
            NoteCode.WEAK_KEY_STAYS,
            f"new chains still contain a former {key} key, which {_PROGRAMS} refuse until the cross-signing ends",
            key=key,
        )
        remedy = _removal(state, intent, new, way, links[links.index(carried) :], now, window)
        yield note.with_remedy(remedy) if remedy else note


def _carried_links(state: CAState, new: Lineage, way: Bridge, now: int) -> tuple[str, ...]:
    """Return the links of new leaves. A planned cross-signature is blank, and has the key of the new root."""
    links = new_links(state, new.root, way, now)
    if way.signer and set(links) & set(new.chain):
        # A chain has each certificate once, so it ends before a link that the returning intermediate has signed.
        rest = [pem for pem in links if pem and pem not in new.chain]
        return "", *in_one_path(way.signer, rest, oldest_first(state.roots), came_from=new.root)
    if way.signer or not new.root:
        return links
    earlier = earlier_links(state, new.root, links, datetime.fromtimestamp(now, UTC))
    return in_one_path(new.root, (*links, *earlier), oldest_first(state.roots))


def _own_weak_keys(intent: Intent, inspection: Inspection) -> Iterator[tuple[KeyType, str]]:
    """Yield the weak keys from the new root down to the issuing certificate, each with what to choose instead."""
    wanted, new = intent.configuration, inspection.lineage(intent.configuration)
    if is_weak(key := root_key_type(wanted, new, inspection.public_key)):
        if intent.returns_to:
            yield key, "keep the current root"
        elif new.root:
            yield _in_certificate(new.root)
        else:
            yield key, "give a P-256 or RSA 4096 key" if wanted.custody.own else f"choose {_SETTINGS}"
    yield from map(_in_certificate, with_weak_keys(reversed(new.given)))
    if new.made and is_weak(key := (wanted.effective.private_key_type, wanted.effective.private_key_bits)):
        yield key, f"choose {_SETTINGS}"


def _in_certificate(pem: str) -> tuple[KeyType, str]:
    return key_type_of(pem), f"use a chain with a P-256 or RSA 4096 key in place of that of {describe(pem).subject}"


def _entering(key: KeyType, choice: str, repair: Remedy | None) -> Note:
    remedy = outside(choice).given("if you have such programs")
    name = key_name(key)
    text = f"{_PROGRAMS} refuse the new leaves, because a CA key in their chain is {name}"
    return Note(NoteCode.WEAK_KEY_ENTERS, text, key=name).with_remedy(remedy.then(repair) if repair else remedy)


def _repair(active: CARoot, new: Lineage, intent: Intent) -> Remedy | None:
    """Return the steps for programs that fail after ``active`` was replaced by a root with a weak key.

    An operator's root returns without a cross-signature. After an undo, the weak root could only be withdrawn together with it.
    """
    if new.root_id == active.id or not active.custody.has_top_key or intent.distrusts:
        return None
    if active.own and not (active.below or active.key_name) and intent.configuration.provider == active.provider:
        root = active.id[:ROOT_ID_SHOWN]
        save = outside(f"save the key and the certificate of the root {root} as former.key and former.crt")
        condition = "only if they fail after this change, and you accept that programs with only a copy of a later root fail instead"
        return save.then(run(f"config set {_FORCE} PrivateKey=@former.key RootCert=@former.crt")).given(condition)
    undo = run("rotate undo").then(outside("follow its warning if the weak key stays in the chains"))
    return undo.given("if they fail after this change")


def _removal(
    state: CAState, intent: Intent, new: Lineage, way: Bridge, path: Sequence[str], now: int, window: int
) -> Remedy | None:
    """Return the steps that take ``path`` out of new chains: links go with the root that they lead to."""
    anchors = [root for pem in path for root in state.roots if signed_by(pem, root.pem)][:1]
    gone = leaving(state, anchors, now)
    if not gone:
        return None
    returning = state.root(new.root_id)
    if returning is None or returning not in gone:
        return _withdrawal(gone, window)
    # The active root cannot be withdrawn, so another root must take its place first.
    if returning.is_given and returning.custody.has_top_key and not any(root.below for root in state.roots):
        # New chains end at the first link, which then comes from a root without links. With an external root, undo adds none.
        harm = (
            "only if such programs fail, and you accept that services reject new leaves between the two commands, and that "
            "programs with only a copy of another root reject them from then on"
        )
        return run(f"rotate {_FORCE}").then(run("rotate undo", to="return to your root")).given(harm)
    ends = format_time(max(carried_during(state, pem).stop for pem in with_weak_keys(path)))
    waiting = outside(f"to keep this root, give such programs new leaves after {ends}")
    effective = intent.configuration.effective
    if not returning.custody.has_top_key or is_weak((effective.private_key_type, effective.private_key_bits)):
        return waiting  # `rotate` would not create a strong root
    if way.signer:  # the replaced root will have cross-signed the returning one, and they go together
        gone = leaving(state, [root for root in state.roots if root.active], now)
    removal = _withdrawal(gone, window, after=run("rotate"))
    return waiting.then(removal) if returning.is_given else removal


def _withdrawal(gone: Sequence[CARoot], window: int, *, after: Remedy | None = None) -> Remedy:
    """Return the steps that withdraw the roots ``gone`` by naming the first one, with the harm as their condition."""
    given = " and ".join(root.id[:ROOT_ID_SHOWN] for root in gone if root.is_given)
    loss = f" you can give up the root {given}," if given else ""
    condition = f"only if such programs fail,{loss} and no program has only a copy of a former root"
    plan = run("roots withdraw -dry-run", gone[0].id, to="see which roots go with it, and which services would break")
    steps = wait(window, until="the servers have sent new leaves").then(plan).then(run("roots withdraw", gone[0].id))
    return (after.then(steps) if after else steps).given(condition)
