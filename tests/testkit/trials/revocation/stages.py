"""The stages of the trial, by name and in their order."""

from functools import partial

from tests.testkit.trials.revocation.trial import Stage, Trial
from tests.testkit.trials.revocation.untidy import Untidy

_FAULTS = (
    "failing-reload",
    "full-disk",
    "rejected-secret",
    "stopped-agent",
    "empty-reload",
    "failing-last-reload",
    "stopped-agent-of-envoy",
)
STAGES: dict[str, Stage] = {
    "healthy": Trial.healthy,
    **{fault: partial(Trial.broken, faults=[fault]) for fault in _FAULTS},
    "all-at-once": partial(Trial.broken, faults=_FAULTS[:5], kills=True),
    "rotation": Trial.rotation,
    "killed-before": Trial.killed_before,
    "killed-midway": Trial.killed_midway,
    "restore": Trial.restore,
    "new-cluster": Trial.new_cluster,
    "untidy": lambda trial: Untidy(trial, vanished=150).run(),
}
SHORT: dict[str, Stage] = {"untidy": lambda trial: Untidy(trial, vanished=3, is_short=True).run()}
