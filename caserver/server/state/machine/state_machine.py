"""The state machine that the log replicates."""

from __future__ import annotations

from collections.abc import Iterator

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_command, decode_state, encode_command, encode_state
from caserver.server.state.machine.collector import hide
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Result

_HIDE_EVERY = 256  # commands; most parts that one of them makes are replaced before that


def can_wait(result: object) -> bool:
    """Whether a command only recorded leaves. Followers need those only for reads, before which they ask the leader."""
    return isinstance(result, Applied) and result.batch is not None


class CAStateMachine:
    """Implements ``raft.ports.StateMachine``. Only ``state`` may be used outside the Raft thread."""

    def __init__(self, state: CAState | None = None) -> None:
        self.state = CAState() if state is None else state  # after the last applied command; an immutable value

    def encode(self, command: Command) -> bytes:
        """Return the bytes of a command; ValueError if no server could read them."""
        return encode_command(command)

    def apply(self, command: bytes) -> Result:
        """Apply one committed command; Corrupt if it cannot be read."""
        self.state, result = apply(self.state, decode_command(command))
        if self.state.index % _HIDE_EVERY == 0:
            hide(self.state)
        return result

    def dump(self) -> Iterator[bytes]:
        """Return the bytes of the present state in slices, which are encoded while iterating."""
        return encode_state(self.state)

    def load(self, snapshot: bytes) -> None:
        """Replace the state; Corrupt if the snapshot cannot be read, then the state stays."""
        self.state = decode_state(snapshot)
