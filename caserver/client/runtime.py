"""What a client takes from its machine: time, randomness, threads and connections. The simulator passes its own."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from caserver.client.client import Client, ClientSettings
from caserver.client.condition import SteadyCondition
from caserver.common.environment import Clock, Entropy, SystemClock, SystemEntropy


def _start_thread(work: Callable[[], object], name: str) -> None:
    threading.Thread(target=work, name=name, daemon=True).start()


@dataclass(frozen=True)
class Runtime:
    """The sources of one client. Its threads block only in these conditions, locks and clients."""

    clock: Clock = field(default_factory=SystemClock)
    entropy: Entropy = field(default_factory=SystemEntropy)
    start_thread: Callable[[Callable[[], object], str], None] = _start_thread  # with a name; it ends with the process
    condition: Callable[[], threading.Condition] = SteadyCondition
    lock: Callable[[], threading.Lock] = threading.Lock
    client: Callable[[ClientSettings], Client] = Client


SYSTEM = Runtime()
