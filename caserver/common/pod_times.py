"""The times that Kubernetes sets for the leaves of pods, in seconds. Servers and signer both depend on them."""

from __future__ import annotations

LIFETIME_MIN = 3600  # of a leaf
REFRESH_MARGIN = 600  # between the time of a refresh and both ends of its leaf
REFRESH_DELAY = 420  # from that time until the kubelet asks, at most
PROJECTION = 100  # until the kubelet has written a new leaf or new roots into a running pod, at most
SECRET_DELAY = PROJECTION + 20  # until a program has loaded a changed Secret, unless its signer says otherwise


def renewal_time(refresh_after: int) -> int:
    """Return the seconds in which each pod gets a new leaf."""
    return refresh_after + REFRESH_DELAY + PROJECTION
