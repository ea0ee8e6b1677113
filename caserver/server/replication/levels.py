"""The gate for features that need a cluster level, and the conditions for raising the level. Pure functions."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from caserver.common.text.fields import fold
from caserver.common.text.pem import blocks
from caserver.errors import Conflict, ErrorCode
from caserver.pki.given_chain import refused_before_level_3
from caserver.remedies import Remedy, outside, run
from caserver.server.ca_settings.configuration import DEFAULT_PROVIDER, CAConfiguration
from caserver.server.internode.releases import Release
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.level_numbers import FIRST_LEVEL, GRANTS_LEVEL, MLDSA_LEVEL
from caserver.server.state.stored.model import CAState

CHAIN_LEVEL = 2
LENIENT_CHAIN_LEVEL = 3


def require_level(state: CAState, leadership: Leadership, level: int, feature: str) -> None:
    """Raise Conflict, with the servers to upgrade and the command to run, unless the cluster has reached ``level``."""
    if state.level < level:
        raise _refusal(
            f"{feature} needs cluster level {level}, but the cluster is at level {state.level}", leadership, level
        )


def require_level_for(
    state: CAState, leadership: Leadership, configuration: CAConfiguration, chain: Sequence[str] = (), root: str = ""
) -> None:
    """Raise Conflict unless all servers know a CA configuration, and the ``chain`` below an external ``root`` that it leads to."""
    settings = configuration.settings
    name = ", ".join(settings.values) if configuration.provider == DEFAULT_PROVIDER else configuration.provider
    require_level(state, leadership, settings.level, name)
    for key in ("LeafCommonName", "TrustDomain"):
        if fold(key) in map(fold, configuration.given):  # older servers refuse even an empty one
            require_level(state, leadership, GRANTS_LEVEL, key)
    if configuration.effective.wants_mldsa:
        require_level(state, leadership, MLDSA_LEVEL, "an ML-DSA root")
    if fold("LeafKeyType") in map(fold, configuration.given):
        require_level(state, leadership, MLDSA_LEVEL, "LeafKeyType")
    if chain or len(blocks(configuration.root_cert or "")) > 1:
        require_level(state, leadership, CHAIN_LEVEL, "a chain of certificates")
    if chain and (feature := refused_before_level_3(chain, root, signs_leaves=configuration.root_cert is not None)):
        require_level(state, leadership, LENIENT_CHAIN_LEVEL, feature)


def require_known(leadership: Leadership, level: int) -> None:
    """Raise Conflict unless every server is connected and knows ``level``."""
    if _obstacles(leadership, level):
        raise _refusal(f"the cluster cannot go to level {level} yet", leadership, level)


def _refusal(problem: str, leadership: Leadership, level: int) -> Conflict:
    steps = steps_to(leadership, level)  # scripts may match the released colon
    return Conflict(f"{problem}: {steps}").with_code(ErrorCode.CONFLICT, commands=steps.command)


def steps_to(leadership: Leadership, level: int) -> Remedy:
    """Return the steps that bring the cluster to ``level``."""
    return reduce(Remedy.then, [*map(outside, _obstacles(leadership, level)), run("upgrade finish")])


def running_releases(leadership: Leadership) -> dict[str, Release | None]:
    """Return the release of each server, sorted by name; None for an absent server, which may return with any release."""
    found: dict[str, Release | None] = {}
    for name, connected in sorted({**leadership.peers, leadership.node: True}.items()):
        release = leadership.releases.get(name)
        found[name] = release if release is not None and (connected or release.conflict) else None
    return found


def highest_level(leadership: Leadership) -> int:
    """Return the goal of an upgrade: the highest level that any running server knows."""
    return max((each.level for each in running_releases(leadership).values() if each), default=FIRST_LEVEL)


def common_level(leadership: Leadership) -> int:
    """Return the level for a new cluster: the highest that every server knew when it last connected."""
    announced = (leadership.releases.get(name) for name in (leadership.node, *leadership.peers))
    return min(FIRST_LEVEL if each is None else each.level for each in announced)


def _obstacles(leadership: Leadership, level: int) -> list[str]:
    found = running_releases(leadership).items()
    older = [f"{name} ({each.version})" for name, each in found if each and (each.level < level or each.conflict)]
    absent = [name for name, each in found if each is None]
    steps = [f"upgrade {', '.join(older)}"] if older else []
    return steps + ([f"start {', '.join(absent)} (not connected to {leadership.node})"] if absent else [])
