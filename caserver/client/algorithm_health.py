"""Turn the answer of ``/v1/connect/ca/algorithms`` into checks. Pure functions."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from caserver.common.text.quoting import first_few
from caserver.pki.checks import Check
from caserver.pki.post_quantum.parameters import HYBRID_GROUP, NEWER_LIBRARY

_SIGNATURES = "signatures"
_NAMED = 3


def check_key_exchange(found: Any) -> Check:
    """Say which servers negotiate a post-quantum key exchange. A classical one is no fault."""
    names = defaultdict[str, list[str]](list)
    for each in found.get("Servers", ()):
        lacking = f"not post-quantum with {each['Library']}" if each["Library"] else "unknown"
        names[f"{HYBRID_GROUP} (post-quantum)" if each["MLKEM"] else lacking].append(each["Name"])
    facts = "; ".join(f"{fact} on {', '.join(servers)}" for fact, servers in names.items())
    return Check("key exchange", facts or "unknown, because this server does not report it")


def check_signatures(found: Any) -> list[Check]:
    """Say what ML-DSA protects, and warn of each server that lacks it. Call it only while an ML-DSA root is listed."""
    if not found:
        return [
            Check(_SIGNATURES, "not checked: the server does not name its algorithms", "try again", is_warning=True)
        ]
    lacking = (
        Check(
            _SIGNATURES,
            f"{each['Name']} has {each['Library']}, so as the leader it cannot prove ML-DSA chains by TLS handshakes",
            NEWER_LIBRARY,
            is_warning=True,
        )
        for each in found["Servers"]
        if each["Library"] and not each["MLDSA"]
    )
    return [Check(_SIGNATURES, _protection(found)), *lacking]


def check_bundle_form(found: Any) -> list[Check]:
    """Warn if the key type of a root keeps it from partners."""
    problem, _, remedy = found.get("BundleProblem", "").partition("; ")
    return [Check("partners", problem, remedy, is_warning=True)] if problem else []


def _protection(found: Any) -> str:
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
