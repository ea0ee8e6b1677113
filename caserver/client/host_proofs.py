"""Exchanges proofs of a host for tokens, also while a clock is wrong or after an answer was lost.

If the servers refuse the time of a proof, the host repeats the proof with the time of the leader. It does so only over
verified HTTPS, and at most ten minutes ahead of its own clock. Otherwise an impostor could collect proofs for later use.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.host_keys import StoredKey, discard, new_key, pending_keys, usable_keys
from caserver.client.leaf import Leaf
from caserver.client.leaf_proofs import body_with_leaves
from caserver.client.machine import describe_machine
from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text.times import format_time
from caserver.errors import ErrorCode
from caserver.pki.host_proof import SKEW_MAX, credential_of, make_proof
from caserver.pki.leaf_proof import LEAVES, SHOW

PATH = "/v1/acl/join"
_EPOCH_SECONDS = re.compile(r"[0-9]{1,11}")  # not every later time is a date
_ATTEMPTS = 3  # the first proof may have a wrong time, and the answer to the second may get lost
_FORWARD_MAX = 600  # seconds by which a proof may be ahead of the clock of this host
_PENDING_MAX = 4  # keys for one join token

Joined = tuple[StoredKey, Answer]

_log = logging.getLogger("caserver.client")


class UnknownHost(UnexpectedResponse):
    """The servers have refused a proof, and not for its time."""


def _wanted_time(refusal: UnexpectedResponse) -> int | None:
    """Return the time that a refusal names for the next proof, if it does."""
    wanted = refusal.values.get("next_proof", "")
    return int(wanted) if _EPOCH_SECONDS.fullmatch(wanted) else None


class Proofs:
    """The proofs of one login. No time outlasts it, so a clock that was wrong leaves no damage."""

    def __init__(self, call: Callable[..., Answer], clock: Clock, *, is_ephemeral: bool = False) -> None:
        """``call`` sends a request without a token."""
        self._call, self._clock = call, clock
        self._needs_leaves = ""  # the latest refused proof, if the server has asked for the leaves of its host
        self.clocks = ""  # names both clocks if they differ
        self._facts = {"ephemeral": "yes"} if is_ephemeral else {}  # a join adds the key that it replaces

    def send(self, stored: StoredKey, join_token: str = "", *, age: int = 0) -> Answer:
        """Return the answer with a token; UnknownHost or another ClientError. The first proof is ``age`` seconds old."""
        at, left = epoch_seconds(self._clock) - age, _ATTEMPTS
        guesses: list[int] | None = None
        while True:
            proof = make_proof(stored.key, at, describe_machine(stored.file) | self._facts)
            body = json.dumps({"Proof": proof, **self._invitation(join_token)}).encode()
            try:
                answer = self._call("POST", PATH, body=body)
                break
            except UnexpectedResponse as exc:
                if exc.code not in {ErrorCode.LOGIN_REFUSED, ErrorCode.UNTIMELY_PROOF}:
                    raise
                if (wanted := _wanted_time(exc)) is not None:
                    at, left, guesses = wanted, left - 1, []
                    if not (self._may_use(wanted, exc) and left):
                        raise
                elif guesses := self._guesses(exc, at) if guesses is None else guesses:
                    at = guesses.pop(0)
                else:
                    self._needs_leaves = proof if exc.values.get(SHOW) == LEAVES else ""
                    text = "; ".join(filter(None, (exc.text, self.clocks)))
                    raise UnknownHost(exc.status, text, code=ErrorCode.LOGIN_REFUSED) from None
        if self.clocks:
            _log.warning("logged in, but %s; set the wrong clock right", self.clocks)
        return answer

    def show(self, leaves: Iterable[Leaf]) -> None:
        """After UnknownHost, prove the keys of these leaves if the server has asked for that. Older servers never ask."""
        if self._needs_leaves and (body := body_with_leaves(self._needs_leaves, leaves)):
            with suppress(ClientError):  # the answer is always a refusal
                self._call("POST", PATH, body=body)

    def join(self, key_file: Path, join_token: str, entropy: Entropy, host: str = "") -> Joined | None:
        """Use a join token with a new key, which the caller then adopts; None if the servers refuse it.

        An earlier key is not offered again, because a copy of the disk may have it. ``host`` is as for ``resume``.
        """
        pending = pending_keys(key_file, join_token)
        if found := self._accepted(pending, join_token, host):
            return found
        if present := usable_keys(key_file):
            self._facts["former"] = credential_of(present[0].key).hex()
        stored = new_key(key_file, join_token, entropy) if len(pending) < _PENDING_MAX else pending[0]
        try:
            return stored, self.send(stored, join_token, age=1)  # the next login needs a later proof
        except UnknownHost:
            if stored not in pending:
                discard(stored.file)
        return self.resume(key_file, join_token, host)  # a delayed request, or another process, may have used the token

    def resume(self, key_file: Path, join_token: str, host: str) -> Joined | None:
        """Find the key with which this machine has used a join token. ``host`` begins the ID of its host, or is empty."""
        pending = pending_keys(key_file, join_token)  # first: another process may adopt one just now
        present = [each for each in usable_keys(key_file) if host or each.is_for(join_token)]
        return self._accepted([*pending, *present], join_token, host)

    def _invitation(self, join_token: str) -> Mapping[str, str]:
        """Return the members of a request that let an unknown key join."""
        return {"JoinToken": join_token}

    def _accepted(self, keys: Iterable[StoredKey], join_token: str, host: str) -> Joined | None:
        for each in keys:
            with suppress(UnknownHost):
                answer = self.send(each)
                if each.is_for(join_token) or answer.headers.get("X-Caserver-Host", "").startswith(host):
                    return each, answer
        return None

    def _guesses(self, refusal: UnexpectedResponse, at: int) -> list[int]:
        """Return the times to try after a refusal without a reason: former releases name none for a replay or a clock."""
        theirs = refusal._date or at  # noqa: SLF001 - not offered to programs
        is_other = abs(theirs - at) >= SKEW_MAX and self._may_use(theirs, refusal)
        return [at + 1, theirs, theirs + 1] if is_other else [at + 1]

    def _may_use(self, theirs: int, refusal: UnexpectedResponse) -> bool:
        """Whether a proof may have the time of a server. An impostor or a thief must not collect proofs for later."""
        now = epoch_seconds(self._clock)
        if abs(theirs - now) <= SKEW_MAX + 1:  # after a proof at the limit
            return True
        self.clocks = f"the clock of this host shows {format_time(now)}, that of the server {format_time(theirs)}"
        return theirs <= now + _FORWARD_MAX and refusal._is_verified  # noqa: SLF001 - as above
