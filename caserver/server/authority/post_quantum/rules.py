"""The checks of a change of algorithms that need only the state. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.errors import InvalidConfig, InvalidRequest
from caserver.pki.certificates import uses_mldsa
from caserver.pki.post_quantum.parameters import LEAF_KEY_CHOICES, LEAF_KEY_TYPES, SETS, name_of
from caserver.remedies import run
from caserver.server.ca_settings.configuration import CAConfiguration, mldsa_fault
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.partner_views import NO_BUNDLE_FORM

_NEEDS_ROOT = "ML-DSA leaves need an ML-DSA root"
_ROOT_FIRST = run("config set PrivateKeyType=mldsa PrivateKeyBits=65").first()


class Question(Struct, frozen=True):
    """The algorithms that a trial asks for; names of parameter sets."""

    root: str
    leaves: tuple[str, ...]  # none: only the root changes


def question_of(before: Algorithms, after: Algorithms) -> Question | None:
    """Return the trial that a change needs. The way back to EC or RSA needs none: every program knows those."""
    leaves = tuple(sorted(after.new_leaves(before)))
    return Question(after.root, leaves) if after.root and (leaves or after.root != before.root) else None


def algorithms_after(state: CAState, wanted: CAConfiguration) -> Algorithms:
    """Return the algorithms with a new configuration; InvalidConfig if it asks for ML-DSA leaves below a classical root."""
    before, effective = Algorithms.of(state), wanted.effective
    root = name_of(effective.private_key_type, effective.private_key_bits)
    after = replace(before, root=root, default=effective.leaf_key_type or "")
    if after.default in SETS and after.default != before.default and not root:
        raise InvalidConfig(f"Config.LeafKeyType: {_NEEDS_ROOT}").with_remedy(_ROOT_FIRST)
    return after


def algorithms_with(state: CAState, service: str, key_type: str) -> Algorithms:
    """Return the algorithms with another key type of one service; an empty one removes its grant. InvalidRequest."""
    before = Algorithms.of(state)
    if key_type not in {"", *LEAF_KEY_TYPES}:
        raise InvalidRequest(f'KeyType: "{key_type[:40]}" is not known; use {LEAF_KEY_CHOICES}')
    if key_type in SETS and key_type != before.own.get(service) and not before.root:
        raise InvalidRequest(f"KeyType: {_NEEDS_ROOT}").with_remedy(_ROOT_FIRST)
    others = {name: each for name, each in before.own.items() if name != service}
    return replace(before, own=others | ({service: key_type} if key_type else {}))


def require_generated(wanted: CAConfiguration, pems: Iterable[str | None]) -> None:
    """Refuse ML-DSA that comes from an operator or a provider. ``PrivateKeyType`` alone decides whether a trial is needed."""
    if fault := mldsa_fault(wanted):
        raise InvalidConfig(str(fault))
    if not wanted.effective.wants_mldsa and any(uses_mldsa(pem) for pem in pems if pem and pem.strip()):
        raise InvalidConfig(
            "the new root or its chain uses ML-DSA, but only the provider consul can bring the mesh there safely; "
            "use an EC or RSA root, or see: caserver help post-quantum"
        )


def require_triable(state: CAState) -> None:
    """Refuse a trial whose chains the active root cannot sign."""
    if state.active_root is None or state.active_root.custody.is_at_provider:
        remedy = run(
            "config set Provider=consul PrivateKeyType=ec PrivateKeyBits=256", to="rotate to a built-in EC root"
        )
        raise InvalidConfig("the present root cannot cross-sign an ML-DSA root").with_remedy(remedy.first())


def require_no_partner(state: CAState) -> None:
    """Refuse an ML-DSA root while another trust domain needs the roots of this one."""
    if partners := sorted(each.trust_domain for each in partners_of(state)):
        raise InvalidConfig(
            f"{NO_BUNDLE_FORM}, so these partners would lose trust: {first_few(partners)}; keep an EC or RSA root, or "
            "remove each one with `caserver partners remove`"
        )


def way_back_warnings(before: Algorithms, after: Algorithms, *, is_cross_signed: bool) -> Iterator[Note]:
    """Say what stays of ML-DSA after a rotation to a classical root."""
    if after.root or not before.root:
        return
    if is_cross_signed:
        yield Note(
            NoteCode.MLDSA_LINK_STAYS,
            "new leaves carry a certificate that the ML-DSA root has signed, so programs without ML-DSA cannot load them "
            "yet; to end that early, withdraw the ML-DSA root when all holders have moved",
        )
    if {after.default, *after.own.values()} & SETS.keys():
        yield Note(
            NoteCode.ALL_LEAF_KEYS_CLASSICAL,
            "all leaves get P-256 keys again; LeafKeyType and the key types of services apply only below an ML-DSA root",
        )
