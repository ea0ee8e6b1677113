"""Turn the answer of ``/v1/connect/ca/algorithms`` into checks. Pure functions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

from caserver.common.former_sentences.health import advice_in
from caserver.common.text.quoting import first_few
from caserver.health.codes import finding
from caserver.pki.checks import Check
from caserver.pki.post_quantum.parameters import HYBRID_GROUP, MLDSA, library_remedy
from caserver.remedies import outside

if TYPE_CHECKING:
    from caserver.common.answers.algorithms import AlgorithmsInForce
    from caserver.common.answers.ca import Root

KEY_EXCHANGE = "key exchange"
_SIGNATURES = "signatures"
_NAMED = 3
_P224 = 224  # as PrivateKeyBits


def has_mldsa_root(roots: Sequence[Root]) -> bool:
    """Return whether one of these roots, active or not, has an ML-DSA key."""
    return any(root.get("PrivateKeyType") == MLDSA for root in roots)


def has_unusual_root(roots: Sequence[Root]) -> bool:
    """Return whether the key type of a root can cause a finding. Otherwise the algorithms need not be read."""
    return has_mldsa_root(roots) or any(root.get("PrivateKeyBits") == _P224 for root in roots)


def check_key_exchange(found: AlgorithmsInForce | None) -> Check:
    """Say which servers negotiate a post-quantum key exchange. A classical one is no fault."""
    names = defaultdict[str, list[str]](list)
    for each in found["Servers"] if found else ():
        lacking = f"not post-quantum with {each['Library']}" if each["Library"] else "unknown"
        names[f"{HYBRID_GROUP} (post-quantum)" if each["MLKEM"] else lacking].append(each["Name"])
    facts = "; ".join(f"{fact} on {', '.join(servers)}" for fact, servers in names.items())
    return Check(KEY_EXCHANGE, facts or "unknown, because this server does not report it")


def check_signatures(found: AlgorithmsInForce | None) -> list[Check]:
    """Say what ML-DSA protects, and warn of each server that lacks it. Call it only while an ML-DSA root is listed."""
    if not found:
        return [finding("NotChecked", _SIGNATURES, "not checked: the server does not name its algorithms")]
    lacking = (
        finding(
            "MLDSAMissing",
            _SIGNATURES,
            f"{each['Name']} has {each['Library']}, so as the leader it cannot prove ML-DSA chains by TLS handshakes",
            outside(library_remedy(each["Library"])),
        )
        for each in found["Servers"]
        if each["Library"] and not each["MLDSA"]
    )
    return [Check(_SIGNATURES, _protection(found)), *lacking]


def check_bundle_form(found: AlgorithmsInForce) -> list[Check]:
    """Warn if the key type of a root keeps it from partners."""
    if problem := found.get("BundleCause"):
        remedy = found["BundleRemedy"]
    else:
        problem, remedy = advice_in(found.get("BundleProblem", ""))
    return [finding("BundleIncomplete", "partners", problem, outside(remedy) if remedy else None)] if problem else []


def _protection(found: AlgorithmsInForce) -> str:
    if not found["Root"]:
        return "not post-quantum: the active root is classical, and an ML-DSA root is still trusted"
    others = first_few([f"{name} {key_type or 'classical'}" for name, key_type in found["Services"].items()], _NAMED)
    facts = f"root {found['Root']}, new leaves {found['Leaves'] or 'classical'}" + (
        f" (but {others})" if others else ""
    )
    if found["ClassicalRoots"]:
        return f"{facts}; nothing is post-quantum while a classical root is still trusted"
    if found["Leaves"] or found["Services"]:
        return f"{facts}; the root and the leaves with ML-DSA keys are post-quantum"
    return f"{facts}; only the root is post-quantum"
