"""The label of the key that a dry run makes and destroys. An operator's key must never have it."""

import re


def trial_label(cluster_id: str) -> str:
    """Return the label that all dry runs of a cluster use."""
    return f"caserver-{cluster_id[:8]}-dry-run"


def is_trial_label(label: str) -> bool:
    """Return whether the dry runs of any cluster use a label for their key."""
    return re.fullmatch(r"caserver-.{8}-dry-run", label) is not None
